//! Clock skew detection by majority.

use crate::sort::ColdSort;

/// The largest difference between clocks that still agree. NTP keeps clocks within a few milliseconds.
pub const APART_MS_MAX: u64 = 1000;

/// Returns the time that a majority of `clocks` agree on, within [`APART_MS_MAX`], or `None` if there is no such
/// majority.
pub fn agreed(clocks: impl IntoIterator<Item = i64>) -> Option<i64> {
    let mut clocks = Vec::from_iter(clocks);
    clocks.cold_sort();
    // The median lies within the range of any majority.
    let median = *clocks.get(clocks.len().saturating_sub(1) / 2)?;
    let agreeing = clocks.iter().filter(|clock| clock.abs_diff(median) <= APART_MS_MAX).count();
    (2 * agreeing > clocks.len()).then_some(median)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    #[test]
    fn a_majority_decides() {
        for (clocks, right) in [
            (&[][..], None),
            (&[7], Some(7)),
            (&[0, 900], Some(0)),
            (&[0, HOUR], None),
            (&[0, HOUR, 3], Some(3)),
            (&[HOUR, 0, HOUR + 5], Some(HOUR)),
            (&[0, 0, HOUR, HOUR], None),
            (&[0, -HOUR, HOUR], None),
            (&[-HOUR, 0, 1, 2, HOUR], Some(1)),
        ] {
            assert_eq!(agreed(clocks.iter().copied()), right, "{clocks:?}");
        }
    }
}
