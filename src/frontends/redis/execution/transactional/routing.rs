//! Runs the commands that were planned for a shard which a resharding has replaced. None of them has had an effect.
//!
//! The connection queues no command for the new shards until these are done, so each key keeps its order.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kv_core::database::database_of;
use kv_core::shard::Shard;
use kv_node::runtime::env::now;
use kv_resp::{Protocol, Reply};

use super::forward::{fails_whole_request, run_commands};
use super::forwarded::Forwarded;
use super::sharding::{Destination, destination};
use crate::error::{CommandResult, failure_reply};
use crate::execution::plan::Plan;
use crate::session::Session;
use crate::store::{Client, unexpected_answer};

/// Returns the replies of the first calls, and at least one.
pub async fn run(client: &Client, calls: Vec<(Forwarded, Protocol)>) -> Vec<Reply> {
    let mut by_shard = BTreeMap::<Shard, (Vec<usize>, Vec<(Forwarded, Protocol)>)>::new();
    for (position, (forwarded, protocol)) in calls.into_iter().enumerate() {
        match destination(&forwarded.call, client) {
            // All must be for the same number of shards, or two requests could be for one key.
            Ok(Destination::One(shard)) if by_shard.keys().all(|other| other.count == shard.count) => {
                let (positions, calls) = by_shard.entry(shard).or_default();
                positions.push(position);
                calls.push((Forwarded { shard, ..forwarded }, protocol));
            }
            _ if position > 0 => break,
            other => {
                let reply = async { run_alone(client, other?, forwarded, protocol).await };
                return vec![reply.await.unwrap_or_else(Reply::from)];
            }
        }
    }
    let results = join_all(by_shard.values().map(|(_, calls)| run_all(client, calls))).await;
    let positions = by_shard.into_values().flat_map(|(positions, _)| positions);
    BTreeMap::from_iter(positions.zip(results.into_iter().flatten())).into_values().collect()
}

async fn run_all(client: &Client, calls: &[(Forwarded, Protocol)]) -> Vec<Reply> {
    let mut replies = vec![];
    while replies.len() < calls.len() {
        let began = now();
        let rest = &calls[replies.len()..];
        match run_commands(client, rest.iter().map(|(forwarded, protocol)| (forwarded, *protocol))).await {
            Ok(more) if !more.is_empty() => replies.extend(more),
            result => {
                let failure = result.err().unwrap_or_else(unexpected_answer);
                let count = if fails_whole_request(&failure, began, client) { rest.len() } else { 1 };
                replies.extend(vec![failure_reply(failure); count]);
            }
        }
    }
    replies
}

async fn run_alone(
    client: &Client,
    destination: Destination,
    forwarded: Forwarded,
    protocol: Protocol,
) -> CommandResult {
    let mut session = Session::of(client.clone());
    session.protocol = protocol;
    session.database = database_of(&client.bucket).unwrap_or(0);
    match destination.apply(Plan::Forward(forwarded), &session) {
        Plan::Reply(reply) => Ok(reply),
        Plan::Task(task) => Ok(task.reply.await),
        Plan::Scatter(parts) => Ok(parts.run(client).await.finish()),
        _ => Err(unexpected_answer().into()),
    }
}
