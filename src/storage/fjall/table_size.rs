//! Chooses the size of the tables that a compaction writes.
//!
//! `lsm-tree` limits a table's compressed size. Until the table is complete, its index holds keys that are slices of
//! the uncompressed input blocks. With large values that compress well, one table would keep gigabytes in memory.

use super::compactors::TABLE_BYTES;
use super::table_reader::LARGE_BLOCK_BYTES;
use super::tree_view::Tables;

/// The uncompressed size of a table of such values.
const DATA_BYTES: u64 = 16 << 20;

/// The compressed size for the output of these tables. May read from the disk.
pub(super) fn target_bytes(tables: &Tables) -> u64 {
    let blocks: u64 = tables.iter().map(|table| table.metadata.data_block_count).sum();
    let data_bytes: u64 =
        tables.iter().map(|table| table.uncompressed_bytes().unwrap_or(table.metadata.file_size)).sum();
    let ratio = data_bytes / tables.bytes().max(1);
    // A part of the index lists about a hundred blocks, and is freed once it is full.
    let has_large_blocks = data_bytes > blocks * LARGE_BLOCK_BYTES as u64;
    if has_large_blocks && ratio > 1 { DATA_BYTES / ratio } else { TABLE_BYTES }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{flush, open, until};
    use super::*;
    use crate::{Batch, Engine, Space};

    #[test]
    fn a_compaction_limits_the_uncompressed_size_of_large_values() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        // The tables overlap, so they must be merged. The first one moves to the last level by itself.
        for table in 0..5 {
            let mut batch = Batch::default();
            (0..10).for_each(|key| batch.put(Space::Objects, vec![key, table], vec![0; 1 << 20]));
            engine.apply(batch).unwrap();
            flush(&engine, Space::Objects);
        }
        let tables = || engine.store.view.load().tree(Space::Objects).tables.clone();
        until("the tables are merged", || tables().young_runs < 2);
        let largest = tables().iter().map(|table| table.uncompressed_bytes().unwrap()).max().unwrap();
        assert!(largest < 2 * DATA_BYTES, "{largest}");
    }
}
