//! `FT.SEARCH`, `FT.AGGREGATE`, `FT.HYBRID`, `FT.TAGVALS` and `FT.INFO`.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::msgpack;
use kv_resp::Protocol;
use kv_search::{Found, Phase, Request};
use kv_transactions::state::indexes::{Description, Index};
use kv_wire::index::{IndexDefinition, IndexUsage};

use super::parts::{self, Part, no_index};
use super::shards::{self, Outcome, Query};
use super::{cursors, replies};
use crate::arguments::Arguments;
use crate::commands::atomic::Database;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::{Client, unexpected_answer};

const INFO: &str = "ft.info";
/// Follows the name in `FT.INFO`. Without it, a leader of release 0.1.7 omits [`Description::pause`].
const WITH_PAUSE: &str = "withpause";

/// `words` follow the name of the index.
fn parse(command: &[u8], words: &[Bytes]) -> CommandResult<Request> {
    Ok(match (command, words) {
        (b"ft.search", _) => Request::search(words)?,
        (b"ft.aggregate", _) => Request::aggregate(words)?,
        (b"ft.hybrid", _) => Request::hybrid(words)?,
        (b"ft.tagvals", [field]) => Request::tag_values(field)?,
        _ => return Err(CommandError::Syntax),
    })
}

fn search(index: &Index, request: &Request, phase: &Phase, database: &mut Database) -> CommandResult<Found> {
    let readable = parts::readable(index, database)?;
    let result = database.access(|transaction| transaction.search(index, request, readable.as_deref(), phase))?;
    result.map_err(CommandError::other)
}

fn describe(index: &Index, database: &mut Database) -> CommandResult<Description> {
    let readable = parts::readable(index, database)?;
    let mut description = database.access(|transaction| Ok(transaction.describe_index(index)?))?;
    let unbuilt = description.usage.unbuilt;
    if readable.is_some() {
        description = Description { usage: IndexUsage { unbuilt, ..IndexUsage::default() }, ..Description::default() };
    }
    description.pause = database.access(|transaction| transaction.build_pause(index))?;
    if unbuilt == 0.0 {
        description.usage.documents = search(index, &Request::count(), &Phase::Whole, database)?.matches.total as u64;
    }
    Ok(description)
}

/// The part of one shard among several. `words` follow the name of the index.
pub(super) fn partial(index: &Index, command: &[u8], words: &[Bytes], database: &mut Database) -> CommandResult<Part> {
    if command == INFO.as_bytes() {
        return Ok(Part::Info(index.definition().clone(), describe(index, database)?));
    }
    // A node of release 0.1.7 sends such a query until this node's link to it has opened its feature gate.
    if command != parts::PHASE.as_bytes() {
        return Err(parts::coded(
            "TRYAGAIN the cluster is being upgraded; retry, and check that every node runs release 0.1.7 or newer"
                .into(),
        ));
    }
    let [phase, command, words @ ..] = words else { return Err(CommandError::Syntax) };
    let phase = msgpack::decode(phase).map_err(|_| CommandError::Syntax)?;
    Ok(Part::Found(search(index, &parse(command, words)?, &phase, database)?.into()))
}

pub fn run_in_shard(arguments: &mut Arguments, database: &mut Database) -> CommandResult {
    let command = arguments.command();
    let name = arguments.bytes()?;
    let index = parts::find(name, database)?.ok_or_else(|| no_index(command, name))?;
    if command == INFO {
        return Ok(replies::info(index.definition(), &index.schema, &describe(&index, database)?));
    }
    let request = parse(command.as_bytes(), arguments.rest())?;
    if request.cursor.is_some() {
        return Err(CommandError::other("WITHCURSOR is not supported in a transaction or script"));
    }
    let began = database.transaction.elapsed();
    let matches = search(&index, &request, &Phase::Whole, database)?.matches;
    let elapsed = database.transaction.elapsed() - began;
    let build = |protocol| replies::rows(command, &request, &matches, elapsed, protocol);
    Ok(replies::for_protocol(database.protocol, build))
}

pub fn run(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    session.caller().may(Need::Listing(&session.client.bucket, b""))?;
    let command = arguments.command();
    let words = [&[command.into()], arguments.rest()].concat();
    Ok(Task::new(Scope::AllKeys, run_in_all_shards(session.client.clone(), command, words, session.protocol)))
}

pub async fn run_in_all_shards(
    client: Arc<Client>,
    command: &'static str,
    words: Vec<Bytes>,
    protocol: Protocol,
) -> CommandResult {
    if parts::first_shard(&client).is_none() {
        return Err(no_index(command, &words[1]));
    }
    if command == INFO {
        return describe_in_all_shards(&client, words).await;
    }
    let request = Arc::new(parse(&words[0], &words[2..])?);
    let budget = client.channel.budget();
    let query = Query { client: &client, command, words: &words, request: request.clone(), budget: budget.clone() };
    let Outcome { matches, positions } = query.run().await?;
    if let Some(options) = request.cursor {
        return cursors::open(&query, matches, positions, options, protocol).await;
    }
    let elapsed = budget.elapsed();
    let cost = matches.bytes();
    Ok(client.workers().compute(cost, move || replies::rows(command, &request, &matches, elapsed, protocol)).await)
}

async fn describe_in_all_shards(client: &Client, mut words: Vec<Bytes>) -> CommandResult {
    words.push(WITH_PAUSE.into());
    let add = async |merged: Option<(IndexDefinition, Description)>, _, part| {
        let Part::Info(definition, more) = part else { return Err(unexpected_answer().into()) };
        let Some((definition, mut all)) = merged else { return Ok((definition, more)) };
        all.usage.include(more.usage);
        all.failure = all.failure.or(more.failure);
        all.pause = all.pause.or(more.pause);
        Ok((definition, all))
    };
    let (definition, description) =
        client.read_in_same_shards(async || shards::gather(client, INFO, &words, add).await).await?;
    Ok(replies::info(&definition, &kv_search::Schema::parse(&definition.arguments)?, &description))
}
