//! The keys for which this node has answered a write with an unknown outcome.
//!
//! Such a write may still wait on a paused primary, or survive on one that is unreachable. It must take effect before
//! its connection's next command on the key, or never. Three rules ensure that:
//!
//! 1. A forwarded write carries the highest timestamp that it may get. A primary that would exceed it returns the write
//!    unexecuted, and the sender, if it still waits, sends it again with a later limit. The replica checks this against
//!    the key's timestamp too, since clocks can fall.
//! 2. After an unknown outcome, this node records that limit here.
//! 3. Its next command on the key waits until the limit has passed, claims the key with a higher ballot and writes it,
//!    even if it only reads. That version outranks the unknown write wherever it turns up.
//!
//! The record belongs to the node, so it also covers a client that reconnects.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_core::key::Token;
use kv_core::sync::lock;
use kv_core::version::Timestamp;

/// About 8 MiB. At this limit the older half is forgotten.
const KEYS_MAX: usize = 256 << 10;

#[derive(Default)]
pub struct UnresolvedWrites {
    /// Spares most requests the lock.
    is_in_use: AtomicBool,
    limits: Mutex<BTreeMap<Token, Timestamp>>,
}

impl UnresolvedWrites {
    /// A write with a timestamp of at most `limit` may or may not take effect.
    pub fn record(&self, key: Token, limit: Timestamp) {
        self.update(|limits| {
            if limits.len() >= KEYS_MAX {
                let median = *Vec::from_iter(limits.values().copied()).select_nth_unstable(KEYS_MAX / 2).1;
                limits.retain(|_, limit| *limit > median);
            }
            let highest = limits.entry(key).or_default();
            *highest = limit.max(*highest);
        });
    }

    /// The timestamp that the next command on a key must outrank.
    pub fn limit(&self, key: impl FnOnce() -> Token) -> Option<Timestamp> {
        self.is_in_use.load(Ordering::Acquire).then(|| self.update(|limits| limits.get(&key()).copied()))?
    }

    /// A command has outranked the writes up to `limit`.
    pub fn resolve(&self, key: Token, limit: Timestamp) {
        self.update(|limits| {
            if limits.get(&key).is_some_and(|recorded| *recorded <= limit) {
                limits.remove(&key);
            }
        });
    }

    fn update<T>(&self, change: impl FnOnce(&mut BTreeMap<Token, Timestamp>) -> T) -> T {
        let mut limits = lock(&self.limits);
        let result = change(&mut limits);
        self.is_in_use.store(!limits.is_empty(), Ordering::Release);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_resolves_only_the_writes_that_it_has_outranked() {
        let (writes, key) = (UnresolvedWrites::default(), Token(1));
        [5, 9, 7].into_iter().for_each(|limit| writes.record(key, limit));
        writes.resolve(key, 5);
        assert_eq!((writes.limit(|| key), writes.limit(|| Token(2))), (Some(9), None));
        writes.resolve(key, 9);
        assert_eq!(writes.limit(|| key), None);
    }

    #[test]
    fn the_oldest_writes_are_forgotten_first() {
        let (writes, last) = (UnresolvedWrites::default(), KEYS_MAX as u64);
        (0..=last).for_each(|time| writes.record(Token(time), time));
        assert_eq!([0, last - 1].map(|key| writes.limit(|| Token(key))), [None, Some(last - 1)]);
    }
}
