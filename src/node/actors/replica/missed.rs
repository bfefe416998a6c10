//! Tracks the partitions in which another store has missed writes that no hint covers.
//!
//! When the hint budget is exhausted, a fallback rejects copies for a primary that is down, and the write may succeed
//! without them. The fallback durably notes the primary and the partition, and notifies the primary when it returns.
//! The primary then marks the partition as needing repair, which puts it first in line for anti-entropy.
//!
//! A store that leaves the cluster does not wait for a primary that is down. It hands its data and these notes to the
//! other primaries, which notify that primary later.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::{BufMut, Bytes, BytesMut};
use kv_core::id::{Partition, StoreId};
use kv_core::sync::lock;
use kv_storage::{Engine, Space, StorageError};

use super::needs_sync::Change;
use crate::store::readable;

/// Followed by the target's store ID in 16 bytes and the partition in two, both big-endian.
const PREFIX: &[u8] = b"missed/";

/// The number of copies rejected since startup, by target and partition. Shared by a node's replicas.
#[derive(Debug, Default)]
pub struct Missed(Mutex<BTreeMap<StoreId, BTreeMap<Partition, u64>>>);

impl Missed {
    /// Loads the notes from the engine.
    ///
    /// # Errors
    /// Those of the engine.
    pub fn open(engine: &dyn Engine) -> Result<Missed, StorageError> {
        let missed = Missed::default();
        // Anti-entropy also finds the writes whose notes are unreadable.
        readable::for_each(engine, Space::Meta, PREFIX, |key, _| {
            if let Some((target, partition)) = parse(key) {
                lock(&missed.0).entry(target).or_default().insert(partition, 0);
            }
        })?;
        Ok(missed)
    }

    /// The stores to notify, each with its number of affected partitions.
    pub fn targets(&self) -> BTreeMap<StoreId, u32> {
        lock(&self.0).iter().map(|(target, partitions)| (*target, partitions.len() as u32)).collect()
    }

    /// A target's affected partitions, each with the count to report back once the target has been notified.
    pub fn of(&self, target: StoreId) -> Vec<(Partition, u64)> {
        lock(&self.0).get(&target).into_iter().flatten().map(|(partition, count)| (*partition, *count)).collect()
    }

    /// Counts a rejected copy. Returns the change to persist if the note is new.
    pub(super) fn note(&self, target: StoreId, partition: Partition) -> Option<Change> {
        let mut notes = lock(&self.0);
        let partitions = notes.entry(target).or_default();
        let is_new = !partitions.contains_key(&partition);
        *partitions.entry(partition).or_default() += 1;
        is_new.then(|| insertion(target, partition))
    }

    /// Removes a note, unless more copies were rejected since the target was notified. Returns the change to persist.
    pub(super) fn clear(&self, target: StoreId, partition: Partition, count: u64) -> Option<Change> {
        let mut notes = lock(&self.0);
        let partitions = notes.get_mut(&target)?;
        if partitions.get(&partition) != Some(&count) {
            return None;
        }
        partitions.remove(&partition);
        if partitions.is_empty() {
            notes.remove(&target);
        }
        Some((Space::Meta, stored(target, partition), None))
    }
}

/// The change that persists a note.
pub(super) fn insertion(target: StoreId, partition: Partition) -> Change {
    (Space::Meta, stored(target, partition), Some(Bytes::new()))
}

fn stored(target: StoreId, partition: Partition) -> Bytes {
    let mut key = BytesMut::from(PREFIX);
    key.put_u128(target.0);
    key.put_u16(partition.0);
    key.freeze()
}

fn parse(key: &[u8]) -> Option<(StoreId, Partition)> {
    let (target, partition) = key.strip_prefix(PREFIX)?.split_first_chunk()?;
    Some((StoreId(u128::from_be_bytes(*target)), Partition(u16::from_be_bytes(partition.try_into().ok()?))))
}

#[cfg(test)]
mod tests {
    use kv_storage::Batch;
    use kv_storage::memory::MemoryDisk;

    use super::*;

    const TARGET: StoreId = StoreId(7);

    #[test]
    fn a_note_survives_restarts_until_the_target_is_notified() {
        let engine = MemoryDisk::new().open();
        let missed = Missed::open(&engine).unwrap();
        let changes: Vec<Change> = [3, 3, 4].iter().filter_map(|p| missed.note(TARGET, Partition(*p))).collect();
        assert_eq!(changes.len(), 2, "one for each partition");
        engine.apply(Batch { changes }).unwrap();
        assert_eq!(missed.of(TARGET), [(Partition(3), 2), (Partition(4), 1)]);

        let again = Missed::open(&engine).unwrap();
        assert_eq!(again.targets(), BTreeMap::from([(TARGET, 2)]));
        assert!(again.note(TARGET, Partition(3)).is_none());
        assert!(again.clear(TARGET, Partition(3), 0).is_none(), "one more was refused meanwhile");
        let changes =
            vec![again.clear(TARGET, Partition(3), 1).unwrap(), again.clear(TARGET, Partition(4), 0).unwrap()];
        engine.apply(Batch { changes }).unwrap();
        assert!(again.targets().is_empty());
        assert!(Missed::open(&engine).unwrap().targets().is_empty());
    }
}
