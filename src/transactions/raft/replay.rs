//! Applies batches to a stored map, and keeps the result in memory. Backups, archives and rescues get a shard's state
//! this way, because they have no replica that could write it.
//!
//! The callers choose the batches, and what becomes of a delta without its base. A running replica has
//! [layers](crate::state::Layers) instead, which already contain the batches that it has proposed.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_core::sync::lock;
use kv_node::store::pages::page_error;
use kv_storage::{Ranges, ScanPage, Space, StorageError};
use openraft::{EntryPayload, LogIdOptionExt};

use super::log::Log;
use super::machine::Machine;
use super::snapshot::{Snapshot, collect_pages};
use super::storage::Area;
use super::types::{Checkpoint, Entry};
use crate::state::{Batch, Header, Pairs, apply_delta, describe_damage, merge_pages, page_of, strings};

/// The memory of a change besides its key and its value.
pub const CHANGE_OVERHEAD_BYTES: usize = 96;

/// What becomes of a key if no version of it is the base of its delta.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingBase {
    /// It keeps its value. A checkpoint is not atomic, so the map may already have a later version.
    Keep,
    /// It is removed, so that no outdated value is read. So is a key whose base is corrupt.
    Remove,
    /// The replay fails with [`PageError::Missing`].
    Fail,
}

pub struct Replayer {
    /// That of the last batch.
    pub header: Header,
    /// Of the map's keys in the storage engine.
    pub prefix: Vec<u8>,
    missing_base: MissingBase,
    /// An empty value removes its key.
    changes: BTreeMap<Bytes, Bytes>,
    changes_bytes: usize,
}

impl Replayer {
    pub fn new(header: Header, prefix: Vec<u8>, missing_base: MissingBase) -> Replayer {
        Replayer { header, prefix, missing_base, changes: BTreeMap::new(), changes_bytes: 0 }
    }

    /// Applies a batch whatever its predecessor is. Waits for the disk.
    pub fn apply(&mut self, stored: &dyn Ranges, batch: &Batch) -> PageResult<()> {
        for (key, delta) in strings::pairs(&batch.deltas) {
            match (self.resolve(stored, key, delta), self.missing_base) {
                (Ok(value), _) => self.change(key, value),
                (Err(PageError::Missing), MissingBase::Keep) => {}
                (Err(PageError::Missing | PageError::Corrupt), MissingBase::Remove) => self.change(key, Bytes::new()),
                (Err(error), _) => return Err(error),
            }
        }
        for (key, value) in batch.changes() {
            self.change(key, Bytes::copy_from_slice(value));
        }
        self.header = batch.header;
        Ok(())
    }

    /// Skips the entry if it would have no effect on a replica.
    fn apply_entry(&mut self, stored: &dyn Ranges, entry: &Entry) -> PageResult<()> {
        let term = entry.log_id.leader_id.term;
        match &entry.payload {
            EntryPayload::Normal(batch) if batch.follows(self.header.batch, term) => self.apply(stored, batch),
            _ => Ok(()),
        }
    }

    fn resolve(&self, stored: &dyn Ranges, key: &[u8], delta: &[u8]) -> PageResult<Bytes> {
        if let Some(value) = self.changes.get(key).and_then(|base| apply_delta(base, delta)) {
            return Ok(value);
        }
        // After a gap in the batches, the stored version can be the later one. The delta's hash makes it safe to try.
        let base = stored.lookup(Space::Records, &[&self.prefix, key].concat()).map_err(page_error)?;
        base.and_then(|base| apply_delta(&base, delta)).ok_or(PageError::Missing)
    }

    fn change(&mut self, key: &[u8], value: Bytes) {
        self.changes_bytes += value.len();
        match self.changes.get_mut(key) {
            Some(changed) => self.changes_bytes -= std::mem::replace(changed, value).len(),
            None => {
                self.changes_bytes += CHANGE_OVERHEAD_BYTES + key.len();
                self.changes.insert(Bytes::copy_from_slice(key), value);
            }
        }
    }

    pub fn changes_bytes(&self) -> usize {
        self.changes_bytes
    }

    /// The caller must store them before it applies another batch.
    pub fn take_changes(&mut self) -> BTreeMap<Bytes, Bytes> {
        self.changes_bytes = 0;
        std::mem::take(&mut self.changes)
    }

    /// The stored map with the changes on top.
    pub fn into_map(self, stored: Box<dyn Ranges>) -> Area<Box<dyn Ranges>> {
        let Replayer { prefix, changes, .. } = self;
        let changes = changes.into_iter().map(|(key, value)| ([&prefix, &key[..]].concat().into(), value)).collect();
        Area { ranges: Box::new(Overlay { stored, changes }), prefix }
    }
}

impl Snapshot {
    /// Has everything that has been applied, like [`Snapshot::take`], but needs no checkpoint. It is for a backup while
    /// the disk takes no writes. Waits for the disk.
    pub fn replay_applied(machine: &Machine) -> Result<Snapshot, String> {
        // In this order, so that the engine has all of the first state and nothing beyond the last.
        let durable = lock(&machine.durable).clone();
        let stored = machine.storage.engine().snapshot_without_queues().map_err(|error| error.to_string())?;
        let checkpoint = machine.current.borrow().clone();
        let changed = || "its state has changed meanwhile; start the backup again".to_owned();
        if checkpoint.area != durable.area {
            return Err(changed());
        }

        let mut replayer = Replayer::new(durable.header, machine.storage.area(durable.area).prefix, MissingBase::Keep);
        for index in durable.applied.next_index()..checkpoint.applied.next_index() {
            let entry = machine.log.entry(index)?.ok_or_else(changed)?;
            replayer.apply_entry(&*stored, &entry).map_err(|error| describe_damage(&error))?;
        }
        Ok(Snapshot { checkpoint, map: replayer.into_map(stored) })
    }

