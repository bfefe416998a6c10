//! One of the in-memory [layers](super::layers) of the state's map.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use foldhash::HashMap;
use kv_core::allowance;
use kv_core::collection::PageResult;

use super::keys::{self, Section};
use super::{Pairs, delta, strings};

/// An entry's share of a hash table.
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Entries per scan.
pub(super) const SCAN_STEP: usize = 32;
/// The work units of adding a key to an index.
pub(super) const INDEX_COST: usize = 16;

#[derive(Default)]
pub(super) struct Layer {
    pub values: Arc<HashMap<Bytes, Bytes>>,
    /// The sorted keys of the sections that have been scanned. Most layers never need one.
    indexes: BTreeMap<Section, BTreeSet<Bytes>>,
    pub bytes: usize,
    /// The size of the log entries that have been applied to it.
    pub log_bytes: usize,
    pub replaced_bytes: usize,
}

impl Layer {
    pub fn insert(&mut self, key: Bytes, value: Bytes) -> Option<Bytes> {
        let key_bytes = key.len();
        self.bytes += key_bytes + value.len();
        if let Some(index) = key.first_chunk().and_then(|section| self.indexes.get_mut(section)) {
            index.insert(key.clone());
        }
        let replaced = Arc::make_mut(&mut self.values).insert(key, value);
        if let Some(replaced) = &replaced {
            self.bytes -= key_bytes + replaced.len();
            self.replaced_bytes += replaced.len();
        }
        replaced
    }

    /// Reverts an [`insert`](Layer::insert) that returned `replaced`.
    pub fn undo(&mut self, key: Bytes, replaced: Option<Bytes>) {
        self.bytes -= Arc::make_mut(&mut self.values).remove(&key).map_or(0, |value| key.len() + value.len());
        if let Some(replaced) = replaced {
            self.insert(key, replaced);
        } else if let Some(index) = key.first_chunk().and_then(|section| self.indexes.get_mut(section)) {
            index.remove(&key);
        }
    }

    /// Returns the `changes` and the `deltas` of a [`Batch`](super::Batch).
    pub fn encode(&self, mut base_of: impl FnMut(&[u8]) -> Option<Bytes>) -> (Bytes, Bytes) {
        let mut deltas = BytesMut::new();
        let mut delta = vec![];
        let mut whole = Vec::with_capacity(2 * self.values.len());
        for (key, value) in self.values.iter() {
            if value.len() >= delta::VALUE_BYTES_MIN
                && keys::is_verified(key)
                && base_of(key).is_some_and(|base| delta::encode(&base, value, &mut delta))
            {
                strings::put(&mut deltas, key);
                strings::put(&mut deltas, &delta);
            } else {
                whole.extend([key, value]);
            }
        }
        let mut changes = BytesMut::with_capacity(whole.iter().map(|string| size_of::<u32>() + string.len()).sum());
        for string in whole {
            strings::put(&mut changes, string);
        }
        (changes.freeze(), deltas.freeze())
    }

    pub fn memory(&self) -> usize {
        self.bytes + ENTRY_OVERHEAD_BYTES * self.values.len()
    }

    pub fn scan(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Pairs> {
        let section: &Section = prefix.first_chunk().expect("a scan stays within a section");
        if !self.indexes.contains_key(section) {
            allowance::spend(INDEX_COST * self.values.len())?;
            self.indexes.insert(*section, self.values.keys().filter(|key| key.starts_with(section)).cloned().collect());
        }
        let start = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let keys = self.indexes[section].range::<[u8], _>((start, Bound::Unbounded));
        let keys = keys.take_while(|key| key.starts_with(prefix));
        Ok(keys.filter_map(|key| Some((key.clone(), self.values.get(key)?.clone()))).take(limit).collect())
    }
}
