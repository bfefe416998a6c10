//! Unions, intersections and differences of sets and sorted sets, and storing part of a sorted set.
//!
//! The result is computed on this node. A destination is replaced in one step.

use std::cmp::Ordering;

use bytes::Bytes;
use kv_core::collection::{Contents, Kind, ORDERED_LEN_MAX};
use kv_resp::Reply;

pub use super::combination::Operation;
use super::combination::{Aggregate, count_common, evaluate};
use super::keyspace::Keyspace;
use super::members::Members;
use super::sources::Source;
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};
use crate::semantics::scores;
use crate::semantics::transfer::restore_arguments;
use crate::store::unexpected_answer;

const UNWEIGHTED: (&[f64], Aggregate) = (&[], Aggregate::Sum);

/// What becomes of the result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Reply,
    Store,
    Count,
}

/// `SUNION`, `SINTER`, `SDIFF` and their `STORE` forms.
pub async fn sets(
    mut arguments: Arguments<'_>,
    keyspace: &dyn Keyspace,
    operation: Operation,
    output: Output,
) -> CommandResult {
    let destination = (output == Output::Store).then(|| arguments.bytes()).transpose()?;
    let sources = Source::all(keyspace, arguments.rest(), Kind::Set).await?;
    let names = |members: Members| Vec::from_iter(members.into_scored().map(|(member, _)| member));
    if let Some(destination) = destination {
        let contents = move |members| encode(Contents::Set(names(members)));
        return store(keyspace, destination, evaluate(keyspace, sources, operation, UNWEIGHTED, contents).await?).await;
    }
    let reply = move |members| {
        let mut members = names(members);
        if members.len() <= ORDERED_LEN_MAX {
            members.sort_by_cached_key(|member| parse_integer(member).ok());
        }
        Reply::Set(members.into_iter().map(Reply::Bulk).collect())
    };
    evaluate(keyspace, sources, operation, UNWEIGHTED, reply).await
}

pub async fn sintercard(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let count = arguments.at_least(1, "numkeys should be greater than 0")?;
    let keys = arguments.take(count);
    let keys = keys.map_err(|_| CommandError::other("Number of keys can't be greater than number of args"))?;
    let limit = Options::parse(&mut arguments, count, Operation::Intersection, Output::Count)?.limit;
    let sources = Source::all(keyspace, keys, Kind::Set).await?;
    count_common(keyspace, sources, limit).await.map(Reply::count)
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
    let sources = Source::all(keyspace, arguments.take(count)?, Kind::SortedSet).await?;
    let Options { weights, aggregate, with_scores, limit } = Options::parse(&mut arguments, count, operation, output)?;
    let scoring = (&weights[..], aggregate);
    if output == Output::Count {
        return count_common(keyspace, sources, limit).await.map(Reply::count);
    }
    let sorted = |members: Members| {
        let mut members = Vec::from_iter(members.into_scored());
        members.sort_unstable_by(|a, b| a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal).then_with(|| a.0.cmp(&b.0)));
        members
    };
    if let Some(destination) = destination {
        let contents = move |members| encode(Contents::SortedSet(sorted(members)));
        return store(keyspace, destination, evaluate(keyspace, sources, operation, scoring, contents).await?).await;
    }
    let reply = move |members| {
        let members = sorted(members).into_iter().map(|(member, score)| (Reply::Bulk(member), score));
        match with_scores {
            true => Reply::PairList(members.map(|(member, score)| (member, scores::reply(score))).collect()),
            false => Reply::Array(members.map(|(member, _)| member).collect()),
        }
    };
    evaluate(keyspace, sources, operation, scoring, reply).await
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
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

impl Options {
    fn parse(
        arguments: &mut Arguments,
        key_count: usize,
        operation: Operation,
        output: Output,
    ) -> CommandResult<Options> {
        let mut options = Options { weights: vec![], aggregate: Aggregate::Sum, with_scores: false, limit: usize::MAX };
        let is_weighted = operation != Operation::Difference && output != Output::Count;
        while let Some(option) = arguments.keyword() {
            match &*option {
                "WEIGHTS" if is_weighted => {
                    let weights: CommandResult<_> =
                        arguments.take(key_count)?.iter().map(|text| scores::parse(text)).collect();
                    options.weights = weights.map_err(|_| CommandError::other("weight value is not a float"))?;
                }
                "AGGREGATE" if is_weighted => {
                    options.aggregate = match arguments.keyword().as_deref() {
                        Some("SUM") => Aggregate::Sum,
                        Some("MIN") => Aggregate::Min,
                        Some("MAX") => Aggregate::Max,
                        Some("COUNT") => Aggregate::Count,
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
