//! `FT.CURSOR`, and the first page of an aggregation that has one.

use bytes::Bytes;
use kv_resp::{Protocol, Reply};
use kv_search::{CursorOptions, Matches};

use super::replies;
use crate::arguments::Arguments;
use crate::commands::{Scope, Task};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::Client;
use crate::store::results::{Owner, ResultPage};

const NOT_FOUND: CommandError = CommandError::Coded(std::borrow::Cow::Borrowed(
    "Cursor not found: it has ended or expired, or belongs to another node or user; run the aggregation again",
));

fn owner(client: &Client, index: &[u8]) -> Owner {
    Owner { bucket: client.bucket.clone(), index: Bytes::copy_from_slice(index), grants: client.caller.grants() }
}

pub(super) async fn open(
    client: &Client,
    index: &[u8],
    matches: Matches,
    options: CursorOptions,
    protocol: Protocol,
) -> CommandResult {
    let results = &client.channel.shared.results;
    let page = results.open(owner(client, index), matches, options, client.now_ms(), client.node().config.node.id);
    let full = "TRYAGAIN the node's open cursors have reached their limit; read or delete them, or use no cursor";
    Ok(reply(client, page.ok_or(CommandError::Coded(full.into()))?, protocol).await)
}

async fn reply(client: &Client, ResultPage { total, rows, next }: ResultPage, protocol: Protocol) -> Reply {
    let cost = rows.iter().map(kv_search::Row::bytes).sum();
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
        let page = client.channel.shared.results.read(&owner, id, count).ok_or(NOT_FOUND)?;
        Ok(reply(&client, page, protocol).await)
    }))
}

pub fn delete(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let owner = owner(&client, arguments.bytes()?);
    let id = arguments.integer()?;
    Ok(Task::new(Scope::AfterKeys, async move {
        client.channel.shared.results.read(&owner, id, Some(usize::MAX)).map(|_| Reply::OK).ok_or(NOT_FOUND)
    }))
}
