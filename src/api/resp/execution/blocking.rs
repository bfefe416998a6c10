//! Blocking pops. The connection repeats the non-blocking form of the command when one of its keys is
//! [woken](crate::node::redis::waiters). Only these attempts remove elements, so a cancelled wait consumes nothing.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use super::plan::{Plan, authorize, plan};
use super::runner::run;
use super::scripts::StagedScripts;
use super::step::{KeyCall, Step};
use crate::api::resp::error::{CommandError, CommandResult};
use crate::api::resp::protocol::Reply;
use crate::api::resp::session::Session;
use crate::api::resp::store::program::Mode;
use crate::api::resp::store::{Client, unexpected_answer};
use crate::api::resp::table::Call;
use crate::core::collection::Kind;
use crate::core::key::Key;
use crate::node::env::now;

/// Finds elements that arrive without a wake-up: from a restore, a repair or a move that was abandoned.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// After an attempt that failed without an effect, such as during a change of primary.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs a blocking command. The caller sets `is_cancelled`, and polls again, once the client or the node is gone.
pub async fn run_blocking(call: Call, session: &mut Session, is_cancelled: &Cell<bool>) -> CommandResult {
    let Some((names, timeout)) = call.blocking()? else { return attempt(call, session).await };
    let (client, deadline) = (session.client.clone(), timeout.and_then(|timeout| now().checked_add(timeout)));
    let kind = if call.command.name.starts_with("bz") { Kind::SortedSet } else { Kind::List };
    let keys = Vec::from_iter(names.into_iter().map(|name| client.key(name)));
    let (mut waiter, mut was_empty) = (client.node().redis.waiters.register(keys.iter().cloned(), kind), false);
    loop {
        // A pop has an unknown outcome if its primary crashes. Unless a push was announced, read the keys first.
        let reply = if !waiter.begin_attempt() && was_empty && are_empty(&client, &keys, kind).await {
            Reply::Null
        } else {
            attempt(call.clone(), session).await.unwrap_or_else(Reply::from)
        };
        let failure = match reply {
            Reply::Null | Reply::NullArray => None,
            Reply::Error(text) if text.starts_with("NOREPLICAS ") || text.starts_with("TRYAGAIN ") => Some(text),
            reply => return Ok(reply),
        };
        was_empty = failure.is_none();
        if was_empty {
            waiter.on_empty();
        }
        loop {
            tokio::select! {
                biased;
                () = poll_fn(|_| if is_cancelled.get() { Poll::Ready(()) } else { Poll::Pending }) => {
                    return Err(CommandError::Coded("TRYAGAIN the connection is closing; nothing was popped".into()));
                }
                () = sleep_until(deadline.unwrap_or_else(now)), if deadline.is_some() => {
                    return Ok(failure.map_or(Reply::NullArray, Reply::Error));
                }
                () = waiter.woken() => break,
                () = sleep(if failure.is_some() { RETRY_DELAY } else { RECHECK_INTERVAL }) => {
                    if failure.is_some() || waiter.is_oldest() {
                        break;
                    }
                }
            }
        }
    }
}

/// False after any error, which the pop then reports.
async fn are_empty(client: &Client, keys: &[Key], kind: Kind) -> bool {
    let command: &[u8] = if kind == Kind::List { b"llen" } else { b"zcard" };
    let Ok(length) = KeyCall::named(command, vec![]).map(Step::Command) else { return false };
    for key in keys {
        let replies = run(client, key, std::iter::once(&length), Mode::Atomic).await;
        if !matches!(replies.as_deref(), Ok([Reply::Integer(0)])) {
            return false;
        }
    }
    true
}

async fn attempt(call: Call, session: &mut Session) -> CommandResult {
    // A permission may have been revoked during the wait.
    authorize(&call, session)?;
    match plan(call, session, &mut StagedScripts::default())? {
        Plan::Reply(reply) => Ok(reply),
        Plan::Task(task) => Ok(task.reply.await),
        Plan::Step(name, step) => {
            let client = &session.client;
            let mut replies = run(client, &client.key(name), std::iter::once(&step), Mode::Atomic).await?;
            Ok(replies.pop().ok_or_else(unexpected_answer)?)
        }
        Plan::Split(_) => unreachable!("no blocking command runs on each of its keys"),
    }
}
