//! Delivers published messages to the subscribers that are connected to this node.
//!
//! A message is matched against every pattern. Messages that take more than one slice of work join a backlog, and so do
//! all later ones, which keeps them in order. A task delivers one slice of the backlog per turn of its event loop.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::sync::lock;
use kv_core::topic_filter::{Slot, channel_slot};
use kv_wire::peer::TopicKind;
use kv_wire::publication::Publication;

use super::mailbox::{Event, Mailbox};
use super::own_filter::{FilterVersion, OwnFilter};
use crate::clients::access::Caller;
use crate::runtime::env::{Moment, now};
use crate::runtime::tasks;

/// Each node publishes on this channel for its own Sentinel clients.
pub(super) const SWITCH_CHANNEL: Bytes = Bytes::from_static(b"+switch-master");
/// The work of one slice, in comparisons of two bytes: less than a millisecond.
const SLICE_COST_MAX: usize = 256 << 10;
/// The work for a pattern besides its comparisons.
const VISIT_COST: usize = 64;
/// The work for a message, and for each of its receivers.
const SEND_COST: usize = 256;

/// Whether a user may see a message, or without a payload, the name of its channel. A keyspace notification also needs
/// the permission to read its key.
pub fn may_see(caller: &Caller, channel: &[u8], payload: Option<&[u8]>) -> bool {
    caller.could(Need::SeeChannel(channel))
        && notified_key(caller, channel, payload)
            .is_none_or(|(bucket, name)| caller.could(Need::SeeName(&bucket, name)))
}

/// The bucket and the name of the key that a keyspace notification is about.
fn notified_key<'a>(caller: &Caller, channel: &'a [u8], payload: Option<&'a [u8]>) -> Option<(Vec<u8>, &'a [u8])> {
    let of_key = channel.strip_prefix(b"__keyspace@");
    let rest = of_key.or_else(|| channel.strip_prefix(b"__keyevent@"))?;
    let (database, rest) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit())?);
    let subject = rest.strip_prefix(b"__:")?;
    let bucket = if database == b"0" { caller.database_zero().bucket().into() } else { [b"db", database].concat() };
    Some((bucket, if of_key.is_some() { subject } else { payload? }))
}

fn close_unless_allowed(mailbox: &Mailbox, need: Need) {
    if !mailbox.caller().could(need) {
        mailbox.close("the secret or the permission of its subscription was revoked");
    }
}

pub type Matcher = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

struct Topic {
    /// For a pattern.
    matcher: Option<Matcher>,
    /// Its slot in the filter, unless other nodes send its messages anyway.
    slot: Option<Slot>,
    version: FilterVersion,
    /// By connection ID.
    subscribers: BTreeMap<u64, Arc<Mailbox>>,
}

#[derive(Clone, Default)]
pub struct Broker {
    topics: Arc<Mutex<[BTreeMap<Bytes, Topic>; 3]>>,
    backlog: Arc<Mutex<Backlog>>,
    pub(crate) filter: Arc<OwnFilter>,
}

#[derive(Default)]
struct Backlog {
    /// Each with the time at which it has joined the backlog.
    deliveries: VecDeque<(Moment, Delivery)>,
    /// Without the delivery in progress.
    bytes: usize,
    /// When the delivery in progress has joined the backlog. `None` while no task drains it.
    since: Option<Moment>,
}

/// Messages on their way to the subscribers.
struct Delivery {
    /// The first is in progress.
    messages: VecDeque<Publication>,
    /// Newer topics do not get these messages, because their publisher may skip the following ones.
    version_max: FilterVersion,
    /// Limits the receivers to those with TLS, or to those without.
    is_encrypted: Option<bool>,
    /// The last pattern that has been tried for it, or `Unbounded` if it has not been begun.
    after: Bound<Bytes>,
    /// For each message, including those that are done.
    receivers: Vec<u64>,
    /// The work of the current slice.
    cost: usize,
    on_done: Box<dyn FnOnce(Vec<u64>) + Send>,
}

impl Delivery {
    fn new(messages: Vec<Publication>, version_max: FilterVersion, on_done: Box<dyn FnOnce(Vec<u64>) + Send>) -> Self {
        let receivers = vec![0; messages.len()];
        let messages = messages.into();
        Delivery { messages, version_max, is_encrypted: None, after: Bound::Unbounded, receivers, cost: 0, on_done }
    }

    fn weight(&self) -> usize {
        self.messages.iter().map(Publication::weight).sum()
    }