    /// Applies the entries that follow the checkpoint, committed or not, until one is unreadable. Waits for the disk.
    ///
    /// A restarted replica applies those only once a leader has confirmed them. A damaged shard may never get a leader,
    /// and they can have the only copy of acknowledged writes.
    pub fn with_unapplied(self, log: &Log) -> PageResult<Snapshot> {
        let Snapshot { checkpoint, map } = self;
        let mut replayer = Replayer::new(checkpoint.header, map.prefix, MissingBase::Remove);
        for index in checkpoint.applied.next_index()..log.last().next_index() {
            let Ok(Some(entry)) = log.entry(index) else { break };
            replayer.apply_entry(&*map.ranges, &entry)?;
        }
        let checkpoint = Checkpoint { header: replayer.header, ..checkpoint };
        Ok(Snapshot { checkpoint, map: replayer.into_map(map.ranges) })
    }
}

struct Overlay {
    stored: Box<dyn Ranges>,
    /// An empty value removes its key.
    changes: BTreeMap<Bytes, Bytes>,
}

impl Ranges for Overlay {
    fn scan(&self, space: Space, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Pairs, StorageError> {
        collect_pages(self, space, prefix, after, limit)
    }

    fn scan_page(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<ScanPage, StorageError> {
        let stored = self.stored.scan_page(space, prefix, after, limit)?;
        let start = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        let changed = self.changes.range::<[u8], _>((start, Bound::Unbounded));
        let changed = changed.take_while(|(key, _)| key.starts_with(prefix)).take(limit);
        let changed = changed.map(|(key, value)| (key.clone(), value.clone())).collect();
        let (mut entries, mut next) = merge_pages(vec![(stored.entries, stored.next), page_of(changed, limit)]);
        if entries.len() > limit {
            entries.truncate(limit);
            next = entries.last().map(|(key, _)| key.clone());
        }
        Ok(ScanPage { entries, next })
    }
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use kv_storage::Engine;
    use kv_storage::memory::MemoryDisk;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::state::BatchId;

    const MAP: &str = "groups/1234567812345678d";

    /// `whole` has keys with their values. `deltas` has keys with the base that each needs, which it doubles.
    fn batch(whole: &[(&str, &str)], deltas: &[(&str, &str)]) -> Batch {
        let mut changes = BytesMut::new();
        for (key, value) in whole {
            strings::put(&mut changes, key.as_bytes());
            strings::put(&mut changes, value.as_bytes());
        }
        let mut encoded = BytesMut::new();
        for (key, base) in deltas {
            strings::put(&mut encoded, key.as_bytes());
            strings::put_with(&mut encoded, |out| {
                out.put_u64(xxh3_64(base.repeat(2).as_bytes()));
                for number in [2 * base.len(), 0, 0, base.len(), 0, 0, base.len()] {
                    out.put_u16(number as u16);
                }
            });
        }
        let header = Header::default();
        Batch { base: BatchId::default(), header, changes: changes.freeze(), created: vec![], deltas: encoded.freeze() }
    }

    /// The map after `batches`. It begins as `a=1 b=2 c=3`.
    fn replay(missing_base: MissingBase, batches: &[Batch]) -> PageResult<String> {
        let engine = MemoryDisk::new().open();
        let mut stored = kv_storage::Batch::default();
        for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
            stored.put(Space::Records, format!("{MAP}{key}"), Bytes::from(value));
        }
        engine.apply(stored).unwrap();
        let mut replayer = Replayer::new(Header::default(), MAP.into(), missing_base);
        for batch in batches {
            replayer.apply(&engine, batch)?;
        }
        let pairs = replayer.into_map(engine.snapshot().unwrap()).pairs(b"", b"", 10)?;
        let pairs = pairs.iter().map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()));
        Ok(Vec::from_iter(pairs).join(" "))
    }

    #[test]
    fn a_delta_applies_to_the_replayed_version_or_to_the_stored_one() {
        let batches = [
            batch(&[("b", "older"), ("c", ""), ("d", "4")], &[("a", "1")]),
            batch(&[], &[("a", "11"), ("b", "2"), ("d", "4")]),
        ];
        assert_eq!(replay(MissingBase::Fail, &batches).unwrap(), "a=1111 b=22 d=44");
    }

    #[test]
    fn the_caller_decides_about_a_missing_base() {
        let batches = [batch(&[], &[("a", "0"), ("b", "2"), ("d", "4")])];
        assert_eq!(replay(MissingBase::Keep, &batches).unwrap(), "a=1 b=22 c=3");
        assert_eq!(replay(MissingBase::Remove, &batches).unwrap(), "b=22 c=3");
        assert_eq!(replay(MissingBase::Fail, &batches), Err(PageError::Missing));
    }
}
