//! Tells a key's primaries which nodes have clients that wait for it, so that a wake-up goes only there.
//!
//! A node registers after a client has found the key empty. Once the primaries have answered, the client looks again,
//! which finds an element that arrived in between. A change of the ring or of a link repeats both steps, and so does
//! the client's periodic check, before the registration lapses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use kv_core::collection::Kind;
use kv_core::id::StoreId;
use kv_core::key::{Key, Token};
use kv_core::mutant;
use kv_core::sync::lock;
use kv_wire::peer::PeerRequest;

use crate::NodeHandle;
use crate::runtime::env::{Moment, now};
use crate::runtime::tasks;

/// A registration lasts at least this long.
const LEASE: Duration = Duration::from_secs(30);
const ENTRIES_MAX: usize = 1 << 16;

/// The entries of one period.
struct Generation<T> {
    entries: BTreeSet<T>,
    began: Moment,
}

impl<T> Default for Generation<T> {
    fn default() -> Self {
        Generation { entries: BTreeSet::new(), began: now() }
    }
}

#[derive(Default)]
pub struct WakeRoutes {
    /// The registrations of other nodes, in the current period and in the previous one.
    received: Mutex<[Generation<(Token, StoreId)>; 2]>,
    sent: Mutex<Generation<(Token, Kind)>>,
}

impl WakeRoutes {
    pub(crate) fn register(&self, from: StoreId, tokens: Vec<u64>) {
        let [current, _] = &mut *self.unexpired();
        for token in tokens {
            if current.entries.len() < ENTRIES_MAX {
                current.entries.insert((Token(token), from));
            }
        }
    }

    /// The nodes that wait for a key. `None` if there were too many registrations to remember.
    pub(crate) fn waiting_for(&self, token: Token) -> Option<BTreeSet<StoreId>> {
        let (received, range) = (self.unexpired(), (token, StoreId(0))..=(token, StoreId(u128::MAX)));
        let stores = received.iter().flat_map(|period| period.entries.range(range.clone())).map(|(_, store)| *store);
        received.iter().all(|period| period.entries.len() < ENTRIES_MAX).then(|| stores.collect())
    }

    /// Makes this node's clients register again after their next attempt.
    pub(super) fn forget_sent(&self) {
        lock(&self.sent).entries.clear();
    }

    fn unexpired(&self) -> MutexGuard<'_, [Generation<(Token, StoreId)>; 2]> {
        let mut received = lock(&self.received);
        if received[0].began.elapsed() > LEASE {
            received[1] = std::mem::take(&mut received[0]);
        }
        received
    }

    /// Returns the keys that need a registration, and counts them as sent.
    fn take_due(&self, keys: &[Key], kind: Kind) -> Vec<Key> {
        let mut sent = lock(&self.sent);
        let age = sent.began.elapsed();
        if age > LEASE / 2 || sent.entries.len() > ENTRIES_MAX && age > LEASE / 8 {
            *sent = Generation::default();
        }
        keys.iter().filter(|key| sent.entries.insert((key.token(), kind))).cloned().collect()
    }
}

impl NodeHandle {
    /// Asks for the wake-ups of keys that a client has just found empty.
    pub fn request_wake_ups(&self, arbiter: usize, keys: &[Key], kind: Kind) {
        let (keys, view) = (self.redis.waiters.routes.take_due(keys, kind), self.ring.load());
        let mut tokens = BTreeMap::<StoreId, Vec<u64>>::new();
        for token in keys.iter().map(Key::token) {
            let partition = token.partition(view.ring.partitions());
            for primary in view.ring.owners(partition).chain(view.ring.others(partition)) {
                tokens.entry(primary.store).or_default().push(token.0);
            }
        }
        tokens.remove(&self.start.store);
        if tokens.is_empty() {
            return;
        }
        let (redis, timeout) = (self.redis.clone(), self.config.node.timing.request_timeout());
        let register = |(store, tokens)| {
            self.request_peers(arbiter, Some(vec![store]), PeerRequest::AwaitKeys { tokens }, timeout)
        };
        let answers = join_all(tokens.into_iter().map(register));
        tasks::spawn(async move {
            answers.await;
            if !mutant!(SkipCheckAfterRegistration) {
                keys.into_iter().for_each(|key| redis.waiters.check_again(key, kind));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn registrations_lapse_and_an_overflow_wakes_all_nodes() {
        let routes = WakeRoutes::default();
        let after_a_lease = async || {
            tokio::time::advance(LEASE + Duration::from_millis(1)).await;
            routes.waiting_for(Token(7)).map(|stores| stores.len())
        };
        routes.register(StoreId(1), vec![7]);
        routes.register(StoreId(2), vec![6, 8]);
        assert_eq!([after_a_lease().await, after_a_lease().await], [Some(1), Some(0)]);
        routes.register(StoreId(1), (100..).take(ENTRIES_MAX).chain([7]).collect());
        assert_eq!([after_a_lease().await, after_a_lease().await], [None, Some(0)]);
    }
}
