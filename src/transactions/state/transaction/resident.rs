//! The paged collections that a leader keeps decoded from step to step.
//!
//! A step that changes such a collection writes nothing to the open layer. Its commit only replaces the resident
//! version with its own copy-on-write clone, so a step that fails leaves no trace. [`Transaction::store_resident`]
//! encodes and hashes each changed page once, between two steps and at the latest when the batch is sealed.
//!
//! Until then the layers have the collection's earlier record, with the same type and TTL. A step that needs the exact
//! record fails with [`Abort::NeedsStoredRecords`], and the executor runs it again after storing.
//!
//! A stored collection stays resident, which saves decoding its branches. It is used only for a record with the same
//! checksum, so no write has to invalidate it.

use std::collections::hash_map::Entry as MapEntry;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use kv_core::blob;
use kv_core::collection::{self, Collection, Kind};
use kv_core::mutant;
use kv_core::value::{Record, Value};
use kv_core::version::Timestamp;

use super::decoded::DecodedKey;
use super::{Abort, Transaction};
use crate::state::entry::Entry;
use crate::state::{StoredRecord, keys};

/// Resident collections may take this part of the leader's cache size, up to [`MEMORY_MAX`].
const CACHE_DIVISOR: usize = 16;
const MEMORY_MAX: usize = 4 << 20;
/// Leaves are unloaded after this many bytes of pages have been read or stored. A command pays nothing for a leaf that
/// is loaded already, so this also bounds the work that escapes its limits.
const LOADED_BYTES_MAX: usize = 1 << 20;
/// The memory of a resident collection without its children.
const COLLECTION_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct ResidentCollections {
    /// Only the leader's executor keeps any.
    is_enabled: bool,
    memory_max: usize,
    by_tree: HashMap<u64, Resident>,
    /// The trees that have been changed since the last [`Transaction::store_resident`]. Some may have been dropped.
    changed: Vec<u64>,
    /// Roughly what storing them adds to the open layer.
    unstored_bytes: usize,
    /// Since leaves were last unloaded.
    loaded_bytes: usize,
    /// The running step's changes, which take effect when it commits.
    staged: Vec<StagedChange>,
}

struct Resident {
    /// Of the record in the layers.
    checksum: u64,
    collection: Arc<Collection>,
    unstored: Option<Box<Unstored>>,
}

/// How a resident collection differs from its record.
struct Unstored {
    name: Bytes,
    record: StoredRecord,
    version: Timestamp,
    removed_slots: Vec<u64>,
    /// What the steps have added to the size in the header.
    growth: i64,
    changed_bytes: usize,
}

/// A step's result for a collection.
struct NewVersion {
    name: Bytes,
    record: StoredRecord,
    collection: Arc<Collection>,
    version: Timestamp,
    growth: i64,
}

enum StagedChange {
    Replace(NewVersion),
    /// The step has written the record itself.
    Drop {
        tree: u64,
    },
}

/// A decoded key's relation to a resident collection with unstored changes.
#[derive(Clone, Copy)]
pub(super) struct UnstoredBase {
    growth: i64,
    changed_bytes: usize,
}

impl Transaction {
    /// Lets the following steps keep collections resident, in a leader with a cache of this size.
    pub(in crate::state) fn enable_resident(&mut self, cache_bytes: usize) {
        let memory_max = (cache_bytes / CACHE_DIVISOR).min(MEMORY_MAX);
        let earlier_max = std::mem::replace(&mut self.resident.memory_max, memory_max);
        self.resident.is_enabled = true;
        if memory_max < earlier_max {
            self.resident.unload();
        }
    }

    #[cfg(test)]
    pub(in crate::state) fn resident_count(&self) -> usize {
        self.resident.by_tree.len()
    }

    /// Stores and drops all.
    pub(in crate::state) fn drop_resident(&mut self) {
        self.store_resident();
        self.resident.by_tree.clear();
    }

    pub(in crate::state) fn has_unstored_changes(&self) -> bool {
        !self.resident.changed.is_empty()
    }

    pub(in crate::state) fn unstored_bytes(&self) -> usize {
        self.resident.unstored_bytes
    }

    /// For the changes of all resident collections, and for those of one step to one of them.
    fn unstored_bytes_max(&self) -> usize {
        self.settings.batch_bytes_max() / 4
    }

    /// Call it before reading records or pages other than through a decoded key.
    pub(in crate::state) fn require_stored_records(&self) -> Result<(), Abort> {
        if self.has_unstored_changes() { Err(Abort::NeedsStoredRecords) } else { Ok(()) }
    }

    /// The collection of a record, as of the last committed step.
    pub(super) fn find_resident(&self, record: &StoredRecord) -> Option<(&Arc<Collection>, Option<UnstoredBase>)> {
        let resident = self.resident.by_tree.get(&record.tree?).filter(|found| found.checksum == record.checksum)?;
        let Some(unstored) = &resident.unstored else { return Some((&resident.collection, None)) };
        self.depend_on_open_batch();
        let base = UnstoredBase { growth: unstored.growth, changed_bytes: unstored.changed_bytes };
        Some((&resident.collection, Some(base)))
    }