    /// Permissions are checked for each message, so a revocation applies at once.
    fn send(&mut self, kind: TopicKind, (name, topic): (&Bytes, &Topic)) {
        if topic.version > self.version_max {
            return;
        }
        let Publication { channel, payload, .. } = &self.messages[0];
        let index = self.receivers.len() - self.messages.len();
        for mailbox in topic.subscribers.values() {
            if self.is_encrypted.is_some_and(|is_encrypted| is_encrypted != mailbox.caller().is_encrypted()) {
                continue;
            }
            if !may_see(&mailbox.caller(), channel, Some(payload)) {
                close_unless_allowed(mailbox, Need::SeeChannel(channel));
                continue;
            }
            mailbox.push(Event::Message {
                kind,
                topic: name.clone(),
                channel: channel.clone(),
                payload: payload.clone(),
            });
            self.receivers[index] += 1;
        }
        // The payload counts so that a connection can send one slice before it gets the next.
        self.cost += SEND_COST * topic.subscribers.len() + payload.len();
    }

    fn finish(self) {
        (self.on_done)(self.receivers);
    }
}

/// A connection's subscription to one topic.
pub struct Subscription<'a> {
    pub connection: u64,
    pub mailbox: &'a Arc<Mailbox>,
    pub kind: TopicKind,
    pub topic: &'a Bytes,
}

impl Broker {
    /// Queues the confirmation before any message. `remaining` counts the connection's subscriptions. A pattern comes
    /// with the slot of its prefix.
    pub fn subscribe(&self, subscription: Subscription, remaining: usize, pattern: Option<(Matcher, Slot)>) {
        let Subscription { connection, mailbox, kind, topic } = subscription;
        let mut topics = lock(&self.topics);
        let Topic { subscribers, version, .. } = topics[kind as usize].entry(topic.clone()).or_insert_with(|| {
            let (matcher, slot) = pattern.unzip();
            let slot = slot.or_else(|| (*topic != SWITCH_CHANNEL).then(|| channel_slot(topic)));
            let version = slot.map_or(0, |slot| {
                self.filter.keep_nonempty();
                self.filter.add(slot)
            });
            Topic { matcher, slot, version, subscribers: BTreeMap::new() }
        });
        subscribers.insert(connection, mailbox.clone());
        mailbox.push(Event::Subscribed { kind, topic: topic.clone(), remaining, version: *version });
    }

    pub fn unsubscribe(&self, Subscription { connection, kind, topic, .. }: Subscription) {
        let topics = &mut lock(&self.topics)[kind as usize];
        if let Some(Topic { subscribers, slot, .. }) = topics.get_mut(topic) {
            subscribers.remove(&connection);
            if subscribers.is_empty() {
                slot.iter().for_each(|slot| self.filter.remove(*slot));
                topics.remove(topic);
            }
        }
    }

    /// Closes the connections of all subscribers that may have missed a message.
    pub(super) fn disconnect_all(&self, reason: &'static str) {
        for (_, topic) in lock(&self.topics).iter().flatten().filter(|(name, _)| **name != SWITCH_CHANNEL) {
            topic.subscribers.values().for_each(|mailbox| mailbox.close(reason));
        }
    }

    /// Lets subscribers with a revoked secret connect again before they miss a message.
    pub(super) fn disconnect_revoked(&self) {
        for topic in lock(&self.topics).iter().flat_map(BTreeMap::values) {
            for mailbox in topic.subscribers.values() {
                close_unless_allowed(mailbox, Need::Login);
            }
        }
    }

    /// Calls `on_done` with each message's number of receivers. Disconnects the subscribers instead of exceeding
    /// `backlog_bytes_max`.
    pub(super) fn deliver(
        &self,
        messages: Vec<Publication>,
        version_max: FilterVersion,
        backlog_bytes_max: usize,
        on_done: impl FnOnce(Vec<u64>) + Send + 'static,
    ) {
        self.start(Delivery::new(messages, version_max, Box::new(on_done)), backlog_bytes_max);
    }

    /// Delivers a message with an address, which suits only the subscribers with TLS or only those without.
    pub(super) fn announce(&self, message: Publication, is_encrypted: bool, backlog_bytes_max: usize) {
        let mut delivery = Delivery::new(vec![message], FilterVersion::MAX, Box::new(drop));
        delivery.is_encrypted = Some(is_encrypted);
        self.start(delivery, backlog_bytes_max);
    }

