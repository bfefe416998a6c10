//! Delivers published messages to the subscribers that are connected to this node.
//!
//! A publisher's node sends each message to every reachable node, so no node needs to know another's subscriptions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use bytes::Bytes;

use crate::core::access::{Need, Right};
use crate::node::access::Caller;
use crate::wire::redis::TopicKind;

/// Channels are authorized as the keys of this bucket.
const CHANNEL_BUCKET: &[u8] = b"redis-channels";
/// A queued message's share of the queue, and the bookkeeping of its two allocations.
const MESSAGE_OVERHEAD_BYTES: usize = 256;

/// The permission to publish (`Write`) or to subscribe (`Read`) to a channel.
pub(crate) fn need(right: Right, channel: &[u8]) -> Need<'_> {
    Need::Key(right, CHANNEL_BUCKET, channel)
}

pub(crate) type Matcher = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// What a connection sends to its subscriber. Confirmations queue with messages, which keeps them in order.
#[derive(Clone, Debug)]
pub(crate) enum Event {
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
pub(crate) struct Mailbox {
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

#[derive(Default)]
pub(crate) struct Broker(Mutex<[BTreeMap<Bytes, Topic>; 3]>);

/// A connection's subscription to one topic.
pub(crate) struct Subscription<'a> {
    pub connection: u64,
    pub mailbox: &'a Arc<Mailbox>,
    pub kind: TopicKind,
    pub topic: &'a Bytes,
}

impl Broker {
    /// Queues the confirmation before any message. `remaining` counts the connection's subscriptions.
    pub fn subscribe(&self, subscription: Subscription, remaining: usize, caller: &Caller, matcher: Option<Matcher>) {
        let Subscription { connection, mailbox, kind, topic } = subscription;
        let mut topics = lock(&self.0);
        let entry = topics[kind as usize].entry(topic.clone());
        let subscribers = &mut entry.or_insert(Topic { matcher, subscribers: BTreeMap::new() }).subscribers;
        subscribers.insert(connection, (caller.clone(), mailbox.clone()));
        mailbox.push(Event::Subscribed { kind, topic: topic.clone(), remaining });
    }

    pub fn unsubscribe(&self, Subscription { connection, kind, topic, .. }: Subscription) {
        let topics = &mut lock(&self.0)[kind as usize];
        if let Some(Topic { subscribers, .. }) = topics.get_mut(topic) {
            subscribers.remove(&connection);
            if subscribers.is_empty() {
                topics.remove(topic);
            }
        }
    }

    /// Returns the number of receivers. Permissions are checked for each message, so a revocation applies at once.
    pub fn deliver(&self, kind: TopicKind, channel: &[u8], payload: &[u8]) -> u64 {
        let topics = lock(&self.0);
        let exact = topics[kind as usize].get_key_value(channel).map(|(name, topic)| (kind, name, topic));
        let patterns = topics[TopicKind::Pattern as usize].iter().take_while(|_| kind == TopicKind::Channel);
        let matching = patterns
            .filter(|(_, topic)| topic.matcher.as_ref().is_some_and(|matches| matches(channel)))
            .map(|(name, topic)| (TopicKind::Pattern, name, topic));
        let (mut copies, mut receivers) = (None, 0);
        for (kind, name, Topic { subscribers, .. }) in exact.into_iter().chain(matching) {
            for (_, mailbox) in subscribers.values().filter(|(caller, _)| caller.could(need(Right::Read, channel))) {
                let [channel, payload] =
                    copies.get_or_insert_with(|| [channel, payload].map(Bytes::copy_from_slice)).clone();
                mailbox.push(Event::Message { kind, topic: name.clone(), channel, payload });
                receivers += 1;
            }
        }
        receivers
    }

    /// The subscriber counts of the named topics, or of all. Topics without subscribers are left out.
    pub fn topics(&self, kind: TopicKind, names: Option<&[Bytes]>) -> Vec<(Bytes, u64)> {
        let topics = &lock(&self.0)[kind as usize];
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
