//! `FT.CURSOR`, and the first page of an aggregation that has one.

use bytes::Bytes;
use kv_core::shard::Shard;
use kv_resp::{Protocol, Reply};
use kv_search::{CursorOptions, Matches, Position, Request, Row};

use super::replies;
use super::shards::{Query, rows_bytes_max};
use crate::arguments::Arguments;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::Client;
use crate::store::results::{Cursor, Owner, Rest, ResultPage};

const NOT_FOUND: CommandError = CommandError::Coded(std::borrow::Cow::Borrowed(
    "Cursor not found: it has ended or expired, or belongs to another node or user; run the aggregation again",
));

fn owner(client: &Client, index: &[u8]) -> Owner {
    Owner {
        bucket: client.bucket.clone(),
        index: Bytes::copy_from_slice(index),
        grants: client.caller.grants_in(&client.bucket),
    }
}

pub(super) async fn open(
    query: &Query<'_>,
    matches: Matches,
    positions: Vec<(Shard, Position)>,
    options: CursorOptions,
    protocol: Protocol,
) -> CommandResult {
    let client = query.client;
    // The words would otherwise keep the connection's whole buffer in memory.
    let words = Vec::from_iter(query.words.iter().map(|word| Bytes::copy_from_slice(word)));
    let rest = (!positions.is_empty()).then_some(Rest { words, positions });
    let mut cursor = Cursor::new(owner(client, &query.words[1]), options, matches, rest);
    fill(client, &mut cursor).await?;
    let page = client.channel.shared.results.open(cursor, client.now_ms(), client.node().config.node.id);
    let full = "TRYAGAIN the node's open cursors have reached their limit; read or delete them, or use no cursor";
    Ok(reply(client, page.ok_or(CommandError::Coded(full.into()))?, protocol).await)
}

/// Fetches batches until the cursor has its next page. After an error, it has lost no row.
async fn fill(client: &Client, cursor: &mut Cursor) -> CommandResult<()> {
    let Some(rest) = &mut cursor.rest else { return Ok(()) };
    if cursor.rows.len() >= cursor.options.count {
        return Ok(());
    }
    let request = Request::aggregate(&rest.words[2..])?.into();
    let query = Query { client, command: "ft.aggregate", words: &rest.words, request, budget: client.channel.budget() };
    let mut bytes: usize = cursor.rows.iter().map(Row::bytes).sum();
    while cursor.rows.len() < cursor.options.count
        && bytes < rows_bytes_max(client) / 2
        && let Some(&(shard, after)) = rest.positions.last()
    {
        let (rows, next) = query.next_batch(shard, after).await?;
        rest.positions.pop();
        rest.positions.extend(next.map(|position| (shard, position)));
        bytes += rows.iter().map(Row::bytes).sum::<usize>();
        cursor.total += rows.len();
        cursor.rows.extend(rows);
    }
    Ok(())
}

async fn reply(client: &Client, ResultPage { total, rows, next }: ResultPage, protocol: Protocol) -> Reply {
    let cost = rows.iter().map(Row::bytes).sum();
    let page = client.workers().compute(cost, move || replies::aggregation(total, &rows, protocol)).await;
    Reply::Array(vec![page, Reply::Integer(next)])
}

pub fn read(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let protocol = session.protocol;
    let owner = owner(&client, arguments.bytes()?);
    let id = arguments.integer()?;
    let count = arguments.skip_keyword("COUNT").then(|| arguments.at_least(1, "COUNT must be positive")).transpose()?;
    arguments.end()?;
    Ok(Task::new(Scope::AfterKeys, async move {
        let results = &client.channel.shared.results;
        let mut cursor = results.take(&owner, id).ok_or(NOT_FOUND)?;
        cursor.options.count = count.unwrap_or(cursor.options.count);
        if let Err(error) = fill(&client, &mut cursor).await {
            results.put_back(id, cursor);
            return Err(error);
        }
        Ok(reply(&client, results.advance(id, cursor), protocol).await)
    }))
}

pub fn delete(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let owner = owner(&client, arguments.bytes()?);
    let id = arguments.integer()?;
    Ok(Task::new(Scope::AfterKeys, async move {
        client.channel.shared.results.take(&owner, id).map(|_| Reply::OK).ok_or(NOT_FOUND)
    }))
}
