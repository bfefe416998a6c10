//! Blocking commands. The connection repeats the non-blocking form of the command when one of its keys is
//! [woken](kv_node::redis::waiters). Only these attempts remove elements, so a cancelled wait consumes nothing.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{Collection, Kind};
use kv_core::containment::contain_future;
use kv_core::key::Key;
use kv_core::request::Failure;
use kv_node::redis::waiters::Waiter;
use kv_node::runtime::env::now;
use kv_resp::Reply;
use kv_wire::compat::ReplyError;
use tokio::time::{sleep, sleep_until};

use super::ordinary::runner::run;
use super::plan::{Plan, authorize, plan};
use super::scripts::StagedScripts;
use super::step::{KeyCall, Step};
use super::transactional::forward;
use crate::arguments::weight;
use crate::commands::wait::wait;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::program::Mode;
use crate::store::{Client, only_reply, unexpected_answer};
use crate::table::{Call, Flag};

/// Finds elements that arrive without a wake-up: from a restore, a repair or a move that was abandoned.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// After an attempt that was deferred, or that failed without an effect, such as during a change of primary.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often a blocked `XREADGROUP CLAIM` looks for idle entries.
const CLAIM_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CLAIM_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The memory of a waiter for each of its keys.
const KEY_OVERHEAD_BYTES: usize = 1024;

/// The result of one attempt on all keys.
enum Outcome {
    Reply(Reply),
    Empty,
    /// A key has elements, but older waiters come first.
    Deferred,
}

/// Runs a blocking command. The caller sets `is_cancelled`, and polls again, once the client or the node is gone.
pub async fn run_blocking(call: Call, session: &mut Session, is_cancelled: &Cell<bool>) -> CommandResult {
    let command = call.command.name;
    contain_future(command, Box::pin(block(call, session, is_cancelled))).await.map_err(CommandError::after_requests)?
}

async fn block(call: Call, session: &mut Session, is_cancelled: &Cell<bool>) -> CommandResult {
    if call.command.has(Flag::Waits) {
        return wait(call.arguments(), &session.client, forward::cancelled(is_cancelled)).await;
    }
    let Some((names, timeout)) = call.blocking()? else { return pop(call, session).await };
    let Some(idle_ms) = call.stream_read().and_then(|read| read.claim_ms) else {
        return wait_for_keys(call, names, timeout, session, is_cancelled).await;
    };
    // No write announces that a pending entry has become idle.
    let interval = Duration::from_millis(idle_ms / 8).clamp(CLAIM_INTERVAL_MIN, CLAIM_INTERVAL_MAX);
    let began = now();
    loop {
        let left = timeout.map_or(Duration::MAX, |timeout| timeout.saturating_sub(began.elapsed()));
        let timeout = Some(left.min(interval));
        let reply = Box::pin(wait_for_keys(call.clone(), names.clone(), timeout, session, is_cancelled)).await?;
        let keeps_waiting = match &reply {
            Reply::Encoded(encoded) => matches!(&encoded[..], b"*-1\r\n" | b"_\r\n"),
            reply => *reply == Reply::NullArray,
        };
        if !keeps_waiting || left <= interval {
            return Ok(reply);
        }
    }
}

