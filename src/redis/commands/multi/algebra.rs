//! Unions, intersections and differences of sets and sorted sets, and storing part of a sorted set.
//!
//! Each source is read whole, and the result is computed on this node. A destination is replaced in one step.

use std::cmp::Ordering;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use kv_core::collection::{AnyContents, Contents, Kind, ORDERED_LEN_MAX};
use kv_resp::Reply;

use super::keyspace::{CONCURRENT_READS, Keyspace, SOURCE_BYTES_MAX, compute};
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};
use crate::semantics::scores;
use crate::semantics::transfer::{Dump, restore_arguments};
use crate::store::unexpected_answer;

/// What a member occupies besides its name.
const MEMBER_OVERHEAD_BYTES: usize = 64;

/// The work units of combining a member, besides hashing its name.
const MEMBER_COST: usize = 16;

/// The members of a set have the score 1.
type Members = Vec<(Bytes, f64)>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What becomes of the result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Reply,
    Store,
    Count,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn apply(self, left: f64, right: f64) -> f64 {
        match self {
            Aggregate::Sum => zero_if_nan(left + right),
            Aggregate::Min if right < left => right,
            Aggregate::Max if right > left => right,
            Aggregate::Min | Aggregate::Max => left,
        }
    }
}

fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

#[derive(Clone)]
struct Source {
    members: Arc<Members>,
    weight: f64,
    /// In work units.
    cost: usize,
}

/// `SUNION`, `SINTER`, `SDIFF` and their `STORE` forms.
pub async fn sets(
    mut arguments: Arguments<'_>,
    keyspace: &dyn Keyspace,
    operation: Operation,
    output: Output,
) -> CommandResult {
    let destination = (output == Output::Store).then(|| arguments.bytes()).transpose()?;
    let sources = read_sources(keyspace, arguments.rest(), Kind::Set).await?;
    let names = |members: Members| Vec::from_iter(members.into_iter().map(|(member, _)| member));
    if let Some(destination) = destination {
        let contents = move |members| encode(Contents::Set(names(members)));
        return store(keyspace, destination, evaluate(keyspace, sources, operation, Aggregate::Sum, contents).await?)
            .await;
    }
    let reply = move |members| {
        let mut members = names(members);
        if members.len() <= ORDERED_LEN_MAX {
            members.sort_by_cached_key(|member| parse_integer(member).ok());
        }
        Reply::Set(members.into_iter().map(Reply::Bulk).collect())
    };
    evaluate(keyspace, sources, operation, Aggregate::Sum, reply).await
}

pub async fn sintercard(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let count = arguments.at_least(1, "numkeys should be greater than 0")?;
    let keys = arguments.take(count);
    let keys = keys.map_err(|_| CommandError::other("Number of keys can't be greater than number of args"))?;
    let limit = Options::parse(&mut arguments, &mut [], Operation::Intersection, Output::Count)?.limit;
    let sources = read_sources(keyspace, keys, Kind::Set).await?;
    let count = move |members: Members| Reply::count(members.len().min(limit));
    evaluate(keyspace, sources, Operation::Intersection, Aggregate::Sum, count).await
}

/// `ZUNION`, `ZINTER`, `ZDIFF`, their `STORE` forms and `ZINTERCARD`.
pub async fn sorted_sets(
    mut arguments: Arguments<'_>,
    keyspace: &dyn Keyspace,
    operation: Operation,
    output: Output,
) -> CommandResult {
    let destination = (output == Output::Store).then(|| arguments.bytes()).transpose()?;
    let Ok(count @ 1..) = usize::try_from(arguments.integer()?) else {
        return Err(CommandError::other(format!(
            "at least 1 input key is needed for '{}' command",
            arguments.command()
        )));
    };
    // Redis checks the types before the options.
    let mut sources = read_sources(keyspace, arguments.take(count)?, Kind::SortedSet).await?;
    let Options { aggregate, with_scores, limit } = Options::parse(&mut arguments, &mut sources, operation, output)?;
    if output == Output::Count {
        let count = move |members: Members| Reply::count(members.len().min(limit));
        return evaluate(keyspace, sources, operation, aggregate, count).await;
    }
    let sorted = |mut members: Members| {
        members.sort_unstable_by(|a, b| a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal).then_with(|| a.0.cmp(&b.0)));
        members
    };
    if let Some(destination) = destination {
        let contents = move |members| encode(Contents::SortedSet(sorted(members)));
        return store(keyspace, destination, evaluate(keyspace, sources, operation, aggregate, contents).await?).await;
    }
    let reply = move |members| {
        let members = sorted(members).into_iter().map(|(member, score)| (Reply::Bulk(member), score));
        match with_scores {
            true => Reply::PairList(members.map(|(member, score)| (member, scores::reply(score))).collect()),
            false => Reply::Array(members.map(|(member, _)| member).collect()),
        }
    };
    evaluate(keyspace, sources, operation, aggregate, reply).await
}

