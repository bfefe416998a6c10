//! Saves Merkle trees across a clean shutdown, because building one scans a complete partition.
//!
//! A saved tree is valid only if nothing was written after it. That holds if the shutdown completed
//! ([`Home::was_clean`](kv_storage::home::Home::was_clean)) and the tree carries the previous start's number. A
//! start deletes all saved trees before it serves, so none is loaded twice.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::merkle::Leaves;
use kv_core::msgpack;
use kv_storage::{Batch, Engine, Space, StorageError};
use serde::{Deserialize, Serialize};

use super::key_counts::KeyCounts;
use super::trees::Trees;

const LOG_TARGET: &str = "kv::node::replica::tree_kept";
/// Followed by the partition number in two big-endian bytes.
const PREFIX: &[u8] = b"tree/";
/// Trees per scan or batch: a few megabytes.
const AT_ONCE: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SavedTree {
    pub leaves: Leaves,
    pub keys: u64,
    /// The total size of the keys and records.
    pub bytes: u64,
    pub key_counts: KeyCounts,
}

/// The trees loaded at startup, until the replicas take them, and the start number to save the next ones under.
#[derive(Debug, Default)]
pub struct SavedTrees {
    start: u64,
    found: Mutex<BTreeMap<Partition, SavedTree>>,
}

impl SavedTrees {
    /// Loads the trees of start `start - 1` if it shut down cleanly, and deletes all saved trees. If the deletion
    /// fails, the node starts without trees; no later start accepts the number that they carry.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn take(engine: &dyn Engine, start: u64, was_clean: bool) -> Result<SavedTrees, StorageError> {
        let (mut found, mut after) = (BTreeMap::new(), None::<Bytes>);
        let mut removals = Batch::default();
        loop {
            let stored = engine.scan(Space::Meta, PREFIX, after.as_deref(), AT_ONCE)?;
            for (key, value) in &stored {
                removals.remove(Space::Meta, key.clone());
                found.extend(partition_of(key).zip(decode(value, start.wrapping_sub(1))).filter(|_| was_clean));
            }
            match stored.last() {
                Some((last, _)) if stored.len() == AT_ONCE => after = Some(last.clone()),
                _ => break,
            }
        }
        if !removals.changes.is_empty()
            && let Err(error) = engine.apply(removals).and_then(|()| engine.sync())
        {
            log::warn!(target: LOG_TARGET, "the saved Merkle trees will be rebuilt; cannot delete them: {error}");
            found.clear();
        }
        if !found.is_empty() {
            log::info!(target: LOG_TARGET, "loaded the saved Merkle trees of {} partitions", found.len());
        }
        Ok(SavedTrees { start, found: Mutex::new(found) })
    }

    /// Moves the trees of the partitions that `wants` selects into `trees`. Drops any with another leaf count.
    pub fn give(&self, trees: &mut Trees, leaf_count: usize, wants: impl Fn(Partition) -> bool) {
        let mut found = self.found.lock().unwrap_or_else(PoisonError::into_inner);
        for (partition, saved) in found.extract_if(.., |partition, _| wants(*partition)) {
            if saved.leaves.count() == leaf_count {
                trees.adopt(partition, saved);
            }
        }
    }

    /// The batches that save these trees. The replica must write nothing after them.
    pub fn keep(&self, trees: &Trees) -> Vec<Batch> {
        let complete: Vec<(Partition, SavedTree)> = trees.complete().collect();
        let batch = |some: &[(Partition, SavedTree)]| {
            let mut batch = Batch::default();
            for (partition, saved) in some {
                batch.put(Space::Meta, [PREFIX, &partition.0.to_be_bytes()].concat(), encode(saved, self.start));
            }
            batch
        };
        complete.chunks(AT_ONCE).map(batch).collect()
    }
}

fn partition_of(stored: &[u8]) -> Option<Partition> {
    let bytes = stored.strip_prefix(PREFIX)?.try_into().ok()?;
    Some(Partition(u16::from_be_bytes(bytes)))
}

fn encode(saved: &SavedTree, start: u64) -> Vec<u8> {
    rmp_serde::to_vec(&(start, saved)).expect("a tree serializes into memory")
}

/// `None` for a tree from another start or in another format.
fn decode(value: &Bytes, start: u64) -> Option<SavedTree> {
    let (saved_by, saved): (u64, SavedTree) = msgpack::decode(value).ok()?;
    (saved_by == start).then_some(saved)
}

#[cfg(test)]
mod tests {
    use kv_core::version::Clock;
    use kv_storage::Ranges;
    use kv_storage::memory::{MemoryDisk, MemoryEngine};

    use super::*;

    const LEAVES: usize = 64;

    fn trees(partitions: u16) -> Trees {
        let mut trees = Trees::default();
        for partition in 0..partitions {
            let mut leaves = Leaves::new(LEAVES);
            leaves.add(&partition.to_be_bytes(), Clock(1));
            trees.adopt(
                Partition(partition),
                SavedTree { leaves, keys: 1, bytes: u64::from(partition), key_counts: KeyCounts::default() },
            );
        }
        trees
    }

    fn saved_by(engine: &MemoryEngine, start: u64, trees: &Trees) {
        let saved = SavedTrees { start, ..SavedTrees::default() };
        saved.keep(trees).into_iter().for_each(|batch| engine.apply(batch).unwrap());
    }

    fn found(engine: &MemoryEngine, start: u64, was_clean: bool) -> BTreeMap<Partition, SavedTree> {
        let (saved, mut trees) = (SavedTrees::take(engine, start, was_clean).unwrap(), Trees::default());
        saved.give(&mut trees, LEAVES, |_| true);
        trees.complete().collect()
    }

    #[test]
    fn the_next_start_loads_saved_trees_once() {
        let engine = MemoryDisk::new().open();
        let before = trees(300);
        saved_by(&engine, 7, &before);
        assert_eq!(found(&engine, 8, true), before.complete().collect());
        assert_eq!(found(&engine, 8, true), BTreeMap::new());
        assert!(engine.scan(Space::Meta, PREFIX, None, 1).unwrap().is_empty());
    }

    #[test]
    fn possibly_stale_trees_are_discarded() {
        for (start, was_clean) in [(8, false), (9, true), (7, true)] {
            let engine = MemoryDisk::new().open();
            saved_by(&engine, 7, &trees(3));
            assert_eq!(found(&engine, start, was_clean), BTreeMap::new());
            assert!(engine.scan(Space::Meta, PREFIX, None, 1).unwrap().is_empty(), "it is removed");
        }
    }

    #[test]
    fn a_full_disk_does_not_prevent_startup() {
        let disk = MemoryDisk::new();
        let engine = disk.open();
        saved_by(&engine, 7, &trees(3));
        disk.set_full(true);
        assert_eq!(found(&engine, 8, true), BTreeMap::new());
        disk.set_full(false);
        assert_eq!(found(&engine, 9, true), BTreeMap::new(), "nor are they taken up later");
    }

    #[test]
    fn each_replica_takes_only_its_own_trees_of_the_right_size() {
        let engine = MemoryDisk::new().open();
        saved_by(&engine, 1, &trees(4));
        let saved = SavedTrees::take(&engine, 2, true).unwrap();
        let (mut even, mut odd) = (Trees::default(), Trees::default());
        saved.give(&mut even, LEAVES, |partition| partition.0.is_multiple_of(2));
        saved.give(&mut odd, 2 * LEAVES, |_| true);
        assert_eq!(even.count(), (2, 0));
        assert_eq!(odd.count(), (0, 0));
    }
}
