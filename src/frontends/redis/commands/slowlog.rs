//! `SLOWLOG` and `COMMANDLOG`, which show this node's slow requests of every API.

use kv_node::stats::workload::SlowEntry;
use kv_resp::Reply;

use super::task::{Scope, Task};
use crate::arguments::{Arguments, Keyword, parse_integer};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::Client;
use crate::store::excerpt::{may_see_arguments, redacted};

const DEFAULT_COUNT: usize = 10;

pub fn get(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let count = match arguments.rest() {
        [] => DEFAULT_COUNT,
        [count] => match parse_integer(count) {
            Ok(count @ -1..) => count.try_into().unwrap_or(usize::MAX),
            _ => return Err(CommandError::other("count should be greater than or equal to -1")),
        },
        _ => return Err(arguments.subcommand_error()),
    };
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        let entries = client.node().stats.workload.slow.entries(count);
        Ok(Reply::Array(entries.iter().map(|(id, entry)| describe(*id, entry, &client)).collect()))
    }))
}

pub fn len(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let stats = session.node().stats.clone();
    Ok(Task::new(Scope::AfterKeys, async move { Ok(Reply::count(stats.workload.slow.count())) }))
}

pub fn reset(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        client.caller.began("slowlog reset");
        client.node().stats.workload.slow.clear();
        Ok(Reply::OK)
    }))
}

/// Runs a subcommand of `COMMANDLOG`, whose last argument names the log.
pub fn by_type(
    arguments: &Arguments,
    session: &Session,
    slow: fn(&mut Arguments, &Session) -> CommandResult<Task>,
) -> CommandResult<Task> {
    let (log, rest) = arguments.rest().split_last().ok_or(CommandError::Syntax)?;
    match &*Keyword::new(log) {
        "SLOW" => slow(&mut Arguments::new(arguments.command(), rest), session),
        "LARGE-REQUEST" | "LARGE-REPLY" => {
            Err(CommandError::other("KV does not log large requests or replies; it has only the type slow"))
        }
        _ => Err(CommandError::other("type should be one of the following: slow, large-request, large-reply")),
    }
}

fn describe(id: u64, entry: &SlowEntry, viewer: &Client) -> Reply {
    let only_key = if entry.is_single_key { entry.key.as_ref() } else { None };
    let is_visible = may_see_arguments(&viewer.caller, entry.command, only_key);
    let words = if is_visible { entry.words.clone() } else { redacted(entry.command, entry.words.len()) };
    let ended_s = viewer.now_ms().saturating_sub(entry.ended.elapsed().as_millis() as u64) / 1000;
    let numbers = [id, ended_s, entry.duration_us].map(|number| Reply::Integer(number.cast_signed()));
    let words = Reply::Array(words.into_iter().map(Reply::Bulk).collect());
    let rest = [words, Reply::text(entry.address.to_string()), Reply::text(&entry.client.name)];
    Reply::Array(numbers.into_iter().chain(rest).collect())
}