pub async fn zrangestore(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let (destination, source) = (arguments.bytes()?, arguments.bytes()?);
    store_dump(keyspace, destination, keyspace.run(source, "kv.zdump", arguments.rest().to_vec()).await?).await
}

/// `GEOSEARCHSTORE`, and `GEORADIUS` or `GEORADIUSBYMEMBER` with a destination.
pub async fn store_search(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let destination = match arguments.command() {
        "geosearchstore" => arguments.bytes()?,
        _ => radius_destination(&arguments).ok_or(CommandError::Syntax)?,
    };
    let (source, words) = (arguments.bytes()?, [&[arguments.command().into()], arguments.rest()].concat());
    store_dump(keyspace, destination, keyspace.run(source, "kv.geodump", words).await?).await
}

pub fn radius_destination<'a>(arguments: &Arguments<'a>) -> Option<&'a Bytes> {
    let options = arguments.rest().get(if arguments.command() == "georadius" { 5 } else { 4 }..)?;
    let (mut options, mut destination) = (Arguments::new("", options), None);
    while let Some(option) = options.keyword() {
        if matches!(&*option, "STORE" | "STOREDIST") {
            destination = options.optional().or(destination);
        }
    }
    destination
}

async fn store_dump(keyspace: &dyn Keyspace, destination: &Bytes, dump: Reply) -> CommandResult {
    let Reply::Array(dump) = dump else { return Err(unexpected_answer().into()) };
    let Ok([count, Reply::Bulk(contents)]) = <[Reply; 2]>::try_from(dump) else {
        return Err(unexpected_answer().into());
    };
    keyspace.run(destination, "kv.restore", restore_arguments(contents, None, true)).await.map(|_| count)
}

