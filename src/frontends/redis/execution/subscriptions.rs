//! A connection's pub/sub subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::glob::Pattern;
use kv_core::topic_filter::prefix_slot;
use kv_node::redis::RedisState;
use kv_node::redis::broker::{Matcher, Subscription};
use kv_node::redis::mailbox::{Event, Mailbox};
use kv_resp::Reply;
use kv_wire::peer::TopicKind;

use crate::commands::pubsub::check_topic;
use crate::error::{CommandError, CommandResult};
use crate::pacer::Pacer;
use crate::session::Session;

const KINDS: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard];
/// A subscription's share of the maps here and in the broker.
const SUBSCRIPTION_BYTES: usize = 1024;

/// Confirmations go through the mailbox, so these commands have no reply of their own. Dropping this unsubscribes.
pub struct Subscriptions {
    connection: u64,
    redis: Arc<RedisState>,
    pub mailbox: Arc<Mailbox>,
    /// With the memory of each subscription.
    topics: [BTreeMap<Bytes, usize>; 3],
    bytes: usize,
}

impl Subscriptions {
    pub fn new(session: &Session) -> Subscriptions {
        let mailbox =
            Arc::new(Mailbox::new(session.caller().clone(), session.client.limits().link_queue_bytes_max as usize));
        let redis = session.node().redis.clone();
        Subscriptions { connection: session.id, redis, mailbox, topics: Default::default(), bytes: 0 }
    }

    pub fn counts(&self) -> [usize; 3] {
        self.topics.each_ref().map(BTreeMap::len)
    }

    pub fn is_empty(&self) -> bool {
        self.topics.iter().all(BTreeMap::is_empty)
    }

    /// Subscribes to all topics or to none. A pattern needs the permission for its literal prefix.
    pub async fn subscribe(&mut self, kind: TopicKind, topics: &[Bytes], session: &Session) -> CommandResult<()> {
        let (caller, limits) = (session.caller(), session.client.limits());
        let (mut patterns, mut bytes, mut pacer) = (vec![], self.bytes, Pacer::default());
        for topic in topics {
            check_topic(topic, &limits.object)?;
            let pattern = (kind == TopicKind::Pattern).then(|| Pattern::new(topic));
            caller.may(Need::channel(Right::Read, pattern.as_ref().map_or(&topic[..], |pattern| pattern.prefix())))?;
            let weight = weight(topic, pattern.as_ref());
            bytes += weight;
            if bytes > limits.message_bytes_max as usize {
                return Err(CommandError::other("too many subscriptions (limits.message_bytes_max)"));
            }
            patterns.push((pattern, weight));
            pacer.pace(weight).await;
        }
        for (topic, (pattern, weight)) in topics.iter().zip(patterns) {
            // An argument may have spare capacity.
            let topic = Bytes::copy_from_slice(topic);
            if self.topics[kind as usize].insert(topic.clone(), weight).is_none() {
                self.bytes += weight;
            }
            let slot = pattern.as_ref().map(|pattern| prefix_slot(pattern.prefix()));
            let matcher = pattern.map(|pattern| -> Matcher { Arc::new(move |channel| pattern.matches(channel)) });
            self.redis.broker.subscribe(self.describe(kind, &topic), self.count(kind), matcher.zip(slot));
            pacer.pace(weight).await;
        }
        Ok(())
    }

    /// No `topics` means all of the kind.
    pub async fn unsubscribe(&mut self, kind: TopicKind, topics: &[Bytes]) {
        if topics.is_empty() && self.topics[kind as usize].is_empty() {
            return self.mailbox.push(Event::Unsubscribed { kind, topic: None, remaining: self.count(kind) });
        }
        let (mut named, mut pacer) = (topics.iter().cloned(), Pacer::default());
        while let Some(topic) = if topics.is_empty() { self.first(kind) } else { named.next() } {
            self.remove(kind, &topic);
            let bytes = topic.len();
            self.mailbox.push(Event::Unsubscribed { kind, topic: Some(topic), remaining: self.count(kind) });
            pacer.pace(bytes).await;
        }
    }

    /// Like dropping, but in slices.
    pub async fn end(mut self) {
        let mut pacer = Pacer::default();
        while self.remove_any() {
            pacer.pace(0).await;
        }
    }

    fn first(&self, kind: TopicKind) -> Option<Bytes> {
        self.topics[kind as usize].keys().next().cloned()
    }

    fn remove_any(&mut self) -> bool {
        let Some((kind, topic)) = KINDS.into_iter().find_map(|kind| Some((kind, self.first(kind)?))) else {
            return false;
        };
        self.remove(kind, &topic);
        true
    }

    fn remove(&mut self, kind: TopicKind, topic: &Bytes) {
        if let Some(weight) = self.topics[kind as usize].remove(topic) {
            self.bytes -= weight;
            self.redis.broker.unsubscribe(self.describe(kind, topic));
        }
    }

    fn describe<'a>(&'a self, kind: TopicKind, topic: &'a Bytes) -> Subscription<'a> {
        Subscription { connection: self.connection, mailbox: &self.mailbox, kind, topic }
    }

    /// Redis counts shard channels apart from the rest.
    fn count(&self, kind: TopicKind) -> usize {
        let [channels, patterns, shards] = self.counts();
        if kind == TopicKind::Shard { shards } else { channels + patterns }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        while self.remove_any() {}
    }
}

fn weight(topic: &Bytes, pattern: Option<&Pattern>) -> usize {
    let bytes = topic.len() + pattern.map_or(0, Pattern::heap_bytes);
    // The allocator rounds a size up by at most a quarter.
    SUBSCRIPTION_BYTES + bytes + bytes / 4
}

pub fn push_reply(event: Event) -> Reply {
    let name = |names: [&'static str; 3], kind: TopicKind| Reply::Bulk(names[kind as usize].into());
    Reply::Push(match event {
        Event::Message { kind, topic, channel, payload } => {
            let parts = (kind == TopicKind::Pattern).then_some(topic).into_iter().chain([channel, payload]);
            [name(["message", "pmessage", "smessage"], kind)].into_iter().chain(parts.map(Reply::Bulk)).collect()
        }
        Event::Subscribed { kind, topic, remaining, .. } => {
            vec![name(["subscribe", "psubscribe", "ssubscribe"], kind), Reply::Bulk(topic), Reply::count(remaining)]
        }
        Event::Unsubscribed { kind, topic, remaining } => {
            let name = name(["unsubscribe", "punsubscribe", "sunsubscribe"], kind);
            vec![name, Reply::maybe(topic), Reply::count(remaining)]
        }
    })
}
