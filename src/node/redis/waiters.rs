//! The clients of this node that wait for an element of a list or sorted set.
//!
//! A key's primary keeps no record of them, so nothing has to move when the primary changes. It tells every node when
//! an empty collection receives an element. Each node then wakes its oldest waiter, which pops like any other client. A
//! waiter that leaves without having found the keys empty wakes the next one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::core::collection::Kind;
use crate::core::key::Key;

#[derive(Default)]
pub(crate) struct Waiters(Mutex<Queues>);

#[derive(Default)]
struct Queues {
    /// The waiters of each key and type, by ID and thus oldest first.
    by_key: BTreeMap<(Key, u8), BTreeMap<u64, Arc<Signal>>>,
    last_id: u64,
    count: usize,
}

#[derive(Default)]
struct Signal {
    is_raised: AtomicBool,
    /// Set if a push or a departing waiter caused the wake-up, and not a change of the links to other nodes.
    expects_element: AtomicBool,
    notify: Notify,
}

fn wake_oldest(queue: &BTreeMap<u64, Arc<Signal>>, expects_element: bool) {
    if let Some((_, signal)) = queue.first_key_value() {
        signal.expects_element.fetch_or(expects_element, Ordering::SeqCst);
        signal.is_raised.store(true, Ordering::SeqCst);
        signal.notify.notify_one();
    }
}

impl Waiters {
    /// Register before the first attempt, so that no wake-up falls in between.
    pub fn register(&self, keys: impl Iterator<Item = Key>, kind: Kind) -> Waiter<'_> {
        let (keys, signal): (Vec<_>, _) = (keys.map(|key| (key, kind as u8)).collect(), Arc::<Signal>::default());
        let mut queues = self.lock();
        queues.last_id += 1;
        let id = queues.last_id;
        for key in &keys {
            queues.by_key.entry(key.clone()).or_default().insert(id, signal.clone());
        }
        Waiter { waiters: self, id, keys, signal, found_nothing: false, is_counted: false }
    }

    pub fn wake(&self, key: Key, kind: Kind) {
        self.lock().by_key.get(&(key, kind as u8)).into_iter().for_each(|queue| wake_oldest(queue, true));
    }

    /// For when a wake-up may have been lost.
    pub fn wake_all(&self) {
        self.lock().by_key.values().for_each(|queue| wake_oldest(queue, false));
    }

    /// The waiters that have found their keys empty.
    pub fn count(&self) -> usize {
        self.lock().count
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One blocked command. Dropping it ends the wait.
pub(crate) struct Waiter<'a> {
    waiters: &'a Waiters,
    id: u64,
    keys: Vec<(Key, u8)>,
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

    /// The attempt found every key empty.
    pub fn on_empty(&mut self) {
        self.found_nothing = true;
        if !std::mem::replace(&mut self.is_counted, true) {
            self.waiters.lock().count += 1;
        }
    }

    /// Resolves if there was a wake-up since the last attempt began.
    pub async fn woken(&self) {
        while !self.signal.is_raised.load(Ordering::SeqCst) {
            self.signal.notify.notified().await;
        }
    }

    /// Whether it would be the one to be woken for any of its keys.
    pub fn is_oldest(&self) -> bool {
        let queues = self.waiters.lock();
        self.keys.iter().filter_map(|key| queues.by_key.get(key)?.keys().next()).any(|id| *id == self.id)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queues = self.waiters.lock();
        let passes_on = !self.found_nothing || self.signal.is_raised.load(Ordering::SeqCst);
        queues.count -= usize::from(self.is_counted);
        for key in &self.keys {
            let Some(queue) = queues.by_key.get_mut(key) else { continue };
            queue.remove(&self.id);
            if queue.is_empty() {
                queues.by_key.remove(key);
            } else if passes_on {
                wake_oldest(queue, true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_wake_up_goes_to_the_oldest_waiter_and_is_passed_on_unless_it_was_used() {
        let (waiters, key) = (Waiters::default(), Key::bare("queue"));
        let [mut first, mut second, third] = [(); 3].map(|()| waiters.register([key.clone()].into_iter(), Kind::List));
        let is_woken = |waiter: &Waiter| waiter.woken().now_or_never().is_some();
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
}
