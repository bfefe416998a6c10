//! Decides when a replica that lacks pages of a collection gets a copy: all pages, or a request to fetch those it
//! lacks.
//!
//! A replica that has missed one write refuses every later one, and only the key's latest version can be copied.
//! One copy must therefore answer a run of refusals, and later writes must follow it on the same link.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::StoreId;
use kv_core::key::Key;

use crate::runtime::env::{Moment, now};

/// Forgetting a replica only delays or repeats its copy.
const ENTRIES_MAX: usize = 1024;
/// The time between copies that no request is waiting for.
const COPY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct LaggingReplicas(BTreeMap<(Key, StoreId), Lag>);

#[derive(Default)]
struct Lag {
    /// The operation that carried the last copy, and when.
    copied: Option<(u64, Moment)>,
    /// The replica has refused a write since then, and that version was already replaced.
    is_waiting: bool,
}

impl LaggingReplicas {
    /// `store` refused operation `id`. Returns whether no copy has been sent since, in which case one is now owed.
    pub fn on_refused(&mut self, key: &Key, store: StoreId, id: u64) -> bool {
        if self.0.len() >= ENTRIES_MAX {
            self.0.pop_first();
        }
        // A slice would keep a whole network buffer alive.
        let key = Key::new(Bytes::copy_from_slice(&key.bucket), Bytes::copy_from_slice(&key.name));
        let lag = self.0.entry((key, store)).or_default();
        let is_owed = lag.copied.is_none_or(|(copy, _)| copy < id);
        lag.is_waiting |= is_owed;
        is_owed
    }

    /// Whether the key's next write should bring `store` a copy.
    pub fn is_due(&self, key: &Key, store: StoreId) -> bool {
        let is_due = |lag: &Lag| lag.is_waiting && lag.copied.is_none_or(|(_, at)| at.elapsed() >= COPY_INTERVAL);
        !self.0.is_empty() && self.0.get(&(key.clone(), store)).is_some_and(is_due)
    }

    pub fn on_copied(&mut self, key: &Key, store: StoreId, id: u64) {
        if let Some(lag) = self.0.get_mut(&(key.clone(), store)) {
            *lag = Lag { copied: Some((id, now())), is_waiting: false };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_copy_answers_all_earlier_refusals() {
        let (mut lagging, key, store) = (LaggingReplicas::default(), Key::bare("k"), StoreId(1));
        assert!(lagging.on_refused(&key, store, 5) && lagging.is_due(&key, store));
        lagging.on_copied(&key, store, 8);
        assert!(!lagging.on_refused(&key, store, 7) && !lagging.is_due(&key, store));
        assert!(lagging.on_refused(&key, store, 9));
    }
}
