//! Folds the sources of a union, intersection or difference into its result, one source at a time.
//!
//! An intersection starts with its smallest source and a difference with its first. They only look up the remaining
//! candidates in a much larger source, and stop when none is left.

use kv_core::allowance::BYTES_PER_WORK_UNIT;

use super::keyspace::{Keyspace, SOURCE_BYTES_MAX, compute};
use super::members::Members;
use super::sources::Source;
use crate::error::{CommandError, CommandResult};

/// What a member occupies besides its name.
const MEMBER_OVERHEAD_BYTES: usize = 64;
/// The work units of combining a member, besides copying its name.
const MEMBER_COST: usize = 2;
/// The work units of sorting a member and putting it into the result.
const RESULT_MEMBER_COST: usize = 16;
/// Looking up one member costs about as much as reading this many in order, on another node and on this one.
const REMOTE_LOOKUP_COST: usize = 8;
const LOCAL_LOOKUP_COST: usize = 24;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy)]
pub enum Aggregate {
    Sum,
    Min,
    Max,
    /// Adds the weights, and ignores the scores.
    Count,
}

impl Aggregate {
    fn apply(self, left: f64, right: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => zero_if_nan(left + right),
            Aggregate::Min if right < left => right,
            Aggregate::Max if right > left => right,
            Aggregate::Min | Aggregate::Max => left,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The result so far. Adding a source takes time in proportion to that source.
struct Combination {
    operation: Operation,
    aggregate: Aggregate,
    members: Members,
    /// The members of a difference that are only marked as removed.
    marked: usize,
    /// Of all sources that were added.
    read_bytes: usize,
}

impl Combination {
    fn new(operation: Operation, aggregate: Aggregate) -> Combination {
        Combination { operation, aggregate, members: Members::default(), marked: 0, read_bytes: 0 }
    }

    fn add(&mut self, source: &Members, weight: f64, is_first: bool) {
        let aggregate = self.aggregate;
        let weigh = |score: f64| if matches!(aggregate, Aggregate::Count) { weight } else { score * weight };
        match if is_first { Operation::Union } else { self.operation } {
            Operation::Union => self.members.append(source, |score| zero_if_nan(weigh(score))),
            Operation::Intersection => {
                self.members.intersect(source, |total, score| aggregate.apply(total, weigh(score)))
            }
            Operation::Difference => {
                self.marked += self.members.mark_removed(source);
                if 2 * self.marked >= self.members.len() {
                    self.members.remove_marked();
                    self.marked = 0;
                }
            }
        }
    }

    /// Adds the sources. The members of the first one may have been read already.
    async fn add_all(
        mut self,
        keyspace: &dyn Keyspace,
        sources: &[Source<'_>],
        weights: &[f64],
        mut first: Option<Members>,
    ) -> CommandResult<Combination> {
        let lookup_cost = if keyspace.has_all_keys() { LOCAL_LOOKUP_COST } else { REMOTE_LOOKUP_COST };
        for (index, source) in sources.iter().enumerate() {
            let members = match self.members.len() {
                _ if let Some(members) = first.take() => members,
                _ if index == 0 || self.operation == Operation::Union => source.read(keyspace).await?,
                0 => break,
                candidates if candidates * lookup_cost >= source.len => source.read(keyspace).await?,
                _ => source.look_up(keyspace, &self.members).await?,
            };
            let weights = Vec::from_iter(source.positions.iter().map(|at| weights.get(*at).copied().unwrap_or(1.0)));
            let bytes = weights.len() * (MEMBER_OVERHEAD_BYTES * members.len() + members.allocated_bytes());
            self.read_bytes += bytes;
            check_size("sources", self.read_bytes, SOURCE_BYTES_MAX)?;
            let cost = MEMBER_COST * weights.len() * members.len() + bytes / BYTES_PER_WORK_UNIT;
            let add = move || {
                for (repeat, weight) in weights.into_iter().enumerate() {
                    self.add(&members, weight, index == 0 && repeat == 0);
                }
                self
            };
            self = compute(keyspace, cost, add).await?;
        }
        Ok(self)
    }

    fn into_members(mut self) -> Members {
        match self.operation {
            Operation::Union => self.members.sort_and_fold(|total, score| self.aggregate.apply(total, score)),
            Operation::Intersection => {}
            Operation::Difference => self.members.remove_marked(),
        }
        self.members
    }
}

/// Combines the sources, and passes the result to `finish` off the event loop. A missing weight is 1.
pub async fn evaluate<T: Send + 'static>(
    keyspace: &dyn Keyspace,
    mut sources: Vec<Source<'_>>,
    operation: Operation,
    (weights, aggregate): (&[f64], Aggregate),
    finish: impl FnOnce(Members) -> T + Send + 'static,
) -> CommandResult<T> {
    order_sources(&mut sources, operation)?;
    let result = Combination::new(operation, aggregate).add_all(keyspace, &sources, weights, None).await?;
    let cost = RESULT_MEMBER_COST * result.members.len() + result.members.allocated_bytes() / BYTES_PER_WORK_UNIT;
    let bytes_max = keyspace.result_bytes_max();
    let complete = move || {
        let members = result.into_members();
        check_size("members of the result", members.names().map(<[u8]>::len).sum(), bytes_max)?;
        Ok(finish(members))
    };
    compute(keyspace, cost, complete).await?
}

/// The size of the intersection, up to `limit`. Where the smallest source can be read in parts, this stops early.
pub async fn count_common(keyspace: &dyn Keyspace, mut sources: Vec<Source<'_>>, limit: usize) -> CommandResult<usize> {
    order_sources(&mut sources, Operation::Intersection)?;
    let smallest = &sources[0];
    let mut part_len = limit.saturating_mul(4);
    let mut start = 0;
    let mut count = 0;
    while start < smallest.len && count < limit {
        let end = if keyspace.has_all_keys() { smallest.len.min(part_len.saturating_add(start)) } else { smallest.len };
        let part = keyspace.has_all_keys().then(|| smallest.read_part(keyspace, start..end)).transpose()?;
        let common = Combination::new(Operation::Intersection, Aggregate::Sum);
        count += common.add_all(keyspace, &sources, &[], part).await?.members.len();
        start = end;
        part_len = part_len.saturating_mul(8);
    }
    Ok(count.min(limit))
}

/// Also rejects sources that are certainly too large.
fn order_sources(sources: &mut [Source], operation: Operation) -> CommandResult<()> {
    if operation != Operation::Difference {
        // Redis adds scores in this order, which affects rounding.
        sources.sort_by_key(|source| source.len);
    }
    let read_whole = if operation == Operation::Union { sources.len() } else { 1 };
    let least_members = sources.iter().take(read_whole).map(|source| source.len * source.positions.len());
    check_size("sources", MEMBER_OVERHEAD_BYTES * least_members.sum::<usize>(), SOURCE_BYTES_MAX)
}

fn check_size(what: &str, bytes: usize, limit: usize) -> CommandResult<()> {
    let error =
        || CommandError::other(format!("the {what} exceed {limit} bytes in memory; combine fewer keys at a time"));
    (bytes <= limit).then_some(()).ok_or_else(error)
}
