//! The clients of this node that wait for an element of a list, sorted set or stream.
//!
//! When an empty collection receives an element, its primary tells the nodes that wait (`wake_routes`). Each of
//! them wakes its oldest waiter, which pops like any other client. A waiter that leaves without having found the keys
//! empty wakes the next one.
//!
//! A client can see an element before the wake-up has arrived, so it pops only if no older waiter has a claim:
//!
//! - A *blocked* waiter has made an attempt in vain. Younger ones pop nothing from its keys until it has left.
//! - A *deferred* waiter has seen elements that it had to leave to older ones. Younger ones leave one element for it.
//! - A waiter in its first attempt has no claim, so the clients of a long list pop concurrently.
//!
//! The waiters of a stream have no claims. An entry wakes the oldest of each consumer group, and all without a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_core::collection::Kind;
use kv_core::key::Key;
use kv_core::sync::lock;
use tokio::sync::Notify;

use super::wake_routes::WakeRoutes;

#[derive(Default)]
pub struct Waiters {
    queues: Mutex<Queues>,
    pub(crate) routes: WakeRoutes,
}

#[derive(Default)]
struct Queues {
    by_key: BTreeMap<QueueId, Queue>,
    last_id: u64,
    count: usize,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId {
    key: Key,
    kind: Kind,
    group: Option<Bytes>,
}

impl QueueId {
    /// Whether each element goes to only one of the waiters.
    fn is_exclusive(&self) -> bool {
        self.kind != Kind::Stream || self.group.is_some()
    }
}

/// The IDs of its waiters are in the order of arrival.
#[derive(Default)]
struct Queue {
    all: BTreeMap<u64, Arc<Signal>>,
    blocked: BTreeSet<u64>,
    deferred: BTreeSet<u64>,
}

#[derive(Default)]
struct Signal {
    is_raised: AtomicBool,
    /// Set if a push or another waiter caused the wake-up, and not a change of the links to other nodes.
    expects_element: AtomicBool,
    notify: Notify,
}

impl Queue {
    fn wake<'a>(&self, ids: impl IntoIterator<Item = &'a u64>, expects_element: bool) {
        for signal in ids.into_iter().filter_map(|id| self.all.get(id)) {
            signal.expects_element.fetch_or(expects_element, Ordering::SeqCst);
            signal.is_raised.store(true, Ordering::SeqCst);
            signal.notify.notify_one();
        }
    }

    fn notify(&self, id: &QueueId, expects_element: bool) {
        self.wake(self.all.keys().take(if id.is_exclusive() { 1 } else { usize::MAX }), expects_element);
    }

    fn wake_oldest(&self, expects_element: bool) {
        self.wake(self.all.keys().next(), expects_element);
    }

    fn first_blocked_before(&self, id: u64) -> Option<&u64> {
        self.blocked.range(..id).next()
    }

    fn has_claims_before(&self, id: u64) -> bool {
        self.first_blocked_before(id).or(self.deferred.range(..id).next()).is_some()
    }
}

impl Waiters {
    /// Register before the first attempt, so that no wake-up falls in between.
    pub fn register(&self, keys: impl Iterator<Item = Key>, kind: Kind, group: Option<&Bytes>) -> Waiter<'_> {
        let keys = Vec::from_iter(keys.map(|key| QueueId { key, kind, group: group.cloned() }));
        let signal = Arc::<Signal>::default();
        let mut queues = lock(&self.queues);
        queues.last_id += 1;
        let id = queues.last_id;
        for key in &keys {
            queues.by_key.entry(key.clone()).or_default().all.insert(id, signal.clone());
        }
        Waiter { waiters: self, id, keys, signal, found_nothing: false, is_counted: false }
    }

    pub fn wake(&self, key: Key, kind: Kind) {
        self.notify(key, kind, true);
    }

    /// For when the key may have received an element without a wake-up.
    pub(super) fn check_again(&self, key: Key, kind: Kind) {
        self.notify(key, kind, false);
    }

    fn notify(&self, key: Key, kind: Kind, expects_element: bool) {
        let (queues, first) = (lock(&self.queues), QueueId { key, kind, group: None });
        let of_key = queues.by_key.range(&first..).take_while(|(id, _)| id.key == first.key && id.kind == kind);
        of_key.for_each(|(id, queue)| queue.notify(id, expects_element));
    }

    /// For when a wake-up may have been lost.
    pub fn wake_all(&self) {
        self.routes.forget_sent();
        lock(&self.queues).by_key.iter().for_each(|(id, queue)| queue.notify(id, false));
    }

    /// The waiters that have found their keys empty.
    pub fn count(&self) -> usize {
        lock(&self.queues).count
    }
}

/// One blocked command. Dropping it ends the wait. An `index` refers to the keys that it was registered with.
pub struct Waiter<'a> {
    waiters: &'a Waiters,
    id: u64,
    keys: Vec<QueueId>,
    signal: Arc<Signal>,
    found_nothing: bool,
    is_counted: bool,
}

