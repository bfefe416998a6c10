//! Sends commands to their shards, and to the new ones if a resharding has replaced those.

use std::collections::BTreeMap;
use std::iter::once;

use bytes::BytesMut;
use futures_util::FutureExt;
use futures_util::future::join_all;
use kv_core::database::database_number;
use kv_core::request::{Failure, Kind};
use kv_core::shard::Shard;
use kv_node::runtime::env::now;
use kv_resp::{Protocol, Reply};

use super::forward::{fails_whole_request, is_plain_read, resubmit};
use super::forwarded::Forwarded;
use super::scatter::{self, Parts};
use super::sharding::{Destination, destination};
use crate::arguments::weight;
use crate::commands::{Scope, Task};
use crate::error::{CommandResult, failure_reply};
use crate::execution::plan::Plan;
use crate::execution::script_inputs::weight_of;
use crate::session::Session;
use crate::store::{Client, unexpected_answer};
use crate::table::{Gather, Handler};

/// For the copies in one request.
const SHARED_SUBSCRIPTION_BYTES_MAX: usize = 256 << 10;

impl Destination {
    /// Adapts a plan for a bucket with one shard.
    #[inline(always)]
    pub fn apply(self, plan: Plan, session: &Session) -> Plan {
        if self == Destination::One(Shard::ONLY) {
            return plan;
        }
        match plan {
            Plan::Forward(forwarded) => self.route(forwarded, session).unwrap_or_else(Plan::from),
            plan => plan,
        }
    }

    /// Only a command for known shards joins their queues. The others run alone, which keeps the order of each key.
    fn route(self, forwarded: Forwarded, session: &Session) -> CommandResult<Plan> {
        let client = session.client.clone();
        let protocol = session.protocol;
        Ok(Plan::Task(match self {
            Destination::One(shard) => return Ok(Plan::Forward(Forwarded { shard, ..forwarded })),
            Destination::Any => Task::new(Scope::AllKeys, async move {
                let forwarded = Forwarded { shard: client.any_shard()?, ..forwarded };
                Ok(run_commands(&client, once((&forwarded, protocol))).await?.pop().ok_or_else(unexpected_answer)?)
            }),
            Destination::Several if scatter::is_small(&forwarded.call) => {
                return Ok(Plan::Scatter(Parts::of(&forwarded.call, &client)?.into()));
            }
            Destination::Several => Task::new(Scope::AllKeys, scatter::split(client, forwarded.call)),
            Destination::All
                if let Some(Gather::Cursor | Gather::Task | Gather::Steps) = forwarded.call.command.gather
                    && let Handler::Task(function) = forwarded.call.command.handler =>
            {
                function(&mut forwarded.call.arguments(), session)?
            }
            Destination::All => Task::new(Scope::AllKeys, scatter::broadcast(client, forwarded.call)),
        }))
    }
}

/// Returns the replies of the first calls. The others had no effect. All must be for the same shard.
pub async fn run_commands(
    client: &Client,
    calls: impl Iterator<Item = (&Forwarded, Protocol)> + Clone,
) -> Result<Vec<Reply>, Failure> {
    let mut steps = BytesMut::with_capacity(calls.clone().map(|(one, _)| weight(&one.call.words)).sum());
    let reads = calls.clone().map(|(one, _)| is_plain_read(&one.call));
    let kind = if reads.clone().all(|is_read| is_read) { Kind::Read } else { Kind::Write };
    for (one, protocol) in calls.clone() {
        one.encode(protocol, &mut steps);
    }
    let Some((first, protocol)) = calls.clone().next() else { return Ok(vec![]) };
    let mut result = client.submit_mixed(first.shard, steps.freeze(), kind, reads, None).await;
    if result.as_ref().is_ok_and(|replies| replies.resend.is_some()) {
        let encode = |completed: &[(Forwarded, Protocol)], out: &mut BytesMut| {
            completed[0].0.encode(protocol, out);
            encode_with_subscriptions_of(&completed[0].0, calls.clone().skip(1), out);
        };
        result = Box::pin(resubmit(client, first.shard, kind, result?, &mut [(first.clone(), protocol)], encode)).await;
    }
    match result {
        Ok(replies) => Ok(replies.replies.map(Reply::Encoded).collect()),
        Err(failure) if client.is_resharded(first.shard, &failure) => {
            let calls = calls.map(|(one, protocol)| (one.clone(), protocol)).collect();
            Ok(reroute(client, calls).boxed_local().await)
        }
        Err(failure) => Err(failure),
    }
}

/// Like [`run_commands`], but a failure becomes the reply of the calls that it concerns, so at least one is answered.
pub async fn answer_some(client: &Client, calls: impl Iterator<Item = (&Forwarded, Protocol)> + Clone) -> Vec<Reply> {
    let began = now();
    let failure = match run_commands(client, calls.clone()).await {
        Ok(replies) if !replies.is_empty() => return replies,
        result => result.err().unwrap_or_else(unexpected_answer),
    };
    let count = if fails_whole_request(&failure, began, client) { calls.count() } else { 1 };
    vec![failure_reply(failure); count]
}

/// Lets the rest of a pipeline use the subscriptions that were looked up for its first script, so that they share a
/// commit. All these calls had arrived by then, so the counts are as current for them. Without any, it encodes nothing.
fn encode_with_subscriptions_of<'a>(
    first: &Forwarded,
    rest: impl Iterator<Item = (&'a Forwarded, Protocol)>,
    out: &mut BytesMut,
) {
    let Some(known) = first.inputs.as_ref().and_then(|inputs| inputs.subscriptions.as_ref()) else { return };
    let Some(calls_max) = SHARED_SUBSCRIPTION_BYTES_MAX.checked_div(weight_of(known)) else { return };
    for (one, protocol) in rest.take(calls_max) {
        let mut one = one.clone();
        if let Some(inputs) = &mut one.inputs {
            inputs.subscriptions = Some(known.clone());
        }
        one.encode(protocol, out);
    }
}

/// Runs calls that had no effect in a former shard. Returns the replies of the first ones, and at least one.
///
/// The connection queues no command for the new shards until these are done, so each key keeps its order.
async fn reroute(client: &Client, calls: Vec<(Forwarded, Protocol)>) -> Vec<Reply> {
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
        let rest = calls[replies.len()..].iter().map(|(forwarded, protocol)| (forwarded, *protocol));
        replies.extend(answer_some(client, rest).await);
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
    session.database = database_number(&client.bucket).unwrap_or(0);
    match destination.apply(Plan::Forward(forwarded), &session) {
        Plan::Reply(reply) => Ok(reply),
        Plan::Task(task) => Ok(task.reply.await),
        Plan::Scatter(parts) => Ok(parts.run(client).await.finish()),
        _ => Err(unexpected_answer().into()),
    }
}
