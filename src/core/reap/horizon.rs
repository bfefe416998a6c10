//! Decides up to which time expired values may be stripped.
//!
//! Stripping cannot be undone, so it relies on no single clock. A majority of the ring's members must have passed the
//! expiry by `MARGIN_MS`, and a forward jump of even that majority counts only once it has lasted.
//!
//! A clock is given as its *offset*: the wall time minus this machine's time since boot, which cannot be set.

use crate::skew::APART_MS_MAX;
use crate::sort::ColdSort;

/// Covers a coordinator whose clock is slow but not yet corrected, and the error of a clock sample.
const MARGIN_MS: u64 = 2 * APART_MS_MAX;
/// A forward jump is ignored for between one and two of these.
const WINDOW_MS: i64 = 300_000;

/// The highest offset that a majority of `members` has reached. Members without a sample have reached none.
pub fn majority_offset(mut offsets: Vec<i64>, members: usize) -> Option<i64> {
    offsets.cold_sort_by(|a, b| b.cmp(a));
    offsets.get(members / 2).copied()
}

/// The lowest offset of the last two windows.
#[derive(Debug)]
pub struct Horizon {
    window_end_ms: i64,
    current: i64,
    previous: i64,
}

impl Default for Horizon {
    fn default() -> Horizon {
        Horizon { window_end_ms: i64::MIN, current: i64::MAX, previous: i64::MAX }
    }
}

impl Horizon {
    /// Records the majority's offset, and returns the latest expiry that may be stripped.
    pub fn advance(&mut self, offset: i64, since_boot_ms: i64) -> u64 {
        if since_boot_ms >= self.window_end_ms {
            *self = Horizon { window_end_ms: since_boot_ms + WINDOW_MS, current: offset, previous: self.current };
        }
        self.current = self.current.min(offset);
        let now_ms = self.current.min(self.previous).saturating_add(since_boot_ms);
        u64::try_from(now_ms).unwrap_or(0).saturating_sub(MARGIN_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    #[test]
    fn a_minority_of_fast_clocks_does_not_count() {
        assert_eq!(majority_offset(vec![DAY_MS, 5, 7], 3), Some(7));
        assert_eq!(majority_offset(vec![DAY_MS, 5], 3), Some(5));
        assert_eq!(majority_offset(vec![DAY_MS, 5], 2), Some(5));
        assert_eq!(majority_offset(vec![DAY_MS], 3), None);
        assert_eq!(majority_offset(vec![DAY_MS, DAY_MS], 5), None);
        assert_eq!(majority_offset(vec![5], 1), Some(5));
    }

    #[test]
    fn a_forward_jump_counts_once_it_has_lasted_and_a_backward_jump_at_once() {
        let mut horizon = Horizon::default();
        let mut lead = |offset, at: i64| (horizon.advance(offset, at) + MARGIN_MS) as i64 - at;
        assert_eq!(lead(DAY_MS, 0), DAY_MS);
        assert_eq!(lead(2 * DAY_MS, 1), DAY_MS);
        assert_eq!(lead(2 * DAY_MS, WINDOW_MS), DAY_MS);
        assert_eq!(lead(2 * DAY_MS, 2 * WINDOW_MS), 2 * DAY_MS);
        assert_eq!(lead(DAY_MS, 2 * WINDOW_MS + 1), DAY_MS);
    }
}
