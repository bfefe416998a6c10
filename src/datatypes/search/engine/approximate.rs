//! Finds the nearest vectors through the [partitions](crate::partitions).
//!
//! The search works in rounds. A round scans the codes of further partitions, in the order of their centroids. It then
//! reads the whole vector of each member that its code does not rule out. The search ends once it has scanned several
//! times as many codes as it took to find its results. It therefore reads little of clustered data, and all codes of
//! data without any structure. It never ends with too few results.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use foldhash::HashSet;
use kv_core::collection::PageError;

use super::Search;
use super::reader::Scan;
use crate::Result;
use crate::document::Record;
use crate::entries::{self, document_key, encode_number, field_key, last_u64};
use crate::partitions::code::{self, Probe};
use crate::partitions::directory::{Directory, Partition, rank, read_codes};
use crate::partitions::{Head, kernels, location_prefix};
use crate::query::VectorClause;
use crate::vector::Metric;
use crate::vector_cache::FieldId;

/// The search keeps at least this many results, because fewer would say little about when to end.
const RESULTS_MIN: usize = 10;
/// A search scans at least this many times the partition size, and this fraction of the documents.
const SCANNED_PARTITIONS_MIN: usize = 16;
const SCANNED_DIVISOR_MAX: usize = 32;
/// A round ends once this many times the partition size have passed, because its results rule out most later ones.
const ROUND_PARTITIONS_MAX: usize = 3;
/// The ratio between all scanned codes and those up to the last partition with a result.
const PATIENCE: usize = 8;
/// A member is ruled out if its estimate exceeds the worst result by this many standard deviations of the error.
const DEVIATIONS: f32 = 2.0;
/// For each result. Only very many equal vectors, or random ones, get near it.
const READS_MAX: usize = 1000;
/// A filter that rejects more than this many documents, and that many for each that it accepts, counts as selective.
const REJECTIONS_MIN: usize = 256;
const REJECTIONS_PER_MATCH: usize = 8;

pub(super) enum Filter {
    None,
    /// The search checks the record of each member before it reads the vector.
    Records,
    Ids(HashSet<u64>),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// From [`encode_number`].
    distance: u64,
    id: u64,
    /// The number of codes up to the end of its partition.
    depth: usize,
}

impl Candidate {
    fn new(distance: f64, id: u64, depth: usize) -> Candidate {
        Candidate { distance: u64::from_be_bytes(encode_number(distance)), id, depth }
    }
}

struct Progress<'a> {
    clause: &'a VectorClause<'a>,
    filter: Filter,
    wanted: usize,
    /// With exact distances. The worst is on top.
    results: BinaryHeap<Candidate>,
    /// The documents that were compared before the partitions were scanned.
    compared: HashSet<u64>,
    scanned: usize,
    reads: usize,
    rejections: usize,
}

impl Progress<'_> {
    fn add(&mut self, result: Candidate) {
        self.results.push(result);
        if self.results.len() > self.wanted {
            self.results.pop();
        }
    }

    /// What a member must beat.
    fn threshold(&self) -> f64 {
        match self.results.peek() {
            Some(worst) if self.results.len() == self.wanted => entries::decode_number(&worst.distance.to_be_bytes()),
            _ => f64::INFINITY,
        }
    }

    fn may_match(&self, id: u64) -> bool {
        if let Filter::Ids(ids) = &self.filter { ids.contains(&id) } else { true }
    }

    fn is_filter_selective(&self) -> bool {
        self.rejections > REJECTIONS_MIN + REJECTIONS_PER_MATCH * self.reads
    }

    /// The number of codes to scan before the search may end.
    fn goal(&self, scanned_min: usize) -> usize {
        if self.results.len() < self.wanted {
            return scanned_min.max(2 * self.scanned);
        }
        let depth = self.results.iter().map(|result| result.depth).max().unwrap_or(0);
        scanned_min.max(PATIENCE * depth)
    }
}

/// How many results a search for `count` neighbours keeps.
pub(super) fn results_wanted(clause: &VectorClause, count: usize) -> usize {
    count.max(clause.ef_runtime.unwrap_or(clause.kind.ef_runtime) / 2).max(RESULTS_MIN)
}

