//! Answers a `KNN` clause. An exact search compares the vectors one block at a time.

use std::collections::BinaryHeap;
use std::sync::Arc;

use kv_core::collection::PageError;

use super::Search;
use super::approximate::{Filter, results_wanted};
use super::planner::Candidates;
use super::reader::{ENTRIES_PER_LOOKUP, Scan};
use crate::Result;
use crate::entries::{self, encode_number, field_key, first_u64, last_u64};
use crate::matches::Row;
use crate::query::VectorClause;
use crate::vector_cache::{Block, FieldId};

const VECTOR_BYTES_PER_WORK_UNIT: usize = 256;
/// A search is exact if the index has at most this many times the partition size in documents.
const SMALL_INDEX_PARTITIONS: usize = 10;
/// The same for the documents that pass its filter.
const SELECTIVE_FILTER_PARTITIONS: usize = 2;
/// An approximate search reads about this many vectors for each of its results.
const READS_PER_RESULT: usize = 8;

impl<'a> Search<'a> {
    /// The IDs of the nearest matches, in the order of the IDs.
    pub(super) fn nearest(&mut self, count: usize) -> Result<Vec<u64>> {
        let clause = self.query.vectors.last().expect("a KNN clause has a vector");
        // So many rows exceed the limit anyway.
        let count = count.min(self.scope.bytes_max / size_of::<Row>() + 1);
        let reads = results_wanted(clause, count).saturating_mul(READS_PER_RESULT);
        let small = reads.max(SMALL_INDEX_PARTITIONS * clause.kind.partition_size);
        if !clause.kind.is_partitioned || self.reader.statistics()?.documents as usize <= small {
            let matches = self.all_matches()?;
            return self.exact(clause, count, matches.as_deref());
        }

        let few = reads.max(SELECTIVE_FILTER_PARTITIONS * clause.kind.partition_size);
        let candidates = self.candidates(few)?;
        let matches = if candidates.ids.is_some() {
            self.check_candidates(candidates)?
        } else {
            // Checking the documents near the query is cheaper than listing the matches of a broad filter.
            let filter = if candidates.is_exact { Filter::None } else { Filter::Records };
            if let Some(ids) = self.approximate(clause, count, filter)? {
                return Ok(ids);
            }
            self.all_matches()?
        };
        if let Some(matches) = &matches
            && matches.len() > few
            && let Some(ids) = self.approximate(clause, count, Filter::Ids(matches.iter().copied().collect()))?
        {
            return Ok(ids);
        }
        self.exact(clause, count, matches.as_deref())
    }

    /// `None` for all documents.
    fn all_matches(&mut self) -> Result<Option<Vec<u64>>> {
        let candidates = self.candidates(usize::MAX)?;
        self.check_candidates(candidates)
    }

    fn check_candidates(&mut self, Candidates { ids, is_exact, .. }: Candidates) -> Result<Option<Vec<u64>>> {
        if is_exact { Ok(ids) } else { self.filter(ids.as_deref()).map(Some) }
    }

    /// The IDs of the nearest of the `candidates`, or of all documents, in the order of the IDs.
    fn exact(&mut self, clause: &VectorClause, count: usize, candidates: Option<&[u64]>) -> Result<Vec<u64>> {
        let outdated = self.outdated.clone();
        let mut heap = BinaryHeap::new();
        self.compare(clause, candidates, &mut |id, distance| {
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
        clause: &VectorClause,
        candidates: Option<&[u64]>,
        visit: &mut dyn FnMut(u64, f64),
    ) -> Result<()> {
        let cached = FieldId { index: self.scope.index, position: clause.field };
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
            self.scope.vectors.retain_blocks(cached, |number| numbers.binary_search(&number).is_ok());
            return Ok(());
        };
        self.reader.source.spend(cost * candidates.len())?;
        let block_ids = clause.kind.block_ids();
        for ids in candidates.chunk_by(|one, next| one / block_ids == next / block_ids) {
            let number = ids[0] / block_ids;
            let digest = self.reader.get(&field_key(entries::BLOCK, clause.field, &number.to_be_bytes()))?;
            let Some(digest) = digest.as_deref().map(first_u64) else { continue };
            let is_sparse = 2 * ENTRIES_PER_LOOKUP * ids.len() < block_ids as usize;
            if is_sparse && self.scope.vectors.block(cached, number, digest).is_none() {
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
        let cached = FieldId { index: self.scope.index, position: field };
        if let Some(block) = self.scope.vectors.block(cached, number, digest) {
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
        self.scope.vectors.insert_block(cached, number, block.clone());
        Ok(block)
    }
}
