//! Delivers published messages to the subscribers that are connected to this node.
//!
//! A publisher's node sends each message to every reachable node, so no node needs to know another's subscriptions.
//!
//! A message is matched against every pattern. If that takes more than one slice of work, the message joins a backlog,
//! and so do all later ones, which keeps them in order. A task delivers one slice of the backlog per turn of its event
//! loop.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_wire::redis::TopicKind;

use crate::access::Caller;

/// Channels are authorized as the keys of this bucket.
const CHANNEL_BUCKET: &[u8] = b"redis-channels";
/// A queued message's share of the queue, and the bookkeeping of its two allocations.
const MESSAGE_OVERHEAD_BYTES: usize = 256;
/// The work of one slice, in comparisons of two bytes: less than a millisecond.
const SLICE_COST_MAX: usize = 256 << 10;
/// The work for a pattern besides its comparisons, and for each of its subscribers.
const VISIT_COST: usize = 64;

/// The permission to publish (`Write`) or to subscribe (`Read`) to a channel.
pub fn need(right: Right, channel: &[u8]) -> Need<'_> {
    Need::Key(right, CHANNEL_BUCKET, channel)
}

pub type Matcher = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// What a connection sends to its subscriber. Confirmations queue with messages, which keeps them in order.
#[derive(Clone, Debug)]
pub enum Event {
    Message {
        kind: TopicKind,
        topic: Bytes,
        channel: Bytes,
        payload: Bytes,
    },
    /// `remaining` counts the connection's subscriptions afterwards.
    Subscribed {
        kind: TopicKind,
        topic: Bytes,
        remaining: usize,
    },
    Unsubscribed {
        kind: TopicKind,
        topic: Option<Bytes>,
        remaining: usize,
    },
}

/// The events that one connection has not taken yet.
pub struct Mailbox {
    bytes_max: usize,
    state: Mutex<MailboxState>,
}

#[derive(Default)]
struct MailboxState {
    events: VecDeque<Event>,
    bytes: usize,
    waker: Option<Waker>,
}

impl Mailbox {
    pub fn new(bytes_max: usize) -> Mailbox {
        Mailbox { bytes_max, state: Mutex::default() }
    }

    pub fn push(&self, event: Event) {
        let mut state = lock(&self.state);
        if let Event::Message { channel, payload, .. } = &event {
            state.bytes = state.bytes.saturating_add(MESSAGE_OVERHEAD_BYTES + channel.len() + payload.len());
        }
        if state.bytes <= self.bytes_max {
            state.events.push_back(event);
        }
        state.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Takes all events, and wakes `waker` at the next one. `None` once an event was dropped for lack of room.
    pub fn take(&self, waker: &Waker) -> Option<VecDeque<Event>> {
        let mut state = lock(&self.state);
        (state.bytes <= self.bytes_max).then(|| {
            (state.bytes, state.waker) = (0, Some(waker.clone()));
            std::mem::take(&mut state.events)
        })
    }
}

struct Topic {
    /// For a pattern.
    matcher: Option<Matcher>,
    /// By connection ID.
    subscribers: BTreeMap<u64, (Caller, Arc<Mailbox>)>,
}

#[derive(Clone, Default)]
pub struct Broker {
    topics: Arc<Mutex<[BTreeMap<Bytes, Topic>; 3]>>,
    backlog: Arc<Mutex<Backlog>>,
}

#[derive(Default)]
struct Backlog {
    deliveries: VecDeque<Delivery>,
    /// Includes the delivery in progress, so it is zero only if no task is running.
    bytes: usize,
    has_overflowed: bool,
}

/// A published message.
pub struct Publication {
    pub kind: TopicKind,
    pub channel: Bytes,
    pub payload: Bytes,
}

/// A message on its way to the subscribers.
struct Delivery {
    message: Publication,
    /// Whether the message has been copied out of the buffer that it arrived in.
    is_detached: bool,
    /// The last pattern that has been tried, or `Unbounded` before the first slice.
    after: Bound<Bytes>,
    receivers: u64,
    on_done: Box<dyn FnOnce(u64) + Send>,
}

impl Delivery {
    fn weight(&self) -> usize {
        MESSAGE_OVERHEAD_BYTES + self.message.channel.len() + self.message.payload.len()
    }

