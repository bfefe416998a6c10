//! The clock by which this node's writes are ordered.
//!
//! Of two plain writes the newer one remains, whichever nodes took them, so a node must not stamp a write with less than another node has
//! stamped one that was answered before. Wall clocks differ by more than an answer takes. So every node follows the one that is ahead of all:
//! each answer to a heartbeat tells it. What is left is how long the quickest of these took, and no application is quicker.
//!
//! A clock that is far ahead is wrong, and not followed.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::core::version::{Timestamp, from_wall_us};

/// How far ahead others may be.
pub(super) const AHEAD_MAX: Duration = Duration::from_secs(60);

/// Follows the clocks of others. Time is told by how long the machine has been on, which nobody sets.
#[derive(Debug)]
pub struct HybridClock {
    /// Microseconds from the machine's start to 1970 by the clock that is followed; below zero.
    offset_us: AtomicI64,
}

impl Default for HybridClock {
    fn default() -> HybridClock {
        HybridClock { offset_us: AtomicI64::new(i64::MIN) }
    }
}

impl HybridClock {
    /// Now: by this node's wall clock, or by that of another node that is ahead.
    pub fn now(&self, wall_us: u64, since_boot: Duration) -> Timestamp {
        let since_boot_us = since_boot.as_micros() as i64;
        let own = wall_us as i64 - since_boot_us;
        let mut offset = self.offset_us.fetch_max(own, Ordering::Relaxed).max(own);
        if offset - own > AHEAD_MAX.as_micros() as i64 {
            // It was set back by as much, and was wrong before.
            self.offset_us.store(own, Ordering::Relaxed);
            offset = own;
        }
        from_wall_us((offset + since_boot_us).max(0) as u64)
    }

    /// Another node has told its time.
    pub fn hear(&self, theirs_us: u64, wall_us: u64, since_boot: Duration) {
        if theirs_us.saturating_sub(wall_us) <= AHEAD_MAX.as_micros() as u64 {
            self.offset_us.fetch_max(theirs_us as i64 - since_boot.as_micros() as i64, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn boot(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn follows_whoever_is_ahead() {
        let clock = HybridClock::default();
        assert_eq!(clock.now(100 * SECOND_US, boot(1)), from_wall_us(100 * SECOND_US));
        clock.hear(105 * SECOND_US, 100 * SECOND_US, boot(1));
        assert_eq!(clock.now(102 * SECOND_US, boot(3)), from_wall_us(107 * SECOND_US), "and goes on at its own pace");
        clock.hear(90 * SECOND_US, 102 * SECOND_US, boot(3));
        assert_eq!(clock.now(102 * SECOND_US, boot(3)), from_wall_us(107 * SECOND_US));
    }

    #[test]
    fn is_not_led_astray() {
        let clock = HybridClock::default();
        clock.now(100 * SECOND_US, boot(1));
        clock.hear(86_500 * SECOND_US, 100 * SECOND_US, boot(1));
        assert_eq!(clock.now(100 * SECOND_US, boot(1)), from_wall_us(100 * SECOND_US));
    }

    #[test]
    fn set_back_a_little_it_goes_on_and_by_much_it_obeys() {
        let clock = HybridClock::default();
        clock.now(1000 * SECOND_US, boot(1));
        assert_eq!(clock.now(995 * SECOND_US, boot(2)), from_wall_us(1001 * SECOND_US));
        assert_eq!(clock.now(100 * SECOND_US, boot(3)), from_wall_us(100 * SECOND_US));
    }
}
