//! Publishing messages and inspecting subscriptions. Both cover the whole cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::glob::Pattern;
use kv_core::limits::Limits;
use kv_node::redis::broker::may_see;
use kv_resp::Reply;
use kv_wire::peer::TopicKind;

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::pacer::Pacer;
use crate::session::Session;
use crate::store::Client;

/// Channels and patterns have the size limit of keys, which also bounds the cost of matching.
pub fn check_topic(topic: &[u8], limits: &Limits) -> CommandResult<()> {
    match topic.len() <= limits.key_bytes_max as usize {
        true => Ok(()),
        false => Err(CommandError::other("the channel name or pattern is too long (limits.key_bytes_max)")),
    }
}

fn check_message(client: &Client, channel: &[u8], payload: &[u8]) -> CommandResult<()> {
    client.caller.may(Need::channel(Right::Write, channel))?;
    check_size(channel, payload, &client.limits().object)
}

pub fn check_size(channel: &[u8], payload: &[u8], limits: &Limits) -> CommandResult<()> {
    check_topic(channel, limits)?;
    match payload.len() <= limits.object_bytes_max as usize {
        true => Ok(()),
        false => Err(CommandError::other("the message is too large (limits.object_bytes_max)")),
    }
}

pub fn publish(arguments: &mut Arguments, session: &Session, kind: TopicKind) -> CommandResult<Task> {
    let (client, channel, payload) = (session.client.clone(), arguments.bytes()?.clone(), arguments.bytes()?.clone());
    check_message(&client, &channel, &payload)?;
    Ok(Task::new(Scope::AfterKeys, async move {
        Ok(Reply::count(client.node().publish(client.channel.arbiter, kind, channel, payload).await as usize))
    }))
}

/// Publishes the messages of a script that has taken effect, and returns its own reply. A message that the user may
/// not publish is dropped, and the audit log records that.
pub async fn publish_from_script(client: &Client, reply: Reply) -> Reply {
    let Reply::Publishing { reply, messages } = reply else { return reply };
    for (kind, channel, payload) in messages {
        if check_message(client, &channel, &payload).is_ok() {
            client.node().publish(client.channel.arbiter, kind, channel, payload).await;
        }
    }
    *reply
}

/// `PUBSUB CHANNELS` and `SHARDCHANNELS`. Lists only those that the user may subscribe to.
pub fn channels(arguments: &mut Arguments, session: &Session, kind: TopicKind) -> CommandResult<Task> {
    let (client, pattern) = (session.client.clone(), arguments.optional().map_or(&b"*"[..], |pattern| pattern));
    arguments.end().map_err(|_| CommandError::Arity(arguments.command()))?;
    check_topic(pattern, &client.limits().object)?;
    let pattern = Pattern::new(pattern);
    Ok(Task::new(Scope::AfterKeys, async move {
        let (mut shown, mut pacer) = (vec![], Pacer::default());
        for name in client.node().topics(client.channel.arbiter, kind, None).await.into_keys() {
            pacer.pace(pattern.cost(&name)).await;
            if may_see(&client.caller, &name, None) && pattern.matches(&name) {
                shown.push(Reply::Bulk(name));
            }
        }
        Ok(Reply::Array(shown))
    }))
}

/// `PUBSUB NUMSUB` and `SHARDNUMSUB`.
pub fn numsub(arguments: &mut Arguments, session: &Session, kind: TopicKind) -> CommandResult<Task> {
    let (client, names) = (session.client.clone(), arguments.rest().to_vec());
    names.iter().try_for_each(|name| client.caller.may(Need::channel(Right::Read, name)))?;
    Ok(Task::new(Scope::AfterKeys, async move {
        let distinct: BTreeSet<Bytes> = names.iter().cloned().collect();
        let counts = client.node().topics(client.channel.arbiter, kind, Some(Vec::from_iter(distinct))).await;
        let count = |name: &Bytes| Reply::count(counts.get(name).copied().unwrap_or(0) as usize);
        Ok(Reply::Array(names.iter().flat_map(|name| [Reply::Bulk(name.clone()), count(name)]).collect()))
    }))
}

pub fn numpat(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    Ok(Task::new(Scope::AfterKeys, async move {
        Ok(Reply::count(client.node().topics(client.channel.arbiter, TopicKind::Pattern, None).await.len()))
    }))
}
