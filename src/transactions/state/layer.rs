//! One of the in-memory [layers](super::layers) of the state's map.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Deref};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kv_core::allowance;
use kv_core::collection::PageResult;

use super::entry::{Entry, EntryTable, HashedKey};
use super::keys::{self, Section};
use super::layers::WARMED_KEYS;
use super::{Pairs, delta, strings};

/// An entry's share of a hash table.
const ENTRY_OVERHEAD_BYTES: usize = 96;
const REUSED_CAPACITY_MAX: usize = 8 << 10;
/// The table that a layer keeps for the next batch has room for one entry for this many bytes of the cache.
const CACHE_BYTES_PER_REUSED_ENTRY: usize = 4 << 10;
/// Entries per scan.
pub(super) const SCAN_STEP: usize = 32;
/// The work units of adding a key to an index.
pub(super) const INDEX_COST: usize = 16;

#[derive(Default)]
pub(super) struct Layer {
    pub entries: SharedTable,
    /// The sorted keys of the sections that have been scanned. Most layers never need one.
    indexes: BTreeMap<Section, BTreeSet<Bytes>>,
    pub bytes: usize,
    /// The size of the log entries that have been applied to it.
    pub log_bytes: usize,
    pub replaced_bytes: usize,
}

impl Layer {
    #[inline]
    pub fn get(&self, key: HashedKey) -> Option<&Entry> {
        self.entries.get(key)
    }

    #[inline]
    pub fn insert(&mut self, entry: Entry) -> Option<Entry> {
        self.bytes += entry.bytes();
        if !self.indexes.is_empty() {
            self.add_to_index(entry.key());
        }
        let replaced = self.entries.to_mut().insert(entry);
        if let Some(replaced) = &replaced {
            self.bytes -= replaced.bytes();
            self.replaced_bytes += replaced.value().len();
        }
        replaced
    }

    /// Inserts the entries in groups, so that the cache misses for the entries that a group replaces overlap.
    pub fn extend(&mut self, mut entries: impl Iterator<Item = Entry>) {
        let mut group = Vec::with_capacity(WARMED_KEYS);
        loop {
            group.extend(entries.by_ref().take(WARMED_KEYS));
            if group.is_empty() {
                return;
            }
            let mut replaced = [None; WARMED_KEYS];
            for (replaced, entry) in replaced.iter_mut().zip(&group) {
                *replaced = self.entries.guess(entry.hashed_key().hash);
            }
            replaced.into_iter().flatten().for_each(Entry::touch);
            for entry in group.drain(..) {
                self.insert(entry);
            }
        }
    }

    fn add_to_index(&mut self, key: &[u8]) {
        // A slice would keep the value in memory after it has been replaced.
        if let Some(index) = key.first_chunk().and_then(|section| self.indexes.get_mut(section))
            && !index.contains(key)
        {
            index.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Reverts an [`insert`](Layer::insert) that returned `replaced`.
    pub fn undo(&mut self, key: HashedKey, replaced: Option<Entry>) {
        let written = self.entries.to_mut().remove(key);
        debug_assert!(written.is_some(), "a step's writes must stay in the open layer until it ends");
        self.bytes -= written.map_or(0, |entry| entry.bytes());
        if let Some(replaced) = replaced {
            self.insert(replaced);
        } else if let Some(index) = key.bytes.first_chunk().and_then(|section| self.indexes.get_mut(section)) {
            index.remove(key.bytes);
        }
    }

    /// Moves all entries to a lower layer. Keeps a small table, which the next batch would have to grow again.
    pub fn move_to(&mut self, lower: &mut Layer, cache_bytes: usize) {
        let mut entries = std::mem::take(self).entries;
        let table = entries.to_mut();
        let capacity_max = REUSED_CAPACITY_MAX.min(cache_bytes / CACHE_BYTES_PER_REUSED_ENTRY);
        let is_reusable = table.capacity() <= capacity_max.min(8 * table.len());
        // A table that grew while it received entries in the order of their hashes would have many collisions.
        if lower.entries.len() < table.len() {
            lower.entries.to_mut().reserve(table.len());
        }
        lower.extend(table.drain());
        if is_reusable {
            self.entries = entries;
        }
    }

    /// Returns the `changes` and the `deltas` of a [`Batch`](super::Batch).
    pub fn encode<'a>(&self, base_of: impl Fn(HashedKey) -> Option<&'a Entry>) -> (Bytes, Bytes) {
        let mut deltas = BytesMut::new();
        let mut delta = vec![];
        let mut whole = Vec::with_capacity(self.entries.len());
        for entry in self.entries.iter() {
            if entry.value().len() >= delta::VALUE_BYTES_MIN
                && keys::is_verified(entry.key())
                && base_of(entry.hashed_key())
                    .is_some_and(|base| delta::encode(base.value(), entry.value(), &mut delta))
            {
                strings::put(&mut deltas, entry.key());
                strings::put(&mut deltas, &delta);
            } else {
                whole.push(entry);
            }
        }
        let mut changes = BytesMut::with_capacity(whole.iter().map(|entry| 2 * size_of::<u32>() + entry.bytes()).sum());
        for entry in whole {
            strings::put(&mut changes, entry.key());
            strings::put(&mut changes, entry.value());
        }
        (changes.freeze(), deltas.freeze())
    }

    pub fn memory(&self) -> usize {
        self.bytes + ENTRY_OVERHEAD_BYTES * self.entries.len()
    }

    pub fn scan(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Pairs> {
        let section: &Section = prefix.first_chunk().expect("a scan stays within a section");
        if !self.indexes.contains_key(section) {
            allowance::spend(INDEX_COST * self.entries.len())?;
            let keys = self.entries.iter().map(Entry::key).filter(|key| key.starts_with(section));
            self.indexes.insert(*section, keys.map(Bytes::copy_from_slice).collect());
        }
        let start = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let keys = self.indexes[section].range::<[u8], _>((start, Bound::Unbounded));
        let keys = keys.take_while(|key| key.starts_with(prefix));
        let pairs = keys.filter_map(|key| Some((key.clone(), self.get(HashedKey::new(key))?.shared_value())));
        Ok(pairs.take(limit).collect())
    }
}

/// A checkpoint shares the table of the frozen layer. The others are changed without the cost of a reference count.
pub(super) enum SharedTable {
    Owned(EntryTable),
    Shared(Arc<EntryTable>),
}

impl SharedTable {
    pub fn share(&mut self) -> Arc<EntryTable> {
        if let SharedTable::Shared(shared) = self {
            return shared.clone();
        }
        let shared = Arc::new(std::mem::take(self.to_mut()));
        *self = SharedTable::Shared(shared.clone());
        shared
    }

    #[inline]
    fn to_mut(&mut self) -> &mut EntryTable {
        match self {
            SharedTable::Owned(table) => table,
            SharedTable::Shared(shared) => Arc::make_mut(shared),
        }
    }
}

impl Default for SharedTable {
    fn default() -> SharedTable {
        SharedTable::Owned(EntryTable::default())
    }
}

impl Deref for SharedTable {
    type Target = EntryTable;

    #[inline]
    fn deref(&self) -> &EntryTable {
        match self {
            SharedTable::Owned(table) => table,
            SharedTable::Shared(shared) => shared,
        }
    }
}
