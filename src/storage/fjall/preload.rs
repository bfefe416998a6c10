//! Reads the filters and indexes of new tables into the block cache.
//!
//! They are partitioned, so after a bulk load, a compaction or a restart, thousands of lookups would each wait for up
//! to three disk reads in a row instead of one.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::pacing::CompactionPacer;
use super::store::Store;
use super::table_reader::TableReader;
use super::view::View;

/// The blocks between two pauses.
const STEP_BLOCKS: usize = 64;

pub(super) fn preload_new_tables(store: &Store, pacer: &CompactionPacer) {
    let mut blocks = 0;
    while !pacer.is_closing() {
        let Some(table) = take_next(&store.view.load(), store.spaces.cache.capacity()) else { return };
        let result = table.preload(|| {
            blocks += 1;
            if blocks % STEP_BLOCKS == 0 {
                pacer.pause();
            }
            !pacer.is_closing()
        });
        // A lookup that needs the block reports the error.
        if let Err(error) = result {
            log::debug!("cannot preload the filter or index of {}: {error}", table.path.display());
        }
    }
}

/// `None` also if all filters and indexes exceed half of the cache, where they would displace blocks that are in use.
fn take_next(view: &View, cache_bytes: u64) -> Option<Arc<TableReader>> {
    let tables = || view.trees.iter().flat_map(|tree| tree.tables.iter());
    if tables().map(|table| table.partition_bytes()).sum::<u64>() > cache_bytes / 2 {
        return None;
    }
    tables().find(|table| !table.is_preloaded.swap(true, Relaxed)).cloned()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{flush, until};
    use super::super::{FjallEngine, Settings};
    use super::*;
    use crate::{Batch, Engine, Space};

    /// An engine with one compacted table, and the size of its partitions.
    fn with_table(dir: &tempfile::TempDir, cache_bytes: u64) -> (FjallEngine, u64) {
        let engine =
            FjallEngine::open(dir.path(), &Settings { cache_bytes, reserve_bytes: 0, ..Settings::default() }).unwrap();
        let mut batch = Batch::default();
        (0..10_000u32).for_each(|key| batch.put(Space::Objects, key.to_be_bytes().to_vec(), vec![1; 200]));
        engine.apply(batch).unwrap();
        flush(&engine, Space::Objects);
        super::super::tests::compact(&engine, Space::Objects);
        let bytes = engine.store.view.load().tree(Space::Objects).tables.iter().next().unwrap().partition_bytes();
        assert!(bytes > 15_000, "{bytes}");
        (engine, bytes)
    }

    #[test]
    fn a_new_table_is_preloaded_without_a_lookup() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, bytes) = with_table(&dir, 64 << 20);
        until("the filter and index are cached", || engine.usage().block_cache_bytes >= bytes);
        assert!((0..10_000u32).all(|key| engine.get(Space::Objects, &key.to_be_bytes()).unwrap().is_some()));
    }

    #[test]
    fn a_table_is_taken_once_and_only_if_it_fits() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, bytes) = with_table(&dir, 0);
        let is_taken = |cache_bytes| take_next(&engine.store.view.load(), cache_bytes).is_some();
        assert_eq!([2 * bytes - 1, 2 * bytes, 2 * bytes].map(is_taken), [false, true, false]);
    }
}