    fn start(&self, mut delivery: Delivery, backlog_bytes_max: usize) {
        let is_next = delivery.messages.is_empty() || self.backlog_since().is_none();
        if is_next && self.advance(&mut delivery) {
            return delivery.finish();
        }
        let mut backlog = lock(&self.backlog);
        if backlog.since.is_none() {
            backlog.since = Some(now());
            tasks::spawn(self.clone().drain(delivery));
        } else if backlog.bytes <= backlog_bytes_max {
            backlog.bytes += delivery.weight();
            backlog.deliveries.push_back((now(), delivery));
        } else {
            self.disconnect_all(
                "the messages that wait to be matched against patterns exceed limits.link_queue_bytes_max; subscribe \
                 to fewer patterns",
            );
            delivery.finish();
        }
    }

    /// When the oldest message that still waits to be matched has arrived.
    pub(super) fn backlog_since(&self) -> Option<Moment> {
        lock(&self.backlog).since
    }

    async fn drain(self, mut delivery: Delivery) {
        loop {
            tokio::task::yield_now().await;
            if !self.advance(&mut delivery) {
                continue;
            }
            delivery.finish();
            let mut backlog = lock(&self.backlog);
            let Some((since, next)) = backlog.deliveries.pop_front() else {
                *backlog = Backlog::default();
                return;
            };
            backlog.since = Some(since);
            delivery = next;
            backlog.bytes -= delivery.weight();
        }
    }

    /// Does one slice of a delivery, and returns whether it was the last.
    fn advance(&self, delivery: &mut Delivery) -> bool {
        delivery.cost = 0;
        while !delivery.messages.is_empty() && delivery.cost < SLICE_COST_MAX && self.advance_first(delivery) {
            delivery.messages.pop_front();
            delivery.cost += SEND_COST;
        }
        delivery.messages.is_empty()
    }

    /// Returns whether the first message is done.
    fn advance_first(&self, delivery: &mut Delivery) -> bool {
        let (kind, channel) = (delivery.messages[0].kind, delivery.messages[0].channel.clone());
        let topics = lock(&self.topics);
        if delivery.after == Bound::Unbounded
            && let Some(topic) = topics[kind as usize].get_key_value(&channel)
        {
            delivery.send(kind, topic);
        }
        if kind != TopicKind::Channel {
            return true;
        }
        let (mut candidates, after) = (vec![], std::mem::replace(&mut delivery.after, Bound::Unbounded));
        for (name, topic) in topics[TopicKind::Pattern as usize].range((after, Bound::Unbounded)) {
            candidates.extend(topic.matcher.clone().map(|matches| (name.clone(), matches)));
            delivery.cost += VISIT_COST * (1 + topic.subscribers.len()) + channel.len() * name.len().min(channel.len());
            if delivery.cost >= SLICE_COST_MAX {
                delivery.after = Bound::Excluded(name.clone());
                break;
            }
        }
        // One match can take milliseconds, and the other event loops need the lock.
        drop(topics);
        for (name, _) in candidates.iter().filter(|(_, matches)| matches(&channel)) {
            if let Some(topic) = lock(&self.topics)[TopicKind::Pattern as usize].get_key_value(name) {
                delivery.send(TopicKind::Pattern, topic);
            }
        }
        delivery.after == Bound::Unbounded
    }

    /// What a delivery would count now. `None` if that takes more than one slice of work.
    pub(super) fn count_receivers(&self, kind: TopicKind, channel: &[u8], version_max: FilterVersion) -> Option<u64> {
        let topics = lock(&self.topics);
        let count = |topic: &Topic| if topic.version <= version_max { topic.subscribers.len() as u64 } else { 0 };
        let mut receivers = topics[kind as usize].get(channel).map_or(0, count);
        if kind != TopicKind::Channel {
            return Some(receivers);
        }
        let mut cost = 0;
        for (name, topic) in &topics[TopicKind::Pattern as usize] {
            cost += VISIT_COST + channel.len() * name.len().min(channel.len());
            if cost > SLICE_COST_MAX {
                return None;
            }
            if topic.matcher.as_ref().is_some_and(|matches| matches(channel)) {
                receivers += count(topic);
            }
        }
        Some(receivers)
    }

    /// How many topics have a subscriber on this node.
    pub fn topic_count(&self, kind: TopicKind) -> usize {
        lock(&self.topics)[kind as usize].len()
    }

    /// The subscriber counts of the named topics, or of all. Topics without subscribers are left out.
    pub fn topics(&self, kind: TopicKind, names: Option<&[Bytes]>) -> Vec<(Bytes, u64)> {
        let topics = &lock(&self.topics)[kind as usize];
        let count = |(name, topic): (&Bytes, &Topic)| (name.clone(), topic.subscribers.len() as u64);
        match names {
            Some(names) => names.iter().filter_map(|name| topics.get_key_value(name)).map(count).collect(),
            None => topics.iter().map(count).collect(),
        }
    }
}
