//! The requests that are blocked on keys, in order of arrival.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kv_core::collection::Kind;

/// The position of a request in the order of arrival.
pub type Ticket = u64;

pub struct Waiters<T> {
    all: BTreeMap<Ticket, Waiter<T>>,
    by_key: BTreeMap<Bytes, BTreeSet<(Kind, Ticket)>>,
    /// The keys with waiters that have been written, and not yet found empty.
    pub ready: VecDeque<Bytes>,
}

struct Waiter<T> {
    job: T,
    keys: Vec<Bytes>,
    kind: Kind,
}

impl<T> Waiters<T> {
    pub fn new() -> Waiters<T> {
        Waiters { all: BTreeMap::new(), by_key: BTreeMap::new(), ready: VecDeque::new() }
    }

    pub fn insert(&mut self, ticket: Ticket, job: T, keys: Vec<Bytes>, kind: Kind) {
        for key in &keys {
            self.by_key.entry(key.clone()).or_default().insert((kind, ticket));
        }
        self.all.insert(ticket, Waiter { job, keys, kind });
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let Waiter { job, keys, kind } = self.all.remove(&ticket)?;
        for key in keys {
            if self.by_key.get_mut(&key).is_some_and(|queue| queue.remove(&(kind, ticket)) && queue.is_empty()) {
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

    /// The oldest request from `from` on that waits for a collection of this kind at `key`.
    pub fn next(&self, key: &[u8], kind: Kind, from: Ticket) -> Option<(Ticket, &T)> {
        let (_, ticket) = self.by_key.get(key)?.range((kind, from)..=(kind, Ticket::MAX)).next()?;
        Some((*ticket, &self.all[ticket].job))
    }

    pub fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::replace(self, Waiters::new()).all.into_values().map(|waiter| waiter.job)
    }
}
