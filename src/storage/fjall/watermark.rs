//! Keeps recovery from replaying what has been flushed.
//!
//! Fjall does not record how far a keyspace is flushed. It uses the highest sequence number in the keyspace's tables,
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

use ::fjall::{AbstractTree, SeqNo};
use bytes::Bytes;

use super::compactors::TABLE_BYTES;
use super::store::Store;
use super::throttle::YOUNG_RUNS_HIGH;
use super::tree_view::TreeView;
use crate::Space;
use crate::StorageError;

/// Its value is empty, and scans skip it.
pub(super) const KEY: &[u8] = b"\xff\xff\xffwatermark";
const SMALL_BYTES_MAX: u64 = 8 * TABLE_BYTES;

/// For each keyspace, the highest sequence number whose flush has begun.
#[derive(Default)]
pub(super) struct Watermarks([AtomicU64; Space::ALL.len()]);

impl Watermarks {
    pub fn on_flush(&self, space: Space, highest: Option<SeqNo>) {
        self.0[space as usize].fetch_max(highest.unwrap_or(0), Relaxed);
    }
}

pub(super) fn follows_removals(tree: &TreeView) -> bool {
    tree.tables.bytes() <= SMALL_BYTES_MAX
}

/// Flushes [`KEY`] in the keyspaces whose tables show less than what has been flushed.
pub(super) fn restore(store: &Store) -> Result<(), StorageError> {
    for space in Space::ALL {
        let flushed = store.watermarks.0[space as usize].load(Relaxed);
        let lsm = &store.keyspace(space).tree;
        let may_flush = lsm.sealed_memtable_count() == 0 && lsm.l0_run_count() < YOUNG_RUNS_HIGH;
        if may_flush && lsm.get_highest_persisted_seqno().unwrap_or(0) < flushed {
            let writer = store.writer();
            writer.commit(std::iter::once((space, Bytes::from_static(KEY), Some(Bytes::new()))))?;
            writer.flush(space)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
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
        // As in a large keyspace, no watermark follows the removal.
        space.insert("key", "value").unwrap();
        space.remove("key").unwrap();
        let removal = space.tree.get_highest_seqno();
        flush(&engine, Space::Objects);
        space.tree.major_compact(u64::MAX, SeqNo::MAX).unwrap();
        until("the watermark is flushed", || space.tree.get_highest_persisted_seqno() > removal);
    }
}
