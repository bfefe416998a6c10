//! Estimates the remaining time of a rebalance from its recent rate.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kv_core::ring::change::Direction;

/// Older samples are dropped.
const WINDOW: Duration = Duration::from_secs(60);
/// The shortest span of samples that gives an estimate.
const SPAN_MIN: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Eta {
    /// The rebalance and direction that the samples belong to.
    of: Option<(u64, Direction)>,
    samples: VecDeque<(Instant, u64)>,
}

impl Eta {
    /// Records that `done` steps are complete at `now`.
    pub fn record(&mut self, now: Instant, number: u64, direction: Direction, done: u64) {
        if self.of.replace((number, direction)) != Some((number, direction)) {
            self.samples.clear();
        }
        self.samples.push_back((now, done));
        while self.samples.len() > 2 && self.samples.front().is_some_and(|(at, _)| now.duration_since(*at) > WINDOW) {
            self.samples.pop_front();
        }
    }

    /// Estimates the time for `steps` more steps. Returns `None` with too few samples or no progress.
    pub fn left(&self, steps: u64) -> Option<Duration> {
        let ((first, before), (last, now)) = (self.samples.front()?, self.samples.back()?);
        let (done, took) = (now.saturating_sub(*before), last.duration_since(*first));
        (done > 0 && took >= SPAN_MIN).then(|| took.mul_f64(steps as f64 / done as f64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_minute_counts() {
        let (mut eta, start) = (Eta::default(), Instant::now());
        let mut record = |second: u64, done| {
            eta.record(start + Duration::from_secs(second), 1, Direction::Forward, done);
            eta.left(10).map(|left| left.as_secs())
        };
        assert_eq!(record(0, 0), None);
        assert_eq!(record(1, 5), None, "a second is too short");
        assert_eq!(record(10, 10), Some(10));
        assert_eq!(record(100, 10), None, "nothing was done for a minute");
        assert_eq!(record(110, 30), Some(5));
    }

    #[test]
    fn a_change_of_direction_resets_the_samples() {
        let (mut eta, start) = (Eta::default(), Instant::now());
        eta.record(start, 1, Direction::Forward, 0);
        eta.record(start + Duration::from_secs(10), 1, Direction::Forward, 10);
        eta.record(start + Duration::from_secs(11), 1, Direction::TurningBack, 90);
        assert_eq!(eta.left(10), None);
    }
}
