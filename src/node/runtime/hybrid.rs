//! The hybrid clock that timestamps this node's writes.
//!
//! Among writes without a causal context the last one wins, so a write must not get a lower timestamp than one that
//! another node has already acknowledged. Wall clocks differ by more than a request takes. Each node therefore follows
//! the clock that is furthest ahead, which it learns from heartbeat replies. The remaining error is the latency of the
//! fastest heartbeat, which no client can beat.
//!
//! A clock that is more than a minute ahead is considered wrong and is not followed.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kv_core::version::{Timestamp, from_wall_us};

/// How far ahead of the local wall clock a followed clock may be.
pub(crate) const AHEAD_MAX: Duration = Duration::from_secs(60);

/// An offset from the time since boot, which cannot be set.
#[derive(Debug)]
pub struct HybridClock {
    /// The time of boot in Unix microseconds, by the clock that is followed.
    offset_us: AtomicI64,
}

impl Default for HybridClock {
    fn default() -> HybridClock {
        HybridClock { offset_us: AtomicI64::new(i64::MIN) }
    }
}

impl HybridClock {
    /// The later of this node's wall clock and the followed clock.
    pub fn now(&self, wall_us: u64, since_boot: Duration) -> Timestamp {
        let since_boot_us = since_boot.as_micros() as i64;
        let own = wall_us as i64 - since_boot_us;
        let mut offset = self.offset_us.fetch_max(own, Ordering::Relaxed).max(own);
        if offset - own > AHEAD_MAX.as_micros() as i64 {
            // The wall clock was set back by more than the limit, so its earlier readings were wrong.
            self.offset_us.store(own, Ordering::Relaxed);
            offset = own;
        }
        from_wall_us((offset + since_boot_us).max(0) as u64)
    }

    /// Records a peer's wall clock.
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
    fn follows_the_clock_that_is_ahead() {
        let clock = HybridClock::default();
        assert_eq!(clock.now(100 * SECOND_US, boot(1)), from_wall_us(100 * SECOND_US));
        clock.hear(105 * SECOND_US, 100 * SECOND_US, boot(1));
        assert_eq!(clock.now(102 * SECOND_US, boot(3)), from_wall_us(107 * SECOND_US), "and goes on at its own pace");
        clock.hear(90 * SECOND_US, 102 * SECOND_US, boot(3));
        assert_eq!(clock.now(102 * SECOND_US, boot(3)), from_wall_us(107 * SECOND_US));
    }

    #[test]
    fn ignores_a_clock_that_is_far_ahead() {
        let clock = HybridClock::default();
        clock.now(100 * SECOND_US, boot(1));
        clock.hear(86_500 * SECOND_US, 100 * SECOND_US, boot(1));
        assert_eq!(clock.now(100 * SECOND_US, boot(1)), from_wall_us(100 * SECOND_US));
    }

    #[test]
    fn ignores_a_small_step_back_and_follows_a_large_one() {
        let clock = HybridClock::default();
        clock.now(1000 * SECOND_US, boot(1));
        assert_eq!(clock.now(995 * SECOND_US, boot(2)), from_wall_us(1001 * SECOND_US));
        assert_eq!(clock.now(100 * SECOND_US, boot(3)), from_wall_us(100 * SECOND_US));
    }
}
