//! Compares a vector with those of many documents, one block at a time.

use std::collections::BinaryHeap;
use std::sync::Arc;

use kv_core::collection::PageError;

use super::Search;
use super::reader::{ENTRIES_PER_LOOKUP, Scan};
use crate::Result;
use crate::entries::{self, encode_number, field_key, first_u64, last_u64};
use crate::matches::Row;
use crate::vector_cache::Block;

const VECTOR_BYTES_PER_WORK_UNIT: usize = 256;

impl Search<'_> {
    /// The IDs of the nearest of the `candidates`, or of all documents, in the order of the IDs.
    pub(super) fn nearest(&mut self, count: usize, candidates: Option<&[u64]>) -> Result<Vec<u64>> {
        // So many rows exceed the limit anyway.
        let count = count.min(self.scope.bytes_max / size_of::<Row>() + 1);
        let outdated = self.outdated.clone();
        let mut heap = BinaryHeap::new();
        self.compare(self.query.vectors.len() - 1, candidates, &mut |id, distance| {
            let entry = (u64::from_be_bytes(encode_number(distance)), id);
            if (heap.len() < count || heap.peek() > Some(&entry)) && !outdated.contains(&id) {
                heap.push(entry);
                if heap.len() > count {
                    heap.pop();
                }
            }
        })?;
        let mut ids = Vec::from_iter(heap.into_iter().map(|(_, id)| id));
        ids.sort_unstable();
        Ok(ids)
    }

    /// Calls `visit` with the distance of each of the `candidates`, or of each document.
    pub(super) fn compare(
        &mut self,
        clause: usize,
        candidates: Option<&[u64]>,
        visit: &mut dyn FnMut(u64, f64),
    ) -> Result<()> {
        let clause = &self.query.vectors[clause];
        let cached = (self.scope.index, clause.field);
        let cost = 1 + clause.packed.len() / VECTOR_BYTES_PER_WORK_UNIT;
        let Some(candidates) = candidates else {
            let documents = self.reader.statistics()?.documents as usize;
            self.reader.source.spend(cost * documents)?;
            let mut scan = Scan::new(field_key(entries::BLOCK, clause.field, b""));
            let mut numbers = vec![];
            while let Some((key, digest)) = scan.next(&mut self.reader)? {
                let block = self.block(clause.field, *numbers.push_mut(last_u64(&key)), first_u64(&digest))?;
                for (id, range) in &block.documents {
                    visit(*id, clause.kind.distance(&clause.packed, &block.vectors[range.clone()]));
                }
            }
            self.scope.vectors.retain(cached, |number| numbers.binary_search(&number).is_ok());
            return Ok(());
        };
        self.reader.source.spend(cost * candidates.len())?;
        let block_ids = clause.kind.block_ids();
        for ids in candidates.chunk_by(|one, next| one / block_ids == next / block_ids) {
            let number = ids[0] / block_ids;
            let digest = self.reader.get(&field_key(entries::BLOCK, clause.field, &number.to_be_bytes()))?;
            let Some(digest) = digest.as_deref().map(first_u64) else { continue };
            let is_sparse = 2 * ENTRIES_PER_LOOKUP * ids.len() < block_ids as usize;
            if is_sparse && self.scope.vectors.get(cached, number, digest).is_none() {
                for id in ids {
                    if let Some(distance) = self.distance(clause, *id, None)? {
                        visit(*id, distance);
                    }
                }
                continue;
            }
            let block = self.block(clause.field, number, digest)?;
            for (id, range) in block.documents.iter().filter(|(id, _)| ids.binary_search(id).is_ok()) {
                visit(*id, clause.kind.distance(&clause.packed, &block.vectors[range.clone()]));
            }
        }
        Ok(())
    }

    fn block(&mut self, field: usize, number: u64, digest: u64) -> Result<Arc<Block>> {
        if let Some(block) = self.scope.vectors.get((self.scope.index, field), number, digest) {
            self.reader.source.spend(block.vectors.len() / VECTOR_BYTES_PER_WORK_UNIT)?;
            return Ok(block);
        }
        let mut scan = Scan::new(field_key(entries::VECTOR, field, &number.to_be_bytes()));
        let mut block = Block::default();
        let mut parts = vec![];
        let mut bytes = 0;
        while let Some((key, vectors)) = scan.next(&mut self.reader)? {
            block.digest ^= entries::vector_hash(last_u64(&key), &vectors);
            block.documents.push((last_u64(&key), bytes..bytes + vectors.len()));
            bytes += parts.push_mut(vectors).len();
            self.check_size(bytes)?;
        }
        if block.digest != digest {
            return Err(PageError::Corrupt.into());
        }
        block.documents.shrink_to_fit();
        let block = Arc::new(Block { vectors: parts.concat(), ..block });
        self.scope.vectors.insert((self.scope.index, field), number, block.clone());
        Ok(block)
    }
}
