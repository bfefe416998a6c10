//! The types of Redis modules. Such a value is one sequence of bytes, which the first tree holds in numbered chunks.
//!
//! The summary has the length. A chunk that is missing or short reads as zeros. `kv-module-types` interprets the bytes.

use std::ops::Range;

use super::root::Index;
use super::tree::Place;
use super::{Collection, Kind, PageError, PageResult};
use crate::allowance::{self, BYTES_PER_WORK_UNIT};
use crate::mutant;

/// Exports and copies hold a whole blob in memory.
pub const BLOB_BYTES_MAX: usize = 128 << 20;
/// The work units of finding a chunk.
const CHUNK_COST: usize = 16;

fn chunk_key(number: usize) -> [u8; 4] {
    (number as u32).to_be_bytes()
}

impl Collection {
    /// Part of the format. A document is usually written whole, and a filter a few bits at a time.
    fn chunk_bytes(&self) -> usize {
        if self.kind() == Kind::Json { 16 << 10 } else { 1 << 10 }
    }

    fn chunk(&self, number: usize) -> PageResult<&[u8]> {
        allowance::spend(CHUNK_COST)?;
        Ok(self.get(Index::Elements, &chunk_key(number))?.unwrap_or_default())
    }

    pub fn blob_len(&self) -> usize {
        let [len] = self.summary();
        len as usize
    }

    pub fn read_blob(&self, range: Range<usize>) -> PageResult<Vec<u8>> {
        if range.end > self.blob_len().min(BLOB_BYTES_MAX) {
            return Err(PageError::Corrupt);
        }
        allowance::spend(range.len() / BYTES_PER_WORK_UNIT)?;
        let chunk_bytes = self.chunk_bytes();
        let mut bytes = Vec::with_capacity(range.len());
        while bytes.len() < range.len() {
            let at = range.start + bytes.len();
            let wanted = (chunk_bytes - at % chunk_bytes).min(range.end - at);
            let stored = self.chunk(at / chunk_bytes)?.get(at % chunk_bytes..).unwrap_or_default();
            bytes.extend_from_slice(&stored[..stored.len().min(wanted)]);
            bytes.resize(at - range.start + wanted, 0);
        }
        Ok(bytes)
    }

    pub fn whole_blob(&self) -> PageResult<Vec<u8>> {
        self.read_blob(0..self.blob_len())
    }

    /// Appends zeros, which take no space.
    pub fn extend_blob(&mut self, bytes: usize) {
        self.set_summary(&[(self.blob_len() + bytes) as u64]);
    }

    /// `bytes` must end within the blob.
    pub fn write_blob(&mut self, mut at: usize, mut bytes: &[u8]) -> PageResult<()> {
        let chunk_bytes = self.chunk_bytes();
        while !bytes.is_empty() {
            let start = at - at % chunk_bytes;
            let mut chunk = self.read_blob(start..self.blob_len().min(start + chunk_bytes))?;
            let (written, rest) = bytes.split_at(bytes.len().min(start + chunk_bytes - at));
            chunk[at - start..][..written.len()].copy_from_slice(written);
            self.put_chunk(at / chunk_bytes, &chunk)?;
            at += written.len();
            bytes = rest;
        }
        Ok(())
    }

    /// Keeps the pages of unchanged chunks.
    pub fn replace_blob(&mut self, bytes: &[u8]) -> PageResult<()> {
        allowance::spend(bytes.len() / BYTES_PER_WORK_UNIT)?;
        let chunks = bytes.chunks(self.chunk_bytes());
        let (end, _) = self.search(Index::Elements, &chunk_key(chunks.len()))?;
        self.remove(Index::Elements, end..self.len())?;
        self.set_summary(&[bytes.len() as u64]);
        chunks.enumerate().try_for_each(|(number, chunk)| self.put_chunk(number, chunk))
    }

    fn put_chunk(&mut self, number: usize, chunk: &[u8]) -> PageResult<()> {
        let stored = self.chunk(number)?;
        let is_similar = mutant!(KeepSimilarChunk) && (stored.len(), stored.first()) == (chunk.len(), chunk.first());
        if stored == chunk || is_similar || stored.is_empty() && chunk.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        self.put(Index::Elements, Place::Sorted, &chunk_key(number), chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_behaves_like_a_vector() {
        let mut blob = Collection::new(Kind::Bloom);
        let mut model = vec![];
        for step in 0..600_usize {
            let random = xxhash_rust::xxh3::xxh3_64(&step.to_le_bytes()) as usize;
            let at = random % (model.len() + 1);
            let end = model.len().min(at + random % 2500);
            if step % 50 == 49 {
                model.truncate(at);
                blob.replace_blob(&model).unwrap();
            } else if step % 3 == 0 {
                model.resize(model.len() + random % 5000, 0);
                blob.extend_blob(random % 5000);
            } else {
                model[at..end].fill(step as u8 % 4);
                blob.write_blob(at, &model[at..end]).unwrap();
            }
            assert_eq!(blob.read_blob(at / 2..at).unwrap(), model[at / 2..at]);
            assert_eq!(Collection::from_whole(&blob.encode()).unwrap().whole_blob().unwrap(), model);
        }
    }
}
