//! Sets of times.

use std::ops::Range;

use crate::time::format_ms;

/// Sorted periods that neither touch each other nor are empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Window(Vec<Range<u64>>);

impl FromIterator<Range<u64>> for Window {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(periods: I) -> Window {
        let mut periods = Vec::from_iter(periods.into_iter().filter(|period| !period.is_empty()));
        periods.sort_by_key(|period| period.start);
        let mut merged: Vec<Range<u64>> = vec![];
        for period in periods {
            match merged.last_mut() {
                Some(last) if last.end >= period.start => last.end = last.end.max(period.end),
                _ => merged.push(period),
            }
        }
        Window(merged)
    }
}

impl Window {
    pub fn periods(&self) -> &[Range<u64>] {
        &self.0
    }

    pub fn contains(&self, time_ms: u64) -> bool {
        self.0.iter().any(|period| period.contains(&time_ms))
    }

    pub fn latest(&self) -> Option<u64> {
        self.0.last().map(|period| period.end - 1)
    }

    #[must_use]
    pub fn intersection(&self, other: &Window) -> Window {
        let common = |own: &Range<u64>, other: &Range<u64>| own.start.max(other.start)..own.end.min(other.end);
        self.0.iter().flat_map(|own| other.0.iter().map(move |other| common(own, other))).collect()
    }

    /// Says which times near `time_ms` are inside.
    pub fn describe_nearest(&self, time_ms: u64) -> String {
        let before = self.0.iter().rfind(|period| period.end <= time_ms).map(|period| format_ms(period.end - 1));
        let after = self.0.iter().find(|period| period.start > time_ms).map(|period| format_ms(period.start));
        match (before, after) {
            (Some(before), Some(after)) => format!("The nearest times inside it are {before} and {after}"),
            (Some(before), None) => format!("It ends at {before}"),
            (None, Some(after)) => format!("It begins at {after}"),
            (None, None) => "It is empty".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_merge_and_intersect() {
        let window = Window::from_iter([5..8, 0..2, 2..3, 9..9, 6..7, 10..12]);
        assert_eq!(window.periods(), [0..3, 5..8, 10..12]);
        assert_eq!(window.intersection(&Window::from_iter([2..6, 8..11])).periods(), [2..3, 5..6, 10..11]);
        assert!(window.contains(7) && !window.contains(8));
        assert_eq!(window.latest(), Some(11));
        let nearest = "The nearest times inside it are 1970-01-01T00:00:00.007Z and 1970-01-01T00:00:00.010Z";
        assert_eq!(window.describe_nearest(8), nearest);
    }
}
