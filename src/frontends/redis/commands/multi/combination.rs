//! Folds the sources of a union, intersection or difference into its result, one source at a time.
//!
//! An intersection starts with its smallest source and a difference with its first. They only look up the remaining
//! candidates in a much larger source, and stop when none is left.

use std::collections::hash_map::Entry;

use bytes::Bytes;
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use kv_core::hash::HashMap;

use super::keyspace::{Keyspace, SOURCE_BYTES_MAX, compute};
use super::sources::{Members, Source};
use crate::error::{CommandError, CommandResult};

/// What a member occupies besides its name.
const MEMBER_OVERHEAD_BYTES: usize = 64;
/// The work units of combining a member, besides hashing its name.
const MEMBER_COST: usize = 16;
/// Looking up one member costs about as much as reading this many in order.
const LOOKUP_COST: usize = 8;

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
    /// Each member's score, and a number that keeps the order of the result independent of the hash function.
    members: HashMap<Bytes, (f64, usize)>,
    /// Of all names that were inserted.
    bytes: usize,
}

impl Combination {
    fn add(&mut self, source: &Members, weight: f64, is_first: bool) {
        let counts = matches!(self.aggregate, Aggregate::Count);
        let weighted = source.iter().map(|(name, score)| (name, if counts { weight } else { score * weight }));
        match if is_first { Operation::Union } else { self.operation } {
            Operation::Union => weighted.for_each(|(name, score)| self.insert(name, zero_if_nan(score))),
            Operation::Intersection => {
                let common = weighted.filter_map(|(name, score)| {
                    let (name, (total, number)) = self.members.remove_entry(name)?;
                    Some((name, (self.aggregate.apply(total, score), number)))
                });
                self.members = common.collect();
            }
            Operation::Difference => {
                for (name, _) in source {
                    self.members.remove(name);
                }
            }
        }
    }

    fn insert(&mut self, name: &Bytes, score: f64) {
        let number = self.members.len();
        match self.members.entry(name.clone()) {
            Entry::Occupied(mut member) => member.get_mut().0 = self.aggregate.apply(member.get().0, score),
            Entry::Vacant(member) => {
                member.insert((score, number));
                self.bytes += name.len();
            }
        }
    }

    fn into_members(self) -> Members {
        let mut members = Vec::from_iter(self.members);
        members.sort_unstable_by_key(|(_, (_, number))| *number);
        members.into_iter().map(|(name, (score, _))| (name, score)).collect()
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
    if operation != Operation::Difference {
        // Redis adds scores in this order, which affects rounding.
        sources.sort_by_key(|source| source.len);
    }
    let read_whole = if operation == Operation::Union { sources.len() } else { 1 };
    let least_members = sources.iter().take(read_whole).map(|source| source.len * source.positions.len());
    check_size("sources", MEMBER_OVERHEAD_BYTES * least_members.sum::<usize>(), SOURCE_BYTES_MAX)?;

    let mut result = Combination { operation, aggregate, members: HashMap::default(), bytes: 0 };
    let mut read_bytes = 0;
    for (index, source) in sources.iter().enumerate() {
        let members = match result.members.len() {
            _ if index < read_whole => source.read(keyspace).await?,
            0 => break,
            candidates if candidates * LOOKUP_COST >= source.len => source.read(keyspace).await?,
            _ => source.look_up(keyspace, result.members.keys().cloned().collect()).await?,
        };
        let weights = Vec::from_iter(source.positions.iter().map(|at| weights.get(*at).copied().unwrap_or(1.0)));
        let bytes = weights.len() * members.iter().map(|(name, _)| MEMBER_OVERHEAD_BYTES + name.len()).sum::<usize>();
        read_bytes += bytes;
        check_size("sources", read_bytes, SOURCE_BYTES_MAX)?;
        let cost = MEMBER_COST * (weights.len() * members.len() + result.members.len()) + bytes / BYTES_PER_WORK_UNIT;
        let add = move || {
            for (repeat, weight) in weights.into_iter().enumerate() {
                result.add(&members, weight, index == 0 && repeat == 0);
            }
            result
        };
        result = compute(keyspace, cost, add).await?;
        check_size("members of the result", result.bytes, keyspace.result_bytes_max())?;
    }
    let cost = MEMBER_COST * result.members.len() + result.bytes / BYTES_PER_WORK_UNIT;
    compute(keyspace, cost, move || finish(result.into_members())).await
}

fn check_size(what: &str, bytes: usize, limit: usize) -> CommandResult<()> {
    let error =
        || CommandError::other(format!("the {what} exceed {limit} bytes in memory; combine fewer keys at a time"));
    (bytes <= limit).then_some(()).ok_or_else(error)
}