    fn detach(&mut self) {
        if !std::mem::replace(&mut self.is_detached, true) {
            for bytes in [&mut self.message.channel, &mut self.message.payload] {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
    }

    /// Permissions are checked for each message, so a revocation applies at once.
    fn send(&mut self, kind: TopicKind, (name, topic): (&Bytes, &Topic)) {
        for (caller, mailbox) in topic.subscribers.values() {
            if caller.could(need(Right::Read, &self.message.channel)) {
                self.detach();
                let (channel, payload) = (self.message.channel.clone(), self.message.payload.clone());
                mailbox.push(Event::Message { kind, topic: name.clone(), channel, payload });
                self.receivers += 1;
            }
        }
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
    /// Queues the confirmation before any message. `remaining` counts the connection's subscriptions.
    pub fn subscribe(&self, subscription: Subscription, remaining: usize, caller: &Caller, matcher: Option<Matcher>) {
        let Subscription { connection, mailbox, kind, topic } = subscription;
        let mut topics = lock(&self.topics);
        let entry = topics[kind as usize].entry(topic.clone());
        let subscribers = &mut entry.or_insert(Topic { matcher, subscribers: BTreeMap::new() }).subscribers;
        subscribers.insert(connection, (caller.clone(), mailbox.clone()));
        mailbox.push(Event::Subscribed { kind, topic: topic.clone(), remaining });
    }

    pub fn unsubscribe(&self, Subscription { connection, kind, topic, .. }: Subscription) {
        let topics = &mut lock(&self.topics)[kind as usize];
        if let Some(Topic { subscribers, .. }) = topics.get_mut(topic) {
            subscribers.remove(&connection);
            if subscribers.is_empty() {
                topics.remove(topic);
            }
        }
    }

    /// Calls `on_done` with the number of receivers. Drops the message if the backlog exceeds `backlog_bytes_max`.
    pub fn deliver(&self, message: Publication, backlog_bytes_max: usize, on_done: impl FnOnce(u64) + Send + 'static) {
        let mut delivery =
            Delivery { message, is_detached: false, after: Bound::Unbounded, receivers: 0, on_done: Box::new(on_done) };
        let is_next = lock(&self.backlog).bytes == 0;
        if is_next && self.advance(&mut delivery) {
            return (delivery.on_done)(delivery.receivers);
        }
        delivery.detach();
        let mut backlog = lock(&self.backlog);
        if backlog.bytes > backlog_bytes_max {
            if !std::mem::replace(&mut backlog.has_overflowed, true) {
                log::warn!(
                    "dropping published messages: those that wait to be matched against patterns exceed \
                     limits.link_queue_bytes_max; subscribe to fewer patterns"
                );
            }
            return (delivery.on_done)(delivery.receivers);
        }
        let is_idle = backlog.bytes == 0;
        backlog.bytes += delivery.weight();
        if is_idle {
            actix_rt::spawn(self.clone().drain(delivery));
        } else {
            backlog.deliveries.push_back(delivery);
        }
    }

    async fn drain(self, mut delivery: Delivery) {
        loop {
            tokio::task::yield_now().await;
            if !self.advance(&mut delivery) {
                continue;
            }
            let bytes = delivery.weight();
            (delivery.on_done)(delivery.receivers);
            let mut backlog = lock(&self.backlog);
            backlog.bytes -= bytes;
            match backlog.deliveries.pop_front() {
                Some(next) => delivery = next,
                None => return *backlog = Backlog::default(),
            }
        }
    }

    /// Does one slice of a delivery, and returns whether it was the last.
    fn advance(&self, delivery: &mut Delivery) -> bool {
        let (kind, channel) = (delivery.message.kind, delivery.message.channel.clone());
        let topics = lock(&self.topics);
        if delivery.after == Bound::Unbounded
            && let Some(topic) = topics[kind as usize].get_key_value(&channel)
        {
            delivery.send(kind, topic);
        }
        if kind != TopicKind::Channel {
            return true;
        }
        let (mut candidates, mut cost) = (vec![], 0);
        for (name, topic) in topics[TopicKind::Pattern as usize].range((delivery.after.clone(), Bound::Unbounded)) {
            candidates.extend(topic.matcher.clone().map(|matches| (name.clone(), matches)));
            cost += VISIT_COST * (1 + topic.subscribers.len()) + channel.len() * name.len().min(channel.len());
            if cost >= SLICE_COST_MAX {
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
        cost < SLICE_COST_MAX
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
