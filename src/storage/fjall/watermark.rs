//! Keeps recovery from replaying what has been flushed.
//!
//! Nothing records how far a keyspace is flushed. Recovery uses the highest sequence number in the keyspace's tables,
//! which falls when a compaction drops the newest tombstones together with their values. Recovery would then load all
//! those values from the journal again, and a compressed journal can hold gigabytes of them.
//!
//! A value at [`KEY`] keeps the number up, because a compaction drops a value only for an entry with a higher number.
//!
//! - In a small keyspace, every batch that ends with a removal writes it.
//! - In a large one, that would widen the range of each table of tombstones, and so of its compaction. There
//!   [`restore`] writes it once the number has fallen.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use lsm_tree::{AbstractTree, SeqNo};

use super::compactors::TABLE_BYTES;
use super::store::Store;
use super::throttle::YOUNG_RUNS_HIGH;
use super::view::View;
use crate::{Batch, Space, StorageError};

/// Its value is empty, and scans skip it.
pub(super) const KEY: &[u8] = b"\xff\xff\xffwatermark";
const SMALL_BYTES_MAX: u64 = 8 * TABLE_BYTES;

/// For each keyspace, the highest sequence number whose flush has begun.
#[derive(Default)]
pub(super) struct Watermarks([AtomicU64; Space::ALL.len()]);

impl Watermarks {
    pub fn on_flush(&self, space: Space, highest: SeqNo) {
        self.0[space as usize].fetch_max(highest, Relaxed);
    }
}

/// A batch that only writes [`KEY`].
pub(super) fn batch(space: Space) -> Batch {
    Batch { changes: vec![(space, Bytes::from_static(KEY), Some(Bytes::new()))] }
}

/// Adds [`KEY`] where the batch needs it, and returns which keyspaces the batch changes.
pub(super) fn complete(batch: &mut Batch, view: &View) -> [bool; Space::ALL.len()] {
    let mut ends_with_removal = [None; Space::ALL.len()];
    for (space, _, value) in &batch.changes {
        ends_with_removal[*space as usize] = Some(value.is_none());
    }
    for space in Space::ALL {
        if ends_with_removal[space as usize] == Some(true) && view.tree(space).tables.bytes() <= SMALL_BYTES_MAX {
            batch.put(space, Bytes::from_static(KEY), Bytes::new());
        }
    }
    ends_with_removal.map(|last| last.is_some())
}

/// Flushes [`KEY`] in the keyspaces whose tables show less than what has been flushed.
pub(super) fn restore(store: &Store) -> Result<(), StorageError> {
    for space in Space::ALL {
        let flushed = store.watermarks.0[space as usize].load(Relaxed);
        let lsm = &store.keyspace(space).tree;
        let may_flush = store.view.load().tree(space).sealed() == 0 && lsm.l0_run_count() < YOUNG_RUNS_HIGH;
        if may_flush && lsm.get_highest_persisted_seqno().unwrap_or(0) < flushed {
            let mut writer = store.writer();
            writer.commit(batch(space))?;
            writer.flush(space);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::memtable::BatchId;
    use super::super::tests::{flush, open_with_memory, until};
    use super::*;
    use crate::{Batch, Engine, Ranges, Space};

    #[test]
    fn a_restart_does_not_replay_values_that_a_compaction_has_dropped() {
        const MEMTABLE_BYTES: u64 = 64 << 20;
        let keys = [
            (Space::Objects, "key"),
            (Space::Hints, "key"),
            (Space::Pages, "pages/1"),
            (Space::Records, "groups/1234567812345678d1"),
            (Space::Queues, "groups/1234567812345678l1"),
        ];
        let dir = tempfile::tempdir().unwrap();
        let engine = open_with_memory(dir.path(), MEMTABLE_BYTES);
        for (space, key) in keys {
            for value in [Some(vec![0; 1 << 20].into()), None] {
                engine.apply(Batch { changes: vec![(space, key.into(), value)] }).unwrap();
            }
            flush(&engine, space);
            engine.store.keyspace(space).tree.major_compact(u64::MAX, SeqNo::MAX).unwrap();
        }
        drop(engine);

        let engine = open_with_memory(dir.path(), MEMTABLE_BYTES);
        assert!(engine.usage().memtable_bytes < 1 << 20, "{:?}", engine.usage());
        assert_eq!(engine.scan(Space::Objects, b"", None, 1).unwrap(), []);
    }

    #[test]
    fn a_sequence_number_that_has_fallen_is_restored() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open_with_memory(dir.path(), 64 << 20);
        let space = engine.store.keyspace(Space::Objects);
        let memtable = engine.store.view.load().tree(Space::Objects).memtables[0].clone();
        // As in a large keyspace, no watermark follows the removal.
        let batch = BatchId { seqno: engine.store.spaces.seqno.next(), journal_position: 0 };
        memtable.insert(batch, std::iter::once((&b"key"[..], None)));
        let removal = Some(batch.seqno);
        flush(&engine, Space::Objects);
        space.tree.major_compact(u64::MAX, SeqNo::MAX).unwrap();
        until("the watermark is flushed", || space.tree.get_highest_persisted_seqno() > removal);
    }
}
