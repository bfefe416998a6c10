//! Scans a range of one table.
//!
//! `lsm-tree`'s own iterator caches every block, so a backup or a repair would fill the block cache with blocks that it
//! reads once. Here, only the first block of a scan may enter the cache. That one is read again by each poll of a
//! queue, and by each page of a long scan while other tables supply the entries.

use std::ops::Bound;

use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::data_block::Iter as BlockIter;
use lsm_tree::table::{BlockHandle, DataBlock, IndexBlock, KeyedBlockHandle};
use lsm_tree::{InternalValue, Result};
use lsm_tree::{SeqNo, Slice};

use super::is_corruption;
use super::table_reader::{Admission, LARGE_BLOCK_BYTES, ReadMode, TableReader};

pub(super) type SliceRange = (Bound<Slice>, Bound<Slice>);

self_cell::self_cell!(
    struct BlockCursor {
        owner: DataBlock,
        #[covariant]
        dependent: BlockIter,
    }
);

/// Yields keys in order, and the versions of a key from the newest. Large values are [omitted](super::outline).
pub(super) struct TableScan<'a> {
    table: &'a TableReader,
    range: SliceRange,
    /// The next block is the first that ends after this version of this key.
    position: (Slice, SeqNo),
    /// The part of the index that lists `block`.
    index: Option<IndexBlock>,
    block: Option<BlockCursor>,
    skips_damage: bool,
}

impl TableScan<'_> {
    pub fn new(table: &TableReader, range: SliceRange) -> TableScan<'_> {
        let position = match range.0.clone() {
            Bound::Included(start) => (start, SeqNo::MAX),
            Bound::Excluded(start) => (start, 0),
            Bound::Unbounded => (Slice::empty(), SeqNo::MAX),
        };
        TableScan { table, range, position, index: None, block: None, skips_damage: false }
    }

    pub fn skip_damage(self, skips_damage: bool) -> Self {
        TableScan { skips_damage, ..self }
    }

    fn next_entry(&mut self) -> Result<Option<InternalValue>> {
        loop {
            if let Some(cursor) = &mut self.block
                && let Some(entry) =
                    cursor.with_dependent_mut(|block, entries| Some(entries.next()?.materialize(block.as_slice())))
            {
                let is_in_range = match &self.range.1 {
                    Bound::Included(end) => entry.key.user_key <= end,
                    Bound::Excluded(end) => entry.key.user_key < end,
                    Bound::Unbounded => true,
                };
                return Ok(is_in_range.then_some(entry));
            }
            let Some(handle) = self.next_handle()? else { return Ok(None) };
            let is_first = self.block.is_none();
            let admission =
                if is_first { Admission::Sampled { bytes_max: LARGE_BLOCK_BYTES } } else { Admission::Never };
            let at = BlockHandle::new(handle.offset(), handle.size());
            self.position = (handle.end_key().clone(), handle.seqno());
            let block = match self.table.block_or_outline(at, admission) {
                Err(error) if self.skips_damage && is_corruption(&error) => {
                    self.block = None;
                    continue;
                }
                block => block?,
            };
            self.block = Some(BlockCursor::new(block, |block| {
                let mut entries = block.iter();
                match &self.range.0 {
                    Bound::Included(start) if is_first => _ = entries.seek(start),
                    Bound::Excluded(start) if is_first => _ = entries.seek_exclusive(start),
                    _ => {}
                }
                entries
            }));
        }
    }

    fn next_handle(&mut self) -> Result<Option<KeyedBlockHandle>> {
        if let Some(handle) = self.index.as_ref().and_then(|index| self.search(index)) {
            return Ok(Some(handle));
        }
        self.index = self.next_index()?;
        Ok(self.index.as_ref().and_then(|index| self.search(index)))
    }

    fn next_index(&mut self) -> Result<Option<IndexBlock>> {
        loop {
            match self.table.index_after(&self.position.0, self.position.1, ReadMode::Blocking) {
                Err(error) if self.skips_damage && is_corruption(&error) => {}
                index => return Ok(index?.map(|index| index.into_owned())),
            }
            let damaged = match self.table.top_index(ReadMode::Blocking) {
                Err(error) if is_corruption(&error) => None,
                top => self.search(&*top?),
            };
            let Some(damaged) = damaged else { return Ok(None) };
            self.position = (damaged.end_key().clone(), damaged.seqno());
        }
    }

    fn search(&self, index: &IndexBlock) -> Option<KeyedBlockHandle> {
        let mut entries = index.iter();
        let is_found = entries.seek(&self.position.0, self.position.1);
        is_found.then(|| entries.next())?.map(|entry| entry.materialize(index.as_slice()))
    }
}

impl Iterator for TableScan<'_> {
    type Item = Result<InternalValue>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_entry().transpose()
    }
}
