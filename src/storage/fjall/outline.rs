//! The *outline* of a large data block: a copy that has placeholders instead of the large values.
//!
//! A scan needs the next key of every sorted run, but only the values that it returns. With outlines it holds one large
//! value at a time, however many runs there are. The block cache keeps them, so that each page of a scan need not
//! decompress a large block of every run again.

use lsm_tree::table::block::Header;
use lsm_tree::table::block::decoder::ParsedItem;
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock};
use lsm_tree::{InternalValue, Result, ValueType};

use super::table_reader::LARGE_BLOCK_BYTES;

/// `lsm-tree` uses this type only for blob files, and KV has none.
const PLACEHOLDER: ValueType = ValueType::Indirection;
const RESTART_INTERVAL: u8 = 16;

/// The key of a block's outline in the block cache. No block starts there.
pub(super) fn offset(block: BlockHandle) -> BlockOffset {
    BlockOffset(*block.offset() + 1)
}

pub(super) fn of(block: &DataBlock) -> Result<Block> {
    let mut entries = Vec::from_iter(block.iter().map(|entry| entry.materialize(block.as_slice())));
    for entry in entries.iter_mut().filter(|entry| entry.value.len() > LARGE_BLOCK_BYTES / 2) {
        entry.key.value_type = PLACEHOLDER;
        entry.value = entry.value.len().to_ne_bytes().into();
    }
    let data = DataBlock::encode_into_vec(&entries, RESTART_INTERVAL, 0.0)?;
    Ok(Block { header: Header { uncompressed_length: data.len() as u32, ..block.inner.header }, data: data.into() })
}

/// The length of the value, if the entry is a placeholder.
pub(super) fn omitted_bytes(entry: &InternalValue) -> Option<usize> {
    entry.value.first_chunk().filter(|_| entry.key.value_type == PLACEHOLDER).copied().map(usize::from_ne_bytes)
}
