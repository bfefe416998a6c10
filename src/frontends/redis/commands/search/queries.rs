//! `FT.SEARCH`, `FT.AGGREGATE` and `FT.INFO`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kv_core::access::Need;
use kv_core::allowance;
use kv_core::request::Kind;
use kv_node::runtime::workers::time_limit;
use kv_resp::{Protocol, Reply};
use kv_search::{Error, Matches, Request};
use kv_transactions::indexes;
use kv_transactions::state::indexes::{Description, Index};
use kv_wire::index::IndexUsage;
use tokio::time::timeout;

use super::parts::{self, Part, coded};
use super::{cursors, replies};
use crate::arguments::Arguments;
use crate::commands::atomic::Database;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::session::Session;
use crate::store::{Budget, Client, unexpected_answer};

const INFO: &str = "ft.info";
/// Follows the name in the `FT.INFO` of a node that can decode [`Description::pause`]. Release 0.1.6 ignores it.
const WITH_PAUSE: &str = "withpause";

/// `None` for `FT.INFO`.
fn parse(command: &[u8], words: &[Bytes]) -> CommandResult<Option<Request>> {
    Ok(match command {
        b"ft.search" => Some(Request::search(words)?),
        b"ft.aggregate" => Some(Request::aggregate(words)?),
        _ => None,
    })
}

/// Clients compare these texts.
fn no_index(command: &str, name: &[u8]) -> CommandError {
    coded(if command == INFO {
        "Unknown index name".into()
    } else {
        format!("{}: no such index", quote(name, QUOTE_BYTES_MAX))
    })
}

fn part(index: &Index, request: Option<&Request>, is_partial: bool, database: &mut Database) -> CommandResult<Part> {
    let readable = parts::readable(index, database)?;
    let search = |request: &Request, database: &mut Database| {
        let result =
            database.access(|transaction| transaction.search(index, request, readable.as_deref(), is_partial))?;
        result.map_err(CommandError::other)
    };
    if let Some(request) = request {
        return search(request, database).map(Part::Matches);
    }
    let mut description = database.access(|transaction| Ok(transaction.describe_index(index)?))?;
    let unbuilt = description.usage.unbuilt;
    if readable.is_some() {
        description = Description { usage: IndexUsage { unbuilt, ..IndexUsage::default() }, ..Description::default() };
    }
    description.pause = database.access(|transaction| transaction.build_pause(index))?;
    if unbuilt == 0.0 {
        description.usage.documents = search(&Request::count(), database)?.total as u64;
    }
    Ok(Part::Info(index.definition().clone(), description))
}

/// The part of one shard among several. `words` follow the name of the index.
pub(super) fn partial(index: &Index, command: &[u8], words: &[Bytes], database: &mut Database) -> CommandResult<Part> {
    let mut part = part(index, parse(command, words)?.as_ref(), true, database)?;
    if let Part::Info(_, description) = &mut part
        && words != [WITH_PAUSE]
    {
        description.pause = None;
    }
    Ok(part)
}

pub fn run_in_shard(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let name = arguments.bytes()?;
    let index = parts::find(name, database)?.ok_or_else(|| no_index(arguments.command(), name))?;
    let request = parse(arguments.command().as_bytes(), arguments.rest())?;
    if request.as_ref().is_some_and(|request| request.cursor.is_some()) {
        return Err(CommandError::other("WITHCURSOR is not supported in a transaction or script"));
    }
    match (part(&index, request.as_ref(), false, database)?, request) {
        (Part::Matches(matches), Some(request)) => {
            Ok(replies::for_protocol(database.protocol, |protocol| replies::rows(&request, &matches, protocol)))
        }
        (Part::Info(definition, description), _) => Ok(replies::info(&definition, &index.schema, &description)),
        _ => Err(unexpected_answer().into()),
    }
}

pub fn run(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    session.caller().may(Need::Listing(&session.client.bucket, b""))?;
    let command = arguments.command();
    let words = [&[command.into()], arguments.rest()].concat();
    Ok(Task::new(Scope::AllKeys, run_in_all_shards(session.client.clone(), command, words, session.protocol)))
}

