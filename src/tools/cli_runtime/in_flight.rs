//! Adaptive concurrency limit for bulk writes (additive increase, multiplicative decrease).
//!
//! One fsync covers many writes, so throughput grows with concurrency until requests only queue. Beyond that point, or
//! when nodes shed load, requests time out and are retried, and the limit shrinks. This needs no knowledge of disk or
//! network speed.

use std::time::{Duration, Instant};

/// The number of requests that a node accepts on one connection without applying backpressure.
pub const MAX_IN_FLIGHT: u16 = 1000;
/// The initial and minimum limit. It is well above 1 because each request waits for an fsync.
const MIN_IN_FLIGHT: f64 = 64.0;
/// The default request timeout. A slower request was retried, or nearly so.
const SLOW: Duration = Duration::from_secs(5);
/// The byte limit at full concurrency, scaled down with the request limit. One request is always allowed.
const BYTES_MAX: f64 = (64 << 20) as f64;

pub struct InFlight {
    max: f64,
    limit: f64,
    /// When the limit was last halved.
    lowered: Instant,
    count: usize,
    bytes: usize,
}

impl InFlight {
    pub fn new(max: u16) -> InFlight {
        let max = f64::from(max);
        InFlight { max, limit: max.min(MIN_IN_FLIGHT), lowered: Instant::now(), count: 0, bytes: 0 }
    }

    pub fn has_room(&self) -> bool {
        let bytes_max = BYTES_MAX * (self.limit / f64::from(MAX_IN_FLIGHT)).min(1.0);
        self.count == 0 || (self.count as f64) < self.limit && (self.bytes as f64) < bytes_max
    }

    pub fn begin(&mut self, bytes: usize) {
        self.count += 1;
        self.bytes += bytes;
    }

    /// Records a completed request. A fast one raises the limit by one. A slow one halves it, unless it was sent before
    /// the last decrease.
    pub fn end(&mut self, bytes: usize, sent: Instant, now: Instant) {
        self.count -= 1;
        self.bytes -= bytes;
        if now - sent < SLOW {
            self.limit = (self.limit + 1.0).min(self.max);
        } else if sent >= self.lowered {
            self.limit = (self.limit / 2.0).max(MIN_IN_FLIGHT.min(self.max));
            self.lowered = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Rounds {
        in_flight: InFlight,
        now: Instant,
    }

    impl Rounds {
        fn new(max: u16) -> Rounds {
            Rounds { in_flight: InFlight::new(max), now: Instant::now() }
        }

        /// Starts as many requests as the limit allows, completes them after `took`, and returns their number.
        fn next(&mut self, bytes: usize, took: Duration) -> usize {
            let mut count = 0;
            let sent = self.now;
            while self.in_flight.has_room() {
                self.in_flight.begin(bytes);
                count += 1;
            }
            self.now += took;
            (0..count).for_each(|_| self.in_flight.end(bytes, sent, self.now));
            count
        }
    }

    #[test]
    fn the_limit_follows_latency() {
        let mut rounds = Rounds::new(MAX_IN_FLIGHT);
        let mut eight = |took| (0..8).map(|_| rounds.next(1, took)).collect::<Vec<_>>();
        assert_eq!(eight(SLOW / 10), [64, 128, 256, 512, 1000, 1000, 1000, 1000]);
        assert_eq!(eight(SLOW), [1000, 500, 250, 125, 64, 64, 64, 64]);
        assert_eq!(eight(SLOW / 10)[..3], [64, 128, 256]);
        assert_eq!([Rounds::new(1).next(1, SLOW), Rounds::new(4096).next(1, SLOW)], [1, 64]);
    }

    #[test]
    fn large_requests_lower_the_limit() {
        let mut rounds = Rounds::new(MAX_IN_FLIGHT);
        (0..8).for_each(|_| assert!(rounds.next(1, SLOW / 10) > 0));
        assert_eq!([1 << 20, 1 << 20, 1 << 30].map(|bytes| rounds.next(bytes, SLOW)), [64, 32, 1]);
    }
}