impl<'a> Search<'a> {
    /// The IDs of about the nearest documents, in the order of the IDs. `None` if the query's vector has no code, or if
    /// [`Filter::Records`] rejects most documents.
    pub(super) fn approximate(
        &mut self,
        clause: &'a VectorClause<'a>,
        count: usize,
        filter: Filter,
    ) -> Result<Option<Vec<u64>>> {
        let Some(floats) = clause.kind.to_floats(&clause.packed) else { return Ok(None) };
        let documents = self.reader.statistics()?.documents as usize;
        let scanned_min = (SCANNED_PARTITIONS_MIN * clause.kind.partition_size).max(documents / SCANNED_DIVISOR_MAX);
        // This moves the search off the leader before it has done any work, unless the partitions are tiny.
        self.reader.source.spend(4 * scanned_min)?;
        let query = code::rotate(floats);
        let field = FieldId { index: self.scope.index, position: clause.field };
        let directory = Directory::read(self.reader.source, self.scope.vectors, field)?;
        let distance = match clause.kind.metric {
            Metric::InnerProduct => |query: &[f32], centroid: &[f32]| -kernels::dot(query, centroid),
            Metric::L2 | Metric::Cosine => kernels::squared_distance,
        };
        let mut partitions = rank(directory.partitions.iter(), &query, distance)?.into_iter();
        let mut progress = Progress {
            clause,
            filter,
            wanted: results_wanted(clause, count),
            results: BinaryHeap::new(),
            compared: HashSet::default(),
            scanned: 0,
            reads: 0,
            rejections: 0,
        };
        self.compare_uncoded(&mut progress)?;
        self.compare_equal(&mut progress)?;
        while partitions.len() > 0 && progress.scanned < progress.goal(scanned_min) {
            let goal = progress.goal(scanned_min);
            let mut candidates = vec![];
            while progress.scanned < goal
                && candidates.len() < ROUND_PARTITIONS_MAX * clause.kind.partition_size
                && let Some(partition) = partitions.next()
            {
                self.scan_partition(&mut progress, partition, &query, &mut candidates)?;
            }
            self.rerank(&mut progress, candidates)?;
            if progress.is_filter_selective() {
                return Ok(None);
            }
        }
        let mut ids = Vec::from_iter(progress.results.into_sorted_vec().into_iter().take(count).map(|best| best.id));
        ids.sort_unstable();
        Ok(Some(ids))
    }

    fn compare_uncoded(&mut self, progress: &mut Progress) -> Result<()> {
        let mut scan = Scan::new(field_key(entries::UNCODED, progress.clause.field, b""));
        let mut ids = vec![];
        while let Some((key, _)) = scan.next(&mut self.reader)? {
            let id = last_u64(&key);
            if progress.may_match(id) && !self.outdated.contains(&id) {
                ids.push(id);
                self.check_size(size_of_val(&ids[..]))?;
            }
        }
        if matches!(progress.filter, Filter::Records) {
            ids = self.filter(Some(&ids))?;
        }
        self.compare(progress.clause, Some(&ids), &mut |id, distance| progress.add(Candidate::new(distance, id, 0)))
    }

    /// Compares the documents that have exactly the query's vector.
    fn compare_equal(&mut self, progress: &mut Progress) -> Result<()> {
        let mut scan = Scan::new(location_prefix(progress.clause.field, &progress.clause.packed));
        while progress.reads < progress.wanted
            && !progress.is_filter_selective()
            && let Some((key, _)) = scan.next(&mut self.reader)?
        {
            let id = last_u64(&key);
            if progress.may_match(id) {
                self.compare_member(progress, id, 0)?;
                progress.compared.insert(id);
            }
        }
        Ok(())
    }

    fn scan_partition(
        &mut self,
        progress: &mut Progress,
        partition: &Partition,
        query: &[f32],
        candidates: &mut Vec<Reverse<Candidate>>,
    ) -> Result<()> {
        let field = FieldId { index: self.scope.index, position: progress.clause.field };
        let head = Head::read(self.reader.source, field.position, partition.id)?.ok_or(PageError::Missing)?;
        let codes = read_codes(self.reader.source, self.scope.vectors, field, partition, &head)?;
        let probe = match progress.clause.kind.metric {
            Metric::L2 => Probe::euclidean(query, &partition.centroid),
            Metric::InnerProduct | Metric::Cosine => Probe::inner_product(query, &partition.centroid),
        };
        self.reader.source.spend(probe.cost(&codes))?;
        progress.scanned += codes.members.len();
        let threshold = progress.threshold() as f32;
        probe.scan(&codes, DEVIATIONS, |member, bound| {
            if bound <= threshold && progress.may_match(member.id) {
                candidates.push(Reverse(Candidate::new(bound.into(), member.id, progress.scanned)));
            }
        });
        Ok(())
    }

    /// The distance of each candidate is its lower bound.
    fn rerank(&mut self, progress: &mut Progress, candidates: Vec<Reverse<Candidate>>) -> Result<()> {
        self.reader.source.spend(candidates.len() / 4)?;
        let mut candidates = BinaryHeap::from(candidates);
        while let Some(Reverse(candidate)) = candidates.pop() {
            let is_ruled_out = candidate.distance >= Candidate::new(progress.threshold(), 0, 0).distance;
            if is_ruled_out || progress.reads / READS_MAX >= progress.wanted || progress.is_filter_selective() {
                break;
            }
            if !progress.compared.contains(&candidate.id) {
                self.compare_member(progress, candidate.id, candidate.depth)?;
            }
        }
        Ok(())
    }

    fn compare_member(&mut self, progress: &mut Progress, id: u64, depth: usize) -> Result<()> {
        if self.outdated.contains(&id) {
            return Ok(());
        }
        if matches!(progress.filter, Filter::Records) {
            let record = self.reader.get(&document_key(id))?.ok_or(PageError::Missing)?;
            if self.score(id, Record(&record), None)?.is_none() {
                progress.rejections += 1;
                return Ok(());
            }
        }
        progress.reads += 1;
        let distance = self.distance(progress.clause, id, None)?.ok_or(PageError::Missing)?;
        progress.add(Candidate::new(distance, id, depth));
        Ok(())
    }
}