pub async fn run_in_all_shards(
    client: Arc<Client>,
    command: &str,
    mut words: Vec<Bytes>,
    protocol: Protocol,
) -> CommandResult {
    if parts::first_shard(&client).is_none() {
        return Err(no_index(command, &words[1]));
    }
    let request = parse(&words[0], &words[2..])?;
    if command == INFO {
        words.push(WITH_PAUSE.into());
    }
    let budget = client.channel.budget();
    let mut _permit = None;
    if let Some(request) = request.as_ref().filter(|request| request.is_aggregation()) {
        let patience = request.time_max(client.node().config.node.timing.command_time_max());
        let permit = timeout(patience, client.channel.shared.aggregations.acquire()).await;
        _permit = Some(permit.map_err(|_| coded("TRYAGAIN the node is busy with other aggregations".into()))?);
    }
    let mut merged = gather(&client, command, &words).await?;
    if merged.is_none() {
        indexes::synchronize(&parts::groups(&client)?).await?;
        merged = gather(&client, command, &words).await?;
    }
    match (merged, request) {
        (Some(Part::Matches(matches)), Some(request)) => {
            finish(&client, &words[1], request, matches, protocol, budget).await
        }
        (Some(Part::Info(definition, description)), _) => {
            Ok(replies::info(&definition, &kv_search::Schema::parse(&definition.arguments)?, &description))
        }
        _ => Err(coded("TRYAGAIN another client is changing the index".into())),
    }
}

/// The same as in each shard.
fn rows_bytes_max(client: &Client) -> usize {
    client.node().config.node.limits.message_bytes_max as usize / 8
}

/// `None` if the shards have different definitions.
async fn gather(client: &Client, command: &str, words: &[Bytes]) -> CommandResult<Option<Part>> {
    let requests = stream::iter(client.shards()).map(|shard| parts::ask(client, shard, Kind::Read, words));
    let mut responses = requests.buffered(client.concurrency());
    let first = responses.next().await.ok_or_else(unexpected_answer)??;
    let expected = first.as_ref().map(|(fingerprint, _)| *fingerprint);
    let mut merged = first.map(|(_, part)| part).transpose().map_err(coded)?;
    while let Some(response) = responses.next().await {
        let (fingerprint, part) = response?.unzip();
        if fingerprint != expected {
            return Ok(None);
        }
        merged = match merged.zip(part.transpose().map_err(coded)?) {
            Some((Part::Matches(all), Part::Matches(more))) => {
                let all = client.workers().compute(all.bytes() + more.bytes(), move || all.merge(more)).await;
                if all.bytes() > rows_bytes_max(client) {
                    return Err(Error::TooLarge(rows_bytes_max(client)).into());
                }
                Some(Part::Matches(all))
            }
            Some((Part::Info(definition, mut all), Part::Info(_, more))) => {
                all.usage.include(more.usage);
                all.failure = all.failure.or(more.failure);
                all.pause = all.pause.or(more.pause);
                Some(Part::Info(definition, all))
            }
            _ => None,
        };
    }
    merged.map(Some).ok_or_else(|| no_index(command, &words[1]))
}

async fn finish(
    client: &Client,
    index: &Bytes,
    request: Request,
    mut matches: Matches,
    protocol: Protocol,
    budget: Budget,
) -> CommandResult {
    let bytes_max = rows_bytes_max(client);
    let timing = &client.node().config.node.timing;
    // The steps get only what the shards have left of the command's time.
    let time_max = request.time_max(timing.command_time_max()).min(budget.elapsed() + timing.request_timeout());
    let cursor = request.cursor;
    let cost = if request.is_aggregation() { usize::MAX } else { matches.bytes() };
    let compute = move || {
        if request.is_aggregation() {
            let limit = time_limit(time_max.saturating_sub(budget.elapsed()));
            let result =
                budget.run(|| request.finish(&mut matches, bytes_max, &mut |units| Ok(allowance::spend(units)?)));
            if limit.is_exceeded() {
                return Err(Error::TimedOut(time_max.as_millis() as u64).into());
            }
            result??;
        } else {
            request.finish(&mut matches, bytes_max, &mut |_| Ok(()))?;
        }
        Ok::<_, CommandError>(match cursor {
            Some(_) => (Reply::Null, matches),
            None => (replies::rows(&request, &matches, protocol), Matches::default()),
        })
    };
    match (client.workers().compute(cost, compute).await?, cursor) {
        ((_, matches), Some(options)) => cursors::open(client, index, matches, options, protocol).await,
        ((reply, _), None) => Ok(reply),
    }
}
