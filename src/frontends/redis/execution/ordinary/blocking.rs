//! A blocking command repeats its non-blocking form whenever one of its keys is [woken](kv_node::redis::waiters). Only
//! these attempts remove elements, so a cancelled wait consumes nothing.

use std::time::Duration;

use kv_core::collection::Kind;
use kv_core::key::Key;
use kv_node::redis::waiters::Waiter;
use kv_node::runtime::env::{Moment, now};
use kv_resp::Reply;
use tokio::time::{sleep, sleep_until};

use super::planner::plan;
use super::runner::run;
use crate::error::{CommandError, CommandResult};
use crate::execution::authorization::authorize;
use crate::execution::blocked::{BlockedCall, CLOSING, RETRY_DELAY, awaits_new_stream, cancelled, kind, narrow};
use crate::execution::plan::Plan;
use crate::execution::scripts::StagedScripts;
use crate::execution::step::{KeyCall, KeyStep};
use crate::session::Session;
use crate::store::program::ProgramMode;
use crate::store::{Client, only_reply, unexpected_answer};
use crate::table::Call;

/// Finds elements that arrive without a wake-up: from a restore, a repair or a move that was abandoned.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The result of one attempt on all keys.
enum Outcome {
    Reply(Reply),
    Empty,
    /// A key has elements, but older waiters come first.
    Deferred,
}

#[derive(Default)]
pub struct PrimaryWait {
    /// Whether the last attempt found all keys empty.
    was_empty: bool,
}

impl PrimaryWait {
    /// Makes one attempt, and waits if that finds nothing. `None` if it is time for the next one.
    pub async fn run(
        &mut self,
        blocked: &BlockedCall<'_>,
        waiter: &mut Waiter<'_>,
        session: &mut Session,
    ) -> Option<CommandResult> {
        let BlockedCall { call, keys, .. } = blocked;
        let client = session.client.clone();
        // A pop has an unknown outcome if its primary crashes. Unless a push was announced, read the keys first.
        let is_push_announced = waiter.begin_attempt();
        let reads_first = self.was_empty && !is_push_announced;
        let outcome = match kind(call) {
            Kind::Stream => read_streams(call, keys, self.was_empty, session).await,
            _ => attempt(call, keys, waiter, reads_first, session).await,
        };
        self.was_empty = matches!(outcome, Ok(Outcome::Empty));

        let mut deadline = blocked.deadline;
        let mut reply_at_deadline = Reply::NullArray;
        match outcome.unwrap_or_else(|error| Outcome::Reply(error.into())) {
            Outcome::Empty => {
                waiter.on_empty();
                client.node().request_wake_ups(client.channel.arbiter, keys, kind(call));
            }
            Outcome::Deferred => {
                // A short timeout must not hide the elements that remain once the older waiters have been served.
                let grace = client.node().config.node.timing.request_timeout();
                deadline = deadline.map(|deadline| deadline.checked_add(grace).unwrap_or(deadline));
            }
            Outcome::Reply(Reply::Error(text)) if is_transient(&text) && !client.node().redirects_clients() => {
                waiter.on_failure();
                reply_at_deadline = Reply::Error(text);
            }
            Outcome::Reply(reply) => return Some(Ok(reply)),
        }
        self.wait(blocked, waiter, deadline, reply_at_deadline).await
    }

    async fn wait(
        &self,
        blocked: &BlockedCall<'_>,
        waiter: &Waiter<'_>,
        deadline: Option<Moment>,
        reply_at_deadline: Reply,
    ) -> Option<CommandResult> {
        loop {
            tokio::select! {
                biased;
                () = cancelled(blocked.is_cancelled) => return Some(Err(CLOSING)),
                () = sleep_until(deadline.unwrap_or_else(now)), if deadline.is_some() => {
                    return Some(Ok(reply_at_deadline));
                }
                () = waiter.woken() => return None,
                () = sleep(if self.was_empty { RECHECK_INTERVAL } else { RETRY_DELAY }) => {
                    if !self.was_empty || waiter.is_next() {
                        return None;
                    }
                }
            }
        }
    }
}

async fn read_streams(call: &Call, keys: &[Key], has_waited: bool, session: &mut Session) -> CommandResult<Outcome> {
    authorize(call, session)?;
    // A stale replica could miss the entry that caused the wake-up.
    let session = &mut session.clone();
    if has_waited {
        session.client = session.client.with_majority_reads().into();
    }
    let reply = pop(call.clone(), session).await?;
    // One key of another type must not hide the entries of the others.
    let is_empty = reply == Reply::NullArray || has_waited && keys.len() == 1 && awaits_new_stream(call, &reply);
    Ok(if is_empty { Outcome::Empty } else { Outcome::Reply(reply) })
}

/// Tries the keys in order.
async fn attempt(
    call: &Call,
    keys: &[Key],
    waiter: &Waiter<'_>,
    reads_first: bool,
    session: &mut Session,
) -> CommandResult<Outcome> {
    // A permission may have been revoked during the wait.
    authorize(call, session)?;
    let budget = session.client.channel.budget();
    for (index, key) in keys.iter().enumerate() {
        budget.check()?;
        if waiter.is_behind(index) {
            // A stale replica could keep reporting elements that the older waiters do not find.
            match length(&session.client.with_majority_reads(), key, kind(call)).await? {
                0 => continue,
                length if waiter.must_defer(index, length) => return Ok(Outcome::Deferred),
                _ => {}
            }
        } else if reads_first && length(&session.client.with_quorum_reads(), key, kind(call)).await == Ok(0) {
            continue;
        }
        match pop(narrow(call, &key.name, keys.len()), session).await? {
            Reply::Null | Reply::NullArray => {}
            reply => return Ok(Outcome::Reply(reply)),
        }
    }
    Ok(Outcome::Empty)
}

async fn length(client: &Client, key: &Key, kind: Kind) -> CommandResult<usize> {
    let step = KeyStep::Command(KeyCall::named(if kind == Kind::List { b"llen" } else { b"zcard" }, vec![])?);
    match only_reply(run(client, key, std::iter::once(&step), ProgramMode::Atomic).await?)? {
        Reply::Integer(length) => Ok(length as usize),
        _ => Err(unexpected_answer().into()),
    }
}

async fn pop(call: Call, session: &mut Session) -> CommandResult {
    // The attempt may have waited since its path was chosen.
    if session.client.is_transactional() {
        return Err(CommandError::Coded("TRYAGAIN the bucket has just become transactional".into()));
    }
    match plan(call, session, &mut StagedScripts::default())? {
        Plan::Reply(reply) => Ok(reply),
        Plan::Task(task) => Ok(task.reply.await),
        Plan::Step(name, step) => {
            let client = &session.client;
            let mut replies = run(client, &client.key(name), std::iter::once(&step), ProgramMode::Atomic).await?;
            Ok(replies.pop().ok_or_else(unexpected_answer)?)
        }
        _ => unreachable!("no blocking command runs on each of its keys"),
    }
}

/// Whether the error reply says that the command had no effect, and may succeed later.
fn is_transient(error: &str) -> bool {
    matches!(error.split_once(' '), Some(("NOREPLICAS" | "TRYAGAIN", _)))
}
