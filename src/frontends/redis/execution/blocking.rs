//! Runs blocking commands. A bucket may change its kind during the wait, so each round chooses its data path again.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{Collection, Kind};
use kv_core::containment::contain_future;
use kv_core::key::Key;
use kv_node::runtime::env::now;
use kv_resp::Reply;

use super::blocked::{BlockedCall, cancelled, kind};
use super::data_path::DataPath;
use super::ordinary::blocking::PrimaryWait;
use super::transactional::blocking::LeaderWait;
use crate::arguments::weight;
use crate::commands::wait::wait;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::{Client, unexpected_answer};
use crate::table::{Call, Flag};

/// How often a blocked `XREADGROUP CLAIM` looks for idle entries.
const CLAIM_INTERVAL_MIN: Duration = Duration::from_millis(50);
const CLAIM_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The memory of a waiter for each of its keys.
const KEY_OVERHEAD_BYTES: usize = 1024;

/// Runs a blocking command. The caller sets `is_cancelled`, and polls again, once the client or the node is gone.
pub async fn run_blocking(call: Call, session: &mut Session, is_cancelled: &Cell<bool>) -> CommandResult {
    let command = call.command.name;
    contain_future(command, Box::pin(block(call, session, is_cancelled))).await.map_err(CommandError::after_requests)?
}

async fn block(call: Call, session: &mut Session, is_cancelled: &Cell<bool>) -> CommandResult {
    if call.command.has(Flag::Waits) {
        return wait(call.arguments(), &session.client, cancelled(is_cancelled)).await;
    }
    let (names, timeout) = call.blocking()?.ok_or_else(unexpected_answer)?;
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
    let client = session.client.clone();
    let deadline = timeout.and_then(|timeout| now().checked_add(timeout));
    if weight(&names) + names.len() * KEY_OVERHEAD_BYTES > client.limits().message_bytes_max as usize {
        return Err(CommandError::other("too many keys to wait for (limits.message_bytes_max)"));
    }
    let keys = Vec::from_iter(names.into_iter().map(|name| client.key(name)));
    if call.stream_read().is_some_and(|read| read.group.is_none()) {
        resolve_last_ids(&mut call, &keys, &client.with_majority_reads()).await?;
    }
    let group = call.stream_read().and_then(|read| read.group).map(|(group, _)| group);
    let mut waiter = client.node().redis.waiters.register(keys.iter().cloned(), kind(&call), group);
    let blocked = BlockedCall { call, keys, deadline, is_cancelled };
    let mut primary_wait = PrimaryWait::default();
    let mut leader_wait = LeaderWait::default();
    loop {
        let result = match DataPath::of(&client) {
            DataPath::Ordinary => primary_wait.run(&blocked, &mut waiter, session).await,
            DataPath::Transactional => {
                // This only counts the client as blocked.
                waiter.on_empty();
                Box::pin(leader_wait.run(&blocked, session)).await
            }
        };
        if let Some(result) = result {
            return result;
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
