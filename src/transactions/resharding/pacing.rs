//! Decides when a copier is close enough to its parent for a seal, and slows the parent's writes until it is.

use std::time::Duration;

/// The requests wait about this long during the seal.
const ROUND_TARGET: Duration = Duration::from_millis(100);
const ROUND_MAX: Duration = Duration::from_millis(250);
/// A round with less log than this takes as long as its round trips, so fewer writes would not shorten it.
const ROUND_BYTES_MIN: u64 = 32 << 10;
const WRITE_RATE_MIN: u64 = 64 << 10;
/// The log may grow by this much during the first copy, or by the parent's size, before writes are slowed.
const BACKLOG_BYTES_MIN: u64 = 256 << 20;

#[derive(Default)]
pub struct Pacing {
    /// In bytes of log per second.
    pub write_rate_max: Option<u64>,
    pub is_caught_up: bool,
    last_round: Option<Duration>,
}

fn half_rate(bytes: u64, time: Duration) -> u64 {
    (bytes * 500 / (time.as_millis() as u64).max(1)).max(WRITE_RATE_MIN)
}

impl Pacing {
    pub fn on_copy(&mut self, copied_bytes: u64, elapsed: Duration, backlog_bytes: u64, parent_bytes: u64) {
        let is_behind = backlog_bytes > BACKLOG_BYTES_MIN.max(parent_bytes);
        self.write_rate_max = is_behind.then(|| half_rate(copied_bytes, elapsed));
    }

    /// The copier has so far taken `elapsed` for `done_bytes` of a round, while the log has grown by `new_bytes`.
    pub fn during_round(&mut self, done_bytes: u64, new_bytes: u64, elapsed: Duration) {
        if elapsed > 4 * ROUND_MAX && new_bytes > done_bytes {
            self.is_caught_up = false;
            self.write_rate_max = Some(half_rate(done_bytes, elapsed));
        }
    }

    pub fn on_round(&mut self, log_bytes: u64, took: Duration) {
        let is_small = log_bytes <= ROUND_BYTES_MIN;
        let is_shrinking = self.last_round.replace(took).is_none_or(|last| took < last * 2 / 3);
        self.is_caught_up = is_small || took <= ROUND_MAX;
        if is_small || took <= ROUND_TARGET {
            self.write_rate_max = self.write_rate_max.and_then(|rate| rate.checked_add(rate / 4));
            // The limit ends once the writes stay far below it.
            self.write_rate_max.take_if(|rate| *rate > 64 * half_rate(log_bytes, took));
        } else if !is_shrinking {
            self.write_rate_max = Some(half_rate(log_bytes, took));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of rounds until the copier has caught up.
    fn rounds(write_rate: u64, copy_rate: u64, latency: Duration) -> usize {
        let mut pacing = Pacing::default();
        let mut backlog = 1 << 30;
        let mut count = 0;
        while !pacing.is_caught_up && count < 1000 {
            let took = latency + Duration::from_millis(backlog * 1000 / copy_rate);
            let rate = pacing.write_rate_max.map_or(write_rate, |limit| limit.min(write_rate));
            pacing.on_round(backlog, took);
            backlog = rate * took.as_millis() as u64 / 1000;
            count += 1;
        }
        count
    }

    #[test]
    fn a_copier_catches_up_with_any_writers_over_any_distance() {
        for write_rate in [0, 1 << 20, 19 << 20, 200 << 20] {
            for latency_ms in [1, 50, 400] {
                let count = rounds(write_rate, 20 << 20, Duration::from_millis(latency_ms));
                assert!(count < 60, "{write_rate} B/s and {latency_ms} ms need {count} rounds");
            }
        }
    }
}
