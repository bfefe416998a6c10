//! Limits the share of time that transfers take from a node that is serving requests.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Pace, Whom};

/// A duty-cycle limit on steps, applied only while the node has requests.
///
/// A step takes longer when either store is busy, and the pause after it grows in proportion. The fastest step seen
/// with a store is taken as the network round trip and is not charged, so distant stores are not slowed further.
/// Overlapping steps are charged once, because they also wait for each other.
#[derive(Clone, PartialEq, Debug)]
pub struct Share {
    busy_us: Pace,
    quickest: BTreeMap<Whom, Duration>,
    /// The request count, and when it last changed.
    requests: (u64, Duration),
    /// The time up to which steps have been charged.
    counted: Duration,
}

/// How much of a [`Share`] a task may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Haste {
    Full,
    Half,
}

impl Share {
    /// At 100 percent there are no pauses.
    pub fn new(percent: u32, now: Duration) -> Share {
        // One percent of a second is 10,000 microseconds.
        let busy_us_per_s = if percent >= 100 { u64::MAX } else { u64::from(percent) * 10_000 };
        let busy_us = Pace::new(busy_us_per_s, now);
        Share { busy_us, quickest: BTreeMap::new(), requests: (0, now), counted: now }
    }

    /// How long to wait before the next step.
    pub fn wait(&mut self, now: Duration) -> Duration {
        self.busy_us.wait(now)
    }

    /// Updates the total number of requests served. Call it before each [`Share::spend`].
    pub fn served(&mut self, requests: u64, now: Duration) {
        if self.requests.0 != requests {
            self.requests = (requests, now);
        }
    }

    /// Charges a finished step, unless no request arrived while it ran.
    pub fn spend(&mut self, whom: Whom, began: Duration, now: Duration, haste: Haste) {
        let took = now.saturating_sub(began);
        let quickest = self.quickest.entry(whom).or_insert(took);
        *quickest = took.min(*quickest);
        if self.requests.1 < began {
            return;
        }
        let busy = now.saturating_sub(self.counted.max(began + *quickest));
        self.counted = now;
        let weight = match haste {
            Haste::Full => 1,
            Haste::Half => 2,
        };
        self.busy_us.spend(busy.as_micros() as u64 * weight);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: Whom = Whom::Peer(crate::id::StoreId(7));

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_round_trip_is_not_charged() {
        let mut share = Share::new(50, ms(0));
        for _ in 0..100 {
            share.spend(STORE, ms(0), ms(80), Haste::Full);
        }
        assert_eq!(share.wait(ms(0)), ms(0), "it is far away");
        share.served(1, ms(100));
        share.spend(STORE, ms(0), ms(230), Haste::Half);
        // 150 ms of work is charged twice. The burst covers 50 ms, and the other 250 ms take twice as long to repay.
        let wait = share.wait(ms(0));
        assert!((ms(500)..ms(501)).contains(&wait), "{wait:?}");
        assert_eq!(share.wait(wait), ms(0));
    }

    #[test]
    fn overlapping_steps_are_charged_once() {
        let mut share = Share::new(50, ms(0));
        share.served(1, ms(1));
        share.spend(STORE, ms(0), ms(10), Haste::Full);
        share.served(2, ms(200));
        for end in [200, 210, 250] {
            share.spend(STORE, ms(100), ms(end), Haste::Full);
        }
        // From 110 to 250 ms, less the burst of 50 ms.
        let wait = share.wait(ms(0));
        assert!((ms(180)..ms(181)).contains(&wait), "{wait:?}");
    }

    #[test]
    fn a_full_share_never_pauses() {
        let mut share = Share::new(100, ms(0));
        share.served(1, ms(1));
        share.spend(STORE, ms(0), ms(1), Haste::Full);
        share.spend(STORE, ms(1), ms(9000), Haste::Half);
        assert_eq!(share.wait(ms(9000)), ms(0));
    }

    #[test]
    fn without_requests_there_is_no_pause() {
        let mut share = Share::new(50, ms(0));
        share.served(9, ms(0));
        share.spend(STORE, ms(1), ms(2), Haste::Full);
        for _ in 0..100 {
            share.served(9, ms(900));
            share.spend(STORE, ms(100), ms(900), Haste::Full);
        }
        assert_eq!(share.wait(ms(900)), ms(0));
        share.served(10, ms(900));
        share.spend(STORE, ms(100), ms(900), Haste::Full);
        assert!(share.wait(ms(900)) > ms(1000));
    }
}