    /// For a collection that has just been decoded from `record`.
    pub(super) fn make_resident(&mut self, record: &StoredRecord, collection: &Arc<Collection>) {
        let resident = &mut self.resident;
        let Some(tree) = record.tree.filter(|_| collection.is_paged() && resident.memory_max > 0) else { return };
        // The running step may have written a newer record, and may still fail.
        if resident.by_tree.get(&tree).is_some_and(|found| found.unstored.is_some()) {
            return;
        }
        resident.loaded_bytes += COLLECTION_BYTES + record.value.len();
        resident
            .by_tree
            .insert(tree, Resident { checksum: record.checksum, collection: collection.clone(), unstored: None });
    }

    /// Whether the commit can leave the new value of a changed key unstored.
    pub(super) fn can_stay_unstored(&self, key: &DecodedKey) -> bool {
        let (Some(stored), Some(Record { value: Value::Collection(new), metadata, expires_ms })) =
            (&key.stored, &key.current)
        else {
            return false;
        };
        let may_be_indexed = matches!(new.kind(), Kind::Hash | Kind::Json) && !self.header.totals.indexes.is_unused();
        self.resident.is_enabled
            && !self.input.is_disk_full
            && !may_be_indexed
            && new.can_store_in_place()
            && key.added_bytes() <= self.unstored_bytes_max()
            // Otherwise the expiry index or the totals would change.
            && *expires_ms == stored.expires_ms
            && *metadata == stored.metadata
            && collection::garbage_due_ms(&stored.value).is_none()
    }

    /// Does what [`Transaction::replace`] would, except for writing the record and its pages.
    pub(super) fn stage_unstored(&mut self, key: DecodedKey) -> Result<(), Abort> {
        let version = self.next_version();
        self.header.version = version;
        let growth = key.item_growth();
        self.header.totals.bytes = self.header.totals.bytes.saturating_add_signed(growth);
        self.depend_on_open_batch();
        self.written.push(key.name.clone());
        self.count_changes(key.added_bytes())?;
        self.resident.staged.extend(key.into_new_version(version, growth).map(StagedChange::Replace));
        Ok(())
    }

    /// Call it when the step writes a new record for `key`. That includes the unstored changes of earlier steps.
    pub(super) fn stage_drop(&mut self, key: &DecodedKey) {
        let Some(tree) = key.stored.as_ref().and_then(|stored| stored.tree) else { return };
        if let Some(base) = key.unstored {
            self.header.totals.bytes = self.header.totals.bytes.saturating_add_signed(-base.growth);
        }
        if self.resident.by_tree.contains_key(&tree) {
            self.resident.staged.push(StagedChange::Drop { tree });
        }
    }

    /// The last part of a commit, which cannot fail.
    #[inline]
    pub(super) fn commit_resident(&mut self) {
        if self.header.namespace != self.earlier_header.namespace {
            self.resident.by_tree.clear();
            self.resident.changed.clear();
            self.resident.unstored_bytes = 0;
        }
        if !self.resident.staged.is_empty() {
            self.resident.apply_staged();
        }
    }

    pub(super) fn roll_back_resident(&mut self) {
        self.resident.staged.clear();
        if mutant!(KeepChangesOfFailedStep) {
            for key in self.decoded.take_keys() {
                let is_changed = key.is_changed && self.can_stay_unstored(&key);
                if is_changed && let Some(new) = key.into_new_version(self.earlier_header.version, 0) {
                    self.resident.replace(new);
                }
            }
        }
    }

    /// Keeps the collections within their limits. Call it between steps.
    #[inline]
    pub(in crate::state) fn limit_resident(&mut self) {
        if self.resident.unstored_bytes > self.unstored_bytes_max() {
            self.store_resident();
        }
        self.collect_read_bytes();
        self.resident.limit_memory();
    }

    /// Writes the unstored changes to the open layer, and returns whether there were any. Call it between steps.
    pub(in crate::state) fn store_resident(&mut self) -> bool {
        if !self.has_unstored_changes() {
            return false;
        }
        debug_assert!(self.is_between_steps(), "these writes bypass the undo log, so no step may be running");
        for tree in std::mem::take(&mut self.resident.changed) {
            self.store_tree(tree);
        }
        self.resident.loaded_bytes += std::mem::take(&mut self.resident.unstored_bytes);
        true
    }

