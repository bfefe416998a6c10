//! The requests that are blocked on keys, in order of arrival.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kv_core::collection::Kind;

/// The position of a request in the order of arrival.
pub type Ticket = u64;

/// What a request waits for at one key.
pub struct Interest {
    pub key: Bytes,
    /// While the oldest request of a queue stays blocked, so would the others. A consumer group is one queue.
    pub queue: Bytes,
}

pub type QueueId = (Kind, Bytes);

pub struct Waiters<T> {
    all: BTreeMap<Ticket, Waiter<T>>,
    by_key: BTreeMap<Bytes, BTreeMap<QueueId, BTreeSet<Ticket>>>,
    /// The keys with waiters that have been written, and not yet found empty.
    pub ready: VecDeque<Bytes>,
}

struct Waiter<T> {
    job: T,
    interests: Vec<Interest>,
    kind: Kind,
}

impl<T> Waiters<T> {
    pub fn new() -> Waiters<T> {
        Waiters { all: BTreeMap::new(), by_key: BTreeMap::new(), ready: VecDeque::new() }
    }

    pub fn insert(&mut self, ticket: Ticket, job: T, interests: Vec<Interest>, kind: Kind) {
        debug_assert!(!self.all.contains_key(&ticket), "an earlier attempt would leave its ticket in the queues");
        for Interest { key, queue } in &interests {
            self.by_key.entry(key.clone()).or_default().entry((kind, queue.clone())).or_default().insert(ticket);
        }
        self.all.insert(ticket, Waiter { job, interests, kind });
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, ticket: Ticket) -> Option<&T> {
        self.all.get(&ticket).map(|waiter| &waiter.job)
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let Waiter { job, interests, kind } = self.all.remove(&ticket)?;
        for Interest { key, queue } in interests {
            let (Some(queues), id) = (self.by_key.get_mut(&key), (kind, queue)) else { continue };
            if queues.get_mut(&id).is_some_and(|queue| queue.remove(&ticket) && queue.is_empty()) {
                queues.remove(&id);
            }
            if queues.is_empty() {
                self.by_key.remove(&key);
            }
        }
        Some(job)
    }

    pub fn on_write(&mut self, key: Bytes) {
        if self.by_key.contains_key(&key) {
            self.ready.push_back(key);
        }
    }

    pub fn on_flush(&mut self) {
        self.ready.extend(self.by_key.keys().cloned());
    }

    /// The oldest request of each of the key's queues.
    pub fn heads(&self, key: &[u8]) -> BTreeSet<(Ticket, QueueId)> {
        let queues = self.by_key.get(key).into_iter().flatten();
        queues.filter_map(|(id, queue)| Some((*queue.first()?, id.clone()))).collect()
    }

    pub fn head(&self, key: &[u8], queue: QueueId) -> Option<(Ticket, QueueId)> {
        Some((*self.by_key.get(key)?.get(&queue)?.first()?, queue))
    }

    pub fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::replace(self, Waiters::new()).all.into_values().map(|waiter| waiter.job)
    }
}
