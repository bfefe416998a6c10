//! The anti-entropy rate limit.

use std::time::Duration;

use crate::transfer::Pace;

/// The largest factor by which load reduces the rate. Repair must continue even on a busy cluster.
const SLOWEST: u64 = 10;

/// Limits keys and bytes per second. The busier the node is with requests, the lower the limits.
#[derive(Clone, PartialEq, Debug)]
pub struct Throttle {
    bytes: Pace,
    keys: Pace,
}

impl Throttle {
    /// The rates apply when the node is idle.
    pub fn new(bytes_per_s_max: u64, keys_per_s_max: u64, now: Duration) -> Throttle {
        Throttle { bytes: Pace::new(bytes_per_s_max, now), keys: Pace::new(keys_per_s_max, now) }
    }

    pub fn set_rate(&mut self, bytes_per_s_max: u64) {
        self.bytes.set_rate(bytes_per_s_max);
    }

    /// How long to wait before the next step.
    pub fn wait(&mut self, now: Duration) -> Duration {
        self.bytes.wait(now).max(self.keys.wait(now))
    }

    /// Charges for work done while the node was at `busy_percent` of its capacity.
    pub fn spend(&mut self, keys: u64, bytes: u64, busy_percent: u8) {
        let idle = 100 - u64::from(busy_percent.min(100));
        let dearer = |amount: u64| amount.saturating_mul(100) / idle.max(100 / SLOWEST);
        self.bytes.spend(dearer(bytes));
        self.keys.spend(dearer(keys));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(keys: u64, bytes: u64, busy_percent: u8) -> u64 {
        let mut throttle = Throttle::new(1_000_000, 1_000, Duration::ZERO);
        throttle.spend(keys, bytes, busy_percent);
        throttle.wait(Duration::ZERO).as_millis() as u64
    }

    #[test]
    fn keys_and_bytes_are_bounded_alike() {
        assert_eq!(waits(10, 10_000, 0), 0, "a burst");
        assert_eq!(waits(1_100, 0, 0), 1_001);
        assert_eq!(waits(0, 1_100_000, 0), 1_000);
        assert_eq!(waits(1_100, 2_100_000, 0), 2_000, "the one that is scarcer");
    }

    #[test]
    fn load_slows_it_down_and_never_stops_it() {
        assert_eq!(waits(0, 1_100_000, 50), 2_100);
        assert_eq!(waits(0, 1_100_000, 90), 10_900);
        assert_eq!(waits(0, 1_100_000, 100), 10_900);
        assert_eq!(waits(0, 1_100_000, 255), 10_900);
    }
}