async fn wait_for_keys(
    mut call: Call,
    names: Vec<Bytes>,
    timeout: Option<Duration>,
    session: &mut Session,
    is_cancelled: &Cell<bool>,
) -> CommandResult {
    let cancelled = || forward::cancelled(is_cancelled);
    let (client, deadline) = (session.client.clone(), timeout.and_then(|timeout| now().checked_add(timeout)));
    if weight(&names) + names.len() * KEY_OVERHEAD_BYTES > client.limits().message_bytes_max as usize {
        return Err(CommandError::other("too many keys to wait for (limits.message_bytes_max)"));
    }
    // A short timeout must not hide the elements that remain once the older waiters have been served.
    let grace = client.node().config.node.timing.request_timeout();
    let deferred_deadline = deadline.map(|deadline| deadline.checked_add(grace).unwrap_or(deadline));
    let keys = Vec::from_iter(names.into_iter().map(|name| client.key(name)));
    if call.stream_read().is_some_and(|read| read.group.is_none()) {
        resolve_last_ids(&mut call, &keys, &client.with_majority_reads()).await?;
    }
    let group = call.stream_read().and_then(|read| read.group).map(|(group, _)| group);
    let mut waiter = client.node().redis.waiters.register(keys.iter().cloned(), kind(&call), group);
    let mut was_empty = false;
    let mut refusals = 0;
    let mut refused_at = None;
    loop {
        if client.is_transactional() {
            // This only counts the client as blocked. It waits at the leader.
            waiter.on_empty();
            let timeout = deadline.map(|deadline| deadline.saturating_duration_since(now()));
            let result = Box::pin(forward::block(call.clone(), timeout, session, is_cancelled)).await;
            // The bucket is getting other shards or becoming ordinary, and the wait continues there.
            let Err(CommandError::Store(Failure::Moved { epoch })) = result else { return result };
            refusals = if refused_at.replace(epoch) == Some(epoch) { refusals + 1 } else { 1 };
            if RETRY_DELAY * refusals > grace {
                return result;
            }
            tokio::select! {
                biased;
                () = cancelled() => return Err(CommandError::Coded(forward::CLOSING.into())),
                () = sleep(RETRY_DELAY) => continue,
            }
        }
        // A pop has an unknown outcome if its primary crashes. Unless a push was announced, read the keys first.
        let reads_first = !waiter.begin_attempt() && was_empty;
        let outcome = match kind(&call) {
            Kind::Stream => read_streams(&call, &keys, was_empty, session).await,
            _ => attempt(&call, &keys, &waiter, reads_first, session).await,
        };
        was_empty = matches!(outcome, Ok(Outcome::Empty));
        let (deadline, failure) = match outcome.unwrap_or_else(|error| Outcome::Reply(error.into())) {
            Outcome::Empty => {
                waiter.on_empty();
                client.node().request_wake_ups(client.channel.arbiter, &keys, kind(&call));
                (deadline, None)
            }
            Outcome::Deferred => (deferred_deadline, None),
            Outcome::Reply(Reply::Error(text))
                if ReplyError::of(&text) == Some(ReplyError::Transient) && !client.node().redirects_clients() =>
            {
                waiter.on_failure();
                (deadline, Some(text))
            }
            Outcome::Reply(reply) => return Ok(reply),
        };
        loop {
            tokio::select! {
                biased;
                () = cancelled() => {
                    return Err(CommandError::Coded(forward::CLOSING.into()));
                }
                () = sleep_until(deadline.unwrap_or_else(now)), if deadline.is_some() => {
                    return Ok(failure.map_or(Reply::NullArray, Reply::Error));
                }
                () = waiter.woken() => break,
                () = sleep(if was_empty { RECHECK_INTERVAL } else { RETRY_DELAY }) => {
                    if !was_empty || waiter.is_next() {
                        break;
                    }
                }
            }
        }
    }
}

/// Replaces each `$` with the stream's last ID, so that every attempt waits for the same entries.
async fn resolve_last_ids(call: &mut Call, keys: &[Key], client: &Client) -> CommandResult<()> {
    let budget = client.channel.budget();
    for (id, key) in call.words.iter_mut().rev().zip(keys.iter().rev()).filter(|(id, _)| *id == "$") {
        budget.check()?;
        let snapshot = client.get(key).await?;
        let root = snapshot.values.first().filter(|_| snapshot.type_name() == Some(Kind::Stream.name()));
        let stream = root.map(|root| Collection::decode(&root.bytes, || None)).transpose()?;
        *id = stream.map(|stream| stream.stream_header().last_id).unwrap_or_default().to_string().into();
    }
    Ok(())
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

/// `XREAD` keeps waiting if its key gets another type. `XREADGROUP` replies the error.
pub fn awaits_new_stream(call: &Call, reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if ReplyError::of(text) == Some(ReplyError::WrongType))
        && call.stream_read().is_some_and(|read| read.group.is_none())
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

pub fn kind(call: &Call) -> Kind {
    call.command.awaited_kind().unwrap_or(Kind::Stream)
}

/// The same command with only one of the `key_count` keys that it waits for.
pub fn narrow(call: &Call, key: &Bytes, key_count: usize) -> Call {
    let words = match &call.words[..] {
        words if let Some(read) = call.stream_read() => {
            let id = &read.ids[read.keys.iter().position(|other| other == key).unwrap_or(0)];
            [&words[..words.len() - 2 * key_count], &[key.clone(), id.clone()]].concat()
        }
        [name, timeout, _, rest @ ..] if call.command.has(Flag::KeyCountAt(2)) => {
            [&[name.clone(), timeout.clone(), "1".into(), key.clone()], &rest[key_count..]].concat()
        }
        words => [&[words[0].clone(), key.clone()], &words[1 + key_count..]].concat(),
    };
    Call { command: call.command, words }
}

async fn length(client: &Client, key: &Key, kind: Kind) -> CommandResult<usize> {
    let step = Step::Command(KeyCall::named(if kind == Kind::List { b"llen" } else { b"zcard" }, vec![])?);
    match only_reply(run(client, key, std::iter::once(&step), Mode::Atomic).await?)? {
        Reply::Integer(length) => Ok(length as usize),
        _ => Err(unexpected_answer().into()),
    }
}

async fn pop(call: Call, session: &mut Session) -> CommandResult {
    match plan(call, session, &mut StagedScripts::default())? {
        Plan::Reply(reply) => Ok(reply),
        Plan::Task(task) => Ok(task.reply.await),
        Plan::Step(name, step) => {
            let client = &session.client;
            let mut replies = run(client, &client.key(name), std::iter::once(&step), Mode::Atomic).await?;
            Ok(replies.pop().ok_or_else(unexpected_answer)?)
        }
        Plan::Forward(_) => Err(CommandError::Coded("TRYAGAIN the bucket has just become transactional".into())),
        Plan::Split(_) | Plan::Scatter(_) => unreachable!("no blocking command runs on each of its keys"),
    }
}
