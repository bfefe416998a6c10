//! A token bucket rate limiter.

use std::time::Duration;

/// A token bucket of bytes. A page's size is known only once it arrives, so the bucket can go into debt. No step starts
/// until the debt is repaid, which keeps the average rate within the limit.
#[derive(Clone, PartialEq, Debug)]
pub struct Pace {
    bytes_per_s_max: u64,
    /// The available bytes. Negative when in debt.
    level: i64,
    /// When `level` was last updated, by the caller's clock.
    at: Duration,
}

/// The bucket's capacity, as time at the full rate.
const BURST: Duration = Duration::from_millis(100);

impl Pace {
    /// Starts with a full bucket.
    pub fn new(bytes_per_s_max: u64, now: Duration) -> Pace {
        let mut pace = Pace { bytes_per_s_max, level: 0, at: now };
        pace.level = pace.burst();
        pace
    }

    /// A debt is repaid at the new rate.
    pub fn set_rate(&mut self, bytes_per_s_max: u64) {
        self.bytes_per_s_max = bytes_per_s_max;
    }

    fn burst(&self) -> i64 {
        self.bytes_in(BURST).max(1)
    }

    fn bytes_in(&self, time: Duration) -> i64 {
        (time.as_micros().saturating_mul(self.bytes_per_s_max.into()) / 1_000_000).try_into().unwrap_or(i64::MAX)
    }

    /// How long to wait before the next step.
    pub fn wait(&mut self, now: Duration) -> Duration {
        let came = self.bytes_in(now.saturating_sub(self.at));
        // If less than one byte has accrued, leave `at` unchanged so that the fraction is not lost.
        if came > 0 {
            self.level = self.level.saturating_add(came).min(self.burst());
            self.at = now;
        }
        if self.level > 0 {
            return Duration::ZERO;
        }
        let missing = self.level.unsigned_abs() + 1;
        Duration::from_micros((missing as u128 * 1_000_000).div_ceil(self.bytes_per_s_max.max(1).into()) as u64)
    }

    pub fn spend(&mut self, bytes: u64) {
        self.level = self.level.saturating_sub_unsigned(bytes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn over_time_the_rate_holds_and_is_used(
            rate in 1_000..100_000_000u64, pages in proptest::collection::vec(1..2_000_000u64, 1..100),
        ) {
            let mut now = Duration::from_secs(7);
            let begun = now;
            let mut pace = Pace::new(rate, now);
            let mut total = 0;
            for page in &pages {
                now += pace.wait(now);
                prop_assert_eq!(pace.wait(now), Duration::ZERO, "after the wait it may begin");
                pace.spend(*page);
                total += page;
            }
            let seconds = (now - begun).as_secs_f64();
            let last = *pages.last().unwrap_or(&0) as f64;
            // All pages but the last, which is still unpaid, must match the rate to within one burst.
            let (least, most) = ((total as f64 - last) / rate as f64 - 0.11, total as f64 / rate as f64 + 0.01);
            prop_assert!(least <= seconds && seconds <= most, "{least} <= {seconds} <= {most}");
        }
    }

    #[test]
    fn a_pause_saves_up_one_burst() {
        let mut pace = Pace::new(1_000_000, Duration::ZERO);
        let later = Duration::from_secs(3600);
        assert_eq!(pace.wait(later), Duration::ZERO);
        pace.spend(100_000);
        assert!(pace.wait(later) > Duration::ZERO);
    }
}
