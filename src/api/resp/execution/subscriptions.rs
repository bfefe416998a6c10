//! A connection's pub/sub subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::api::resp::commands::pubsub::check_topic;
use crate::api::resp::error::{CommandError, CommandResult};
use crate::api::resp::protocol::Reply;
use crate::api::resp::semantics::glob::Pattern;
use crate::api::resp::session::Session;
use crate::core::access::Right;
use crate::node::redis::RedisState;
use crate::node::redis::broker::{Event, Mailbox, Matcher, Subscription, need};
use crate::wire::redis::TopicKind;

const KINDS: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard];
/// A subscription's share of the maps here and in the broker.
const SUBSCRIPTION_BYTES: usize = 1024;

/// Confirmations go through the mailbox, so these commands have no reply of their own. Dropping this unsubscribes.
pub struct Subscriptions {
    connection: u64,
    redis: Arc<RedisState>,
    pub mailbox: Arc<Mailbox>,
    topics: [BTreeSet<Bytes>; 3],
    bytes: usize,
}

impl Subscriptions {
    pub fn new(session: &Session) -> Subscriptions {
        let mailbox = Arc::new(Mailbox::new(session.client.limits().link_queue_bytes_max as usize));
        let redis = session.node().redis.clone();
        Subscriptions { connection: session.id, redis, mailbox, topics: Default::default(), bytes: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.topics.iter().all(BTreeSet::is_empty)
    }

    /// Subscribes to all topics or to none. A pattern needs the permission for its literal prefix.
    pub fn subscribe(&mut self, kind: TopicKind, topics: &[Bytes], session: &Session) -> CommandResult<()> {
        let (caller, limits) = (session.caller(), session.client.limits());
        if self.bytes + topics.iter().map(weight).sum::<usize>() > limits.message_bytes_max as usize {
            return Err(CommandError::other("too many subscriptions (limits.message_bytes_max)"));
        }
        let compile = |topic: &Bytes| -> CommandResult<Option<Pattern>> {
            check_topic(topic, &limits.object)?;
            let pattern = (kind == TopicKind::Pattern).then(|| Pattern::new(topic));
            caller.may(need(Right::Read, pattern.as_ref().map_or(&topic[..], |pattern| pattern.prefix())))?;
            Ok(pattern)
        };
        let patterns: Vec<_> = topics.iter().map(compile).collect::<Result<_, _>>()?;
        for (topic, pattern) in topics.iter().zip(patterns) {
            // A slice would keep the connection's whole read buffer alive.
            let topic = Bytes::copy_from_slice(topic);
            if self.topics[kind as usize].insert(topic.clone()) {
                self.bytes += weight(&topic);
            }
            let matcher = pattern.map(|pattern| -> Matcher { Box::new(move |channel| pattern.matches(channel)) });
            self.redis.broker.subscribe(self.describe(kind, &topic), caller, matcher);
        }
        Ok(())
    }

    /// No `topics` means all of the kind.
    pub fn unsubscribe(&mut self, kind: TopicKind, topics: &[Bytes]) {
        let topics =
            if topics.is_empty() { self.topics[kind as usize].iter().cloned().collect() } else { topics.to_vec() };
        if topics.is_empty() {
            self.mailbox.push(Event::Unsubscribed { kind, topic: None, remaining: self.count(kind) });
        }
        for topic in &topics {
            if self.topics[kind as usize].remove(topic) {
                self.bytes -= weight(topic);
            }
            self.redis.broker.unsubscribe(self.describe(kind, topic));
        }
    }

    fn describe<'a>(&'a self, kind: TopicKind, topic: &'a Bytes) -> Subscription<'a> {
        Subscription { connection: self.connection, mailbox: &self.mailbox, kind, topic, remaining: self.count(kind) }
    }

    /// Redis counts shard channels apart from the rest.
    fn count(&self, kind: TopicKind) -> usize {
        let [channels, patterns, shards] = self.topics.each_ref().map(BTreeSet::len);
        if kind == TopicKind::Shard { shards } else { channels + patterns }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        KINDS.into_iter().for_each(|kind| self.unsubscribe(kind, &[]));
    }
}

fn weight(topic: &Bytes) -> usize {
    SUBSCRIPTION_BYTES + topic.len()
}

impl From<Event> for Reply {
    fn from(event: Event) -> Reply {
        let name = |names: [&'static str; 3], kind: TopicKind| Reply::Bulk(names[kind as usize].into());
        Reply::Push(match event {
            Event::Message { kind, topic, channel, payload } => {
                let parts = (kind == TopicKind::Pattern).then_some(topic).into_iter().chain([channel, payload]);
                [name(["message", "pmessage", "smessage"], kind)].into_iter().chain(parts.map(Reply::Bulk)).collect()
            }
            Event::Subscribed { kind, topic, remaining } => {
                vec![name(["subscribe", "psubscribe", "ssubscribe"], kind), Reply::Bulk(topic), Reply::count(remaining)]
            }
            Event::Unsubscribed { kind, topic, remaining } => {
                let name = name(["unsubscribe", "punsubscribe", "sunsubscribe"], kind);
                vec![name, Reply::maybe(topic), Reply::count(remaining)]
            }
        })
    }
}
