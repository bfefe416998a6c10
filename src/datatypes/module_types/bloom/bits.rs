//! Reads and sets the bits of a blob.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kv_core::allowance;
use kv_core::collection::{Collection, PageResult};

/// The size of the blob's own chunks. Any other would only be slower.
const CHUNK_BYTES: usize = 1 << 10;
/// The work units of finding a changed chunk.
const LOOKUP_COST: usize = 4;

/// The chunks in which a command has set bits, by their offsets. Writing a chunk costs far more than setting a bit, so
/// each is written once.
#[derive(Default)]
pub(super) struct ChangedChunks(BTreeMap<usize, Vec<u8>>);

impl ChangedChunks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&self, blob: &Collection, at: usize) -> PageResult<u8> {
        allowance::spend(LOOKUP_COST)?;
        match self.0.get(&(at - at % CHUNK_BYTES)) {
            Some(chunk) => Ok(chunk[at % CHUNK_BYTES]),
            None => Ok(blob.read_blob(at..at + 1)?[0]),
        }
    }

    pub fn set_bits(&mut self, blob: &Collection, at: usize, mask: u8) -> PageResult<()> {
        allowance::spend(LOOKUP_COST)?;
        let start = at - at % CHUNK_BYTES;
        let chunk = match self.0.entry(start) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(blob.read_blob(start..blob.blob_len().min(start + CHUNK_BYTES))?),
        };
        chunk[at - start] |= mask;
        Ok(())
    }

    /// Nothing else may change the blob between [`ChangedChunks::set_bits`] and this call.
    pub fn write(self, blob: &mut Collection) -> PageResult<()> {
        self.0.into_iter().try_for_each(|(start, chunk)| blob.write_blob(start, &chunk))
    }
}