struct Options {
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

impl Options {
    /// Also sets the weights of the sources.
    fn parse(
        arguments: &mut Arguments,
        sources: &mut [Source],
        operation: Operation,
        output: Output,
    ) -> CommandResult<Options> {
        let mut options = Options { aggregate: Aggregate::Sum, with_scores: false, limit: usize::MAX };
        let is_weighted = operation != Operation::Difference && output != Output::Count;
        while let Some(option) = arguments.keyword() {
            match &*option {
                "WEIGHTS" if is_weighted => {
                    for (text, source) in arguments.take(sources.len())?.iter().zip(&mut *sources) {
                        source.weight =
                            scores::parse(text).map_err(|_| CommandError::other("weight value is not a float"))?;
                    }
                }
                "AGGREGATE" if is_weighted => {
                    options.aggregate = match arguments.keyword().as_deref() {
                        Some("SUM") => Aggregate::Sum,
                        Some("MIN") => Aggregate::Min,
                        Some("MAX") => Aggregate::Max,
                        _ => return Err(CommandError::Syntax),
                    }
                }
                "WITHSCORES" if output == Output::Reply => options.with_scores = true,
                "LIMIT" if output == Output::Count && !arguments.rest().is_empty() => {
                    let limit = arguments.at_least(0, "LIMIT can't be negative")?;
                    options.limit = if limit == 0 { usize::MAX } else { limit };
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }
}

/// Reads each distinct key once. Sets are valid sources for every `kind`.
async fn read_sources(keyspace: &dyn Keyspace, keys: &[Bytes], kind: Kind) -> CommandResult<Vec<Source>> {
    let mut occurrences = BTreeMap::<&Bytes, usize>::new();
    keys.iter().for_each(|key| *occurrences.entry(key).or_default() += 1);
    let mut dumps =
        stream::iter(occurrences.keys()).map(|key| keyspace.run(key, "kv.dump", vec![])).buffered(CONCURRENT_READS);
    let (mut read, mut bytes) = (BTreeMap::new(), 0);
    for (key, count) in &occurrences {
        let reply = dumps.next().await.unwrap_or(Ok(Reply::Null))?;
        let members = match Dump::from_reply(&reply) {
            None if reply == Reply::Null => vec![],
            None => return Err(unexpected_answer().into()),
            Some(Dump { contents, .. }) => compute(keyspace, contents.len(), move || decode(&contents, kind)).await??,
        };
        bytes += count * (reply.weight() + MEMBER_OVERHEAD_BYTES * members.len());
        if bytes > SOURCE_BYTES_MAX {
            let message =
                format!("the sources exceed {SOURCE_BYTES_MAX} bytes in memory; combine fewer keys at a time");
            return Err(CommandError::other(message));
        }
        let cost = MEMBER_COST * members.len() + reply.weight() / BYTES_PER_WORK_UNIT;
        read.insert(*key, Source { members: Arc::new(members), weight: 1.0, cost });
    }
    Ok(keys.iter().map(|key| read[key].clone()).collect())
}

fn decode(contents: &[u8], kind: Kind) -> CommandResult<Members> {
    match AnyContents::decode(contents).map_err(|_| unexpected_answer())? {
        AnyContents::Plain(Contents::Set(members)) => Ok(members.into_iter().map(|member| (member, 1.0)).collect()),
        AnyContents::Plain(Contents::SortedSet(members)) if kind == Kind::SortedSet => Ok(members),
        _ => Err(CommandError::WrongType),
    }
}

/// Combines the sources, and passes the result to `finish` on the same thread.
async fn evaluate<T: Send + 'static>(
    keyspace: &dyn Keyspace,
    sources: Vec<Source>,
    operation: Operation,
    aggregate: Aggregate,
    finish: impl FnOnce(Members) -> T + Send + 'static,
) -> CommandResult<T> {
    let cost = sources.iter().map(|source| source.cost).sum();
    compute(keyspace, cost, move || finish(combine(sources, operation, aggregate))).await
}

fn combine(mut sources: Vec<Source>, operation: Operation, aggregate: Aggregate) -> Members {
    if operation != Operation::Difference {
        // Redis adds scores in this order, which affects rounding.
        sources.sort_by_key(|source| source.members.len());
    }
    // Each candidate with its score and the number of sources that have it.
    let (mut candidates, mut positions) = (Vec::<(&Bytes, f64, usize)>::new(), HashMap::<&Bytes, usize>::new());
    let members = sources.iter().enumerate().flat_map(|(index, source)| {
        source.members.iter().map(move |(member, score)| (index, member, score * source.weight))
    });
    for (source, member, score) in members {
        let may_add = source == 0 || operation == Operation::Union;
        let score = if may_add { zero_if_nan(score) } else { score };
        match positions.entry(member) {
            Entry::Occupied(position) => {
                let (_, total, count) = &mut candidates[*position.get()];
                (*total, *count) = (aggregate.apply(*total, score), *count + 1);
            }
            Entry::Vacant(position) if may_add => {
                position.insert(candidates.len());
                candidates.push((member, score, 1));
            }
            Entry::Vacant(_) => {}
        }
    }
    candidates.retain(|(.., count)| match operation {
        Operation::Union => true,
        Operation::Intersection => *count == sources.len(),
        Operation::Difference => *count == 1,
    });
    candidates.into_iter().map(|(member, score, _)| (member.clone(), score)).collect()
}

/// The number of elements, and their encoding.
pub(super) fn encode(contents: Contents) -> (usize, Bytes) {
    (contents.len(), contents.encode())
}

pub(super) async fn store(
    keyspace: &dyn Keyspace,
    destination: &Bytes,
    (len, contents): (usize, Bytes),
) -> CommandResult {
    keyspace.run(destination, "kv.restore", restore_arguments(contents, None, true)).await?;
    Ok(Reply::count(len))
}