    /// It reads no page, because the steps that it completes have succeeded already.
    fn store_tree(&mut self, tree: u64) {
        let Some(resident) = self.resident.by_tree.get_mut(&tree) else { return };
        let Some(unstored) = resident.unstored.take() else { return };
        let Unstored { name, record: old, version, removed_slots, growth, .. } = *unstored;
        debug_assert_eq!(resident.checksum, old.checksum, "the totals must lose the record that the layers have");
        let pages = keys::tree(self.header.namespace, tree);
        let mut layers = self.layers.lock();
        let mut put_page = |slot: u64, [head, rest]: [&[u8]; 2]| {
            let slot = slot.to_be_bytes();
            let entry = Entry::from_bytes(blob::concat([&pages, &slot, head, rest]), pages.len() + slot.len());
            let page = entry.shared_value();
            layers.put(entry);
            page
        };
        for slot in removed_slots {
            put_page(slot, [&[], &[]]);
        }
        let root = Arc::make_mut(&mut resident.collection).store_pages(&mut put_page);

        let mut new = StoredRecord { version, value: root, ..old.clone() };
        let partition = self.settings.partition_of(&name);
        layers.put(new.to_entry(self.header.namespace, partition, &name));
        resident.checksum = new.checksum;
        let totals = &mut self.header.totals;
        totals.digest ^= old.checksum ^ new.checksum;
        // The steps could only estimate the size, which includes that of the root.
        totals.bytes = totals.bytes.saturating_add_signed(new.bytes() as i64 - old.bytes() as i64 - growth);
    }
}

impl ResidentCollections {
    #[inline]
    pub fn has_staged_changes(&self) -> bool {
        !self.staged.is_empty()
    }

    fn apply_staged(&mut self) {
        let mut staged = std::mem::take(&mut self.staged);
        for change in staged.drain(..) {
            match change {
                StagedChange::Replace(new) => self.replace(new),
                StagedChange::Drop { tree } => {
                    let unstored = self.by_tree.remove(&tree).and_then(|dropped| dropped.unstored);
                    self.unstored_bytes -= unstored.map_or(0, |unstored| unstored.changed_bytes);
                }
            }
        }
        self.staged = staged;
    }

    fn replace(&mut self, NewVersion { name, record, collection, version, growth }: NewVersion) {
        let Some(tree) = record.tree else { return };
        let resident = match self.by_tree.entry(tree) {
            MapEntry::Vacant(vacant) => vacant.insert(Resident { checksum: 0, collection, unstored: None }),
            MapEntry::Occupied(found) => {
                let resident = found.into_mut();
                // This drops the former version, which `compact` requires.
                resident.collection = collection;
                resident
            }
        };
        resident.checksum = record.checksum;
        let unstored = resident.unstored.get_or_insert_with(|| {
            self.changed.push(tree);
            self.loaded_bytes += COLLECTION_BYTES;
            // The name may be a slice of a large request.
            let name = Bytes::copy_from_slice(&name);
            Box::new(Unstored { name, record, version, removed_slots: vec![], growth: 0, changed_bytes: 0 })
        });
        let collection = Arc::make_mut(&mut resident.collection);
        collection.compact();
        collection.take_removed_slots(&mut unstored.removed_slots);
        let changed_bytes = collection.changed_bytes() + super::CHANGE_OVERHEAD_BYTES * unstored.removed_slots.len();
        self.unstored_bytes = self.unstored_bytes - unstored.changed_bytes + changed_bytes;
        unstored.changed_bytes = changed_bytes;
        unstored.version = version;
        unstored.growth += growth;
    }

    pub fn add_loaded(&mut self, bytes: usize) {
        self.loaded_bytes += bytes;
    }

    #[inline]
    pub fn limit_memory(&mut self) {
        if self.loaded_bytes > LOADED_BYTES_MAX.min(self.memory_max) {
            self.unload();
        }
    }

    fn unload(&mut self) {
        self.loaded_bytes = 0;
        let mut memory = 0;
        self.by_tree.retain(|_, resident| {
            let own = COLLECTION_BYTES + Arc::make_mut(&mut resident.collection).unload_leaves();
            // Half of the memory stays free, so that other collections can become resident.
            let is_kept = resident.unstored.is_some() || memory + own <= self.memory_max / 2;
            memory += if is_kept { own } else { 0 };
            is_kept
        });
    }
}

impl DecodedKey {
    /// By how much the step has increased the changed pages of the key's collection.
    fn added_bytes(&self) -> usize {
        self.changed_bytes.saturating_sub(self.unstored.map_or(0, |base| base.changed_bytes))
    }

    /// `None` unless the key had a record and has a collection.
    fn into_new_version(self, version: Timestamp, growth: i64) -> Option<NewVersion> {
        let Value::Collection(collection) = self.current?.value else { return None };
        Some(NewVersion { name: self.name, record: self.stored?, collection, version, growth })
    }

    fn item_growth(&self) -> i64 {
        match &self.current {
            Some(Record { value: Value::Collection(new), .. }) => {
                new.item_bytes() as i64 - self.loaded_item_bytes as i64
            }
            _ => 0,
        }
    }
}
