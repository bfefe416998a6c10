//! The tombstone grace period and the age limits derived from it.

use std::time::Duration;

use crate::mutant;

/// The upper bound of `Grace::version_age_max`, however long the grace period is.
const VERSION_AGE_MAX: Duration = Duration::from_secs(600);

/// How long every primary must have had a tombstone before it may be purged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grace(pub Duration);

impl Grace {
    /// The latest start of a grace period that is due at `now_ms` for the primary at position `place`.
    pub fn since_ms(self, place: usize, now_ms: u64) -> u64 {
        if mutant!(ReapBeforeGrace) {
            return now_ms + self.0.as_millis() as u64;
        }
        now_ms.saturating_sub((self.0 + self.turn(place)).as_millis() as u64)
    }

    /// How long after it was read a version may still be applied: a tenth of the grace period, and at most ten minutes.
    pub fn version_age_max(self) -> Duration {
        (self.0 / 10).min(VERSION_AGE_MAX)
    }

    /// The oldest backup that can be restored safely. A key deleted since then has a tombstone for at least the grace
    /// period, and the restore's messages may be in flight for [`Grace::version_age_max`].
    pub fn backup_age_max(self) -> Duration {
        self.0 - self.version_age_max()
    }

    /// How much later than the first primary the one at `place` starts, to avoid duplicate work.
    fn turn(self, place: usize) -> Duration {
        self.0 / 4 * place as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_age_limit_is_a_tenth_of_the_grace() {
        let age = |secs| Grace(Duration::from_secs(secs)).version_age_max().as_secs();
        assert_eq!([age(10), age(600), age(86_400)], [1, 60, 600]);
    }

    #[test]
    fn primaries_are_staggered() {
        let grace = Grace(Duration::from_secs(8));
        assert_eq!([0, 1, 2].map(|place| grace.since_ms(place, 100_000)), [92_000, 90_000, 88_000]);
    }
}