impl Waiter<'_> {
    /// Uses up the wake-ups so far. Returns whether any of them announced an element.
    pub fn begin_attempt(&mut self) -> bool {
        self.signal.is_raised.store(false, Ordering::SeqCst);
        self.found_nothing = false;
        self.signal.expects_element.swap(false, Ordering::SeqCst)
    }

    /// Whether older waiters have a claim on the key. If so, read its length and ask [`Waiter::must_defer`].
    pub fn is_behind(&self, index: usize) -> bool {
        lock(&self.waiters.queues).by_key.get(&self.keys[index]).is_some_and(|queue| queue.has_claims_before(self.id))
    }

    /// Whether all `length` elements of the key must be left to older waiters. If so, this waiter is woken when they
    /// have left or have found the key empty.
    pub fn must_defer(&self, index: usize, length: usize) -> bool {
        let mut queues = lock(&self.waiters.queues);
        let Some(queue) = queues.by_key.get_mut(&self.keys[index]) else { return false };
        let blocked = queue.first_blocked_before(self.id);
        if blocked.is_none() && queue.deferred.range(..self.id).count() < length {
            return false;
        }
        // The elements may have arrived without a wake-up.
        queue.wake(blocked, true);
        queue.deferred.insert(self.id);
        true
    }

    /// The attempt found every key empty.
    pub fn on_empty(&mut self) {
        self.found_nothing = true;
        self.block();
        if !std::mem::replace(&mut self.is_counted, true) {
            lock(&self.waiters.queues).count += 1;
        }
    }

    /// The attempt failed and will be repeated.
    pub fn on_failure(&self) {
        self.block();
    }

    fn block(&self) {
        let mut queues = lock(&self.waiters.queues);
        for key in &self.keys {
            let Some(queue) = queues.by_key.get_mut(key) else { continue };
            queue.deferred.remove(&self.id);
            queue.blocked.insert(self.id);
            if self.found_nothing && !queue.has_claims_before(self.id) {
                queue.wake(&queue.deferred, false);
            }
        }
    }

    /// Resolves if there was a wake-up since the last attempt began.
    pub async fn woken(&self) {
        while !self.signal.is_raised.load(Ordering::SeqCst) {
            self.signal.notify.notified().await;
        }
    }

    /// Whether it would be woken for any of its keys.
    pub fn is_next(&self) -> bool {
        let queues = lock(&self.waiters.queues);
        let oldest = |key| queues.by_key.get(key)?.all.keys().next();
        self.keys.iter().any(|key| !key.is_exclusive() || oldest(key) == Some(&self.id))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = lock(&self.waiters.queues);
        let passes_on = !self.found_nothing || self.signal.is_raised.load(Ordering::SeqCst);
        queues.count -= usize::from(self.is_counted);
        for key in &self.keys {
            let Some(queue) = queues.by_key.get_mut(key) else { continue };
            queue.all.remove(&self.id);
            queue.deferred.remove(&self.id);
            if queue.blocked.remove(&self.id) && queue.first_blocked_before(self.id).is_none() {
                let next_blocked = queue.blocked.first().copied().unwrap_or(u64::MAX);
                queue.wake(queue.deferred.range(self.id..=next_blocked), false);
            }
            if queue.all.is_empty() {
                queues.by_key.remove(key);
            } else if passes_on && key.is_exclusive() {
                queue.wake_oldest(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn is_woken(waiter: &Waiter) -> bool {
        waiter.woken().now_or_never().is_some()
    }

    #[test]
    fn a_wake_up_goes_to_the_oldest_waiter_and_is_passed_on_unless_it_was_used() {
        let (waiters, key) = (Waiters::default(), Key::bare("queue"));
        let [mut first, mut second, third] =
            [(); 3].map(|()| waiters.register([key.clone()].into_iter(), Kind::List, None));
        first.on_empty();
        waiters.wake(key.clone(), Kind::SortedSet);
        assert!(!is_woken(&first));
        waiters.wake(key, Kind::List);
        assert!(is_woken(&first) && !is_woken(&second));
        drop(first);
        assert!(is_woken(&second));
        second.begin_attempt();
        second.on_empty();
        drop(second);
        assert!(!is_woken(&third));
    }

    #[test]
    fn a_stream_wakes_one_consumer_of_each_group_and_every_other_reader() {
        let (waiters, key) = (Waiters::default(), Key::bare("stream"));
        let readers = [None, None, Some("a"), Some("a"), Some("b")]
            .map(|group| waiters.register([key.clone()].into_iter(), Kind::Stream, group.map(Bytes::from).as_ref()));
        waiters.wake(key, Kind::Stream);
        assert_eq!(readers.each_ref().map(is_woken), [true, true, true, false, true]);
        let [_, _, served, next, _] = readers;
        drop(served);
        assert!(is_woken(&next));
    }

    #[test]
    fn a_waiter_leaves_the_elements_that_older_ones_have_a_claim_on() {
        let waiters = Waiters::default();
        let [mut first, mut second, mut third] =
            [(); 3].map(|()| waiters.register([Key::bare("queue")].into_iter(), Kind::List, None));
        assert!(!third.is_behind(0), "first attempts run concurrently");
        first.on_empty();
        assert!(second.must_defer(0, 100) && third.must_defer(0, 100) && is_woken(&first));
        drop(first);
        assert!(is_woken(&second) && is_woken(&third) && !second.is_behind(0) && third.is_behind(0));
        second.begin_attempt();
        third.begin_attempt();
        assert!(!third.must_defer(0, 2) && third.must_defer(0, 1) && !is_woken(&third));
        second.on_empty();
        assert!(is_woken(&third));
    }
}
