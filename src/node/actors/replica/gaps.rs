//! Remembers the key ranges that hold only tombstones, so that listings can skip them.
//!
//! Listings find these *gaps*, and durable writes keep them true: a new value splits its gap, and the halves join again
//! when the value is gone. Until a listing meets many tombstones there are no gaps, and writes pay nothing.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::cache::CachedRecord;

/// Per replica. Listings may fill half of it. If splits fill the rest, all gaps are forgotten.
const BYTES_MAX: usize = 32 << 20;
/// Approximate size of a bound without its key.
const BOUND_BYTES: usize = 64;

#[derive(Default)]
pub(super) struct Gaps {
    /// Stored keys, each with whether a gap lies between it and the next. A bound itself may have a value.
    bounds: BTreeMap<Bytes, bool>,
    bytes: usize,
}

impl Gaps {
    /// If a gap directly follows `key`, the bound that ends it.
    pub fn end_after(&self, key: &[u8]) -> Option<&Bytes> {
        self.is_gap_after(key)
            .then(|| self.bounds.range::<[u8], _>((Excluded(key), Unbounded)).next())?
            .map(|(end, _)| end)
    }

    fn is_gap_after(&self, key: &[u8]) -> bool {
        self.bounds.range::<[u8], _>((Unbounded, Included(key))).next_back().is_some_and(|(_, is_gap)| *is_gap)
    }

    fn is_gap_before(&self, key: &[u8]) -> bool {
        self.bounds.range::<[u8], _>((Unbounded, Excluded(key))).next_back().is_some_and(|(_, is_gap)| *is_gap)
    }

    /// Records that no key strictly between `start` and `end` has a durable value.
    pub fn insert(&mut self, start: &[u8], end: &[u8]) {
        if start >= end || self.bytes > BYTES_MAX / 2 {
            return;
        }
        self.set(end, self.is_gap_after(end));
        let inner = self.bounds.range::<[u8], _>((Excluded(start), Excluded(end)));
        for bound in Vec::from_iter(inner.map(|(bound, _)| bound.clone())) {
            self.remove(&bound);
        }
        if !self.is_gap_after(start) {
            self.set(start, true);
        }
    }

    pub fn on_flushed(&mut self, stored: &[u8], after: &CachedRecord) {
        if !self.bounds.is_empty() {
            self.update(stored, after.summary().is_some_and(|summary| summary.has_value));
        }
    }

    fn update(&mut self, stored: &[u8], has_value: bool) {
        if !self.is_gap_after(stored) {
            return;
        }
        if has_value {
            self.set(stored, true);
        } else if self.is_gap_before(stored) {
            self.remove(stored);
        }
        if self.bytes > BYTES_MAX {
            *self = Gaps::default();
        }
    }

    fn set(&mut self, bound: &[u8], is_gap: bool) {
        if let Some(known) = self.bounds.get_mut(bound) {
            *known = is_gap;
        } else {
            // A slice could keep a whole block of the engine in memory.
            self.bounds.insert(Bytes::copy_from_slice(bound), is_gap);
            self.bytes += BOUND_BYTES + bound.len();
        }
    }

    fn remove(&mut self, bound: &[u8]) {
        if self.bounds.remove(bound).is_some() {
            self.bytes -= BOUND_BYTES + bound.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_value_splits_its_gap_until_it_is_gone() {
        let mut gaps = Gaps::default();
        gaps.insert(b"b", b"y");
        gaps.update(b"m", true);
        let end = |gaps: &Gaps, key: &[u8]| gaps.end_after(key).map(|end| end[0]);
        assert_eq!([b"a", b"b", b"m", b"y"].map(|key| end(&gaps, key)), [None, Some(b'm'), Some(b'y'), None]);
        gaps.update(b"m", false);
        assert_eq!((end(&gaps, b"b"), gaps.bytes), (Some(b'y'), 2 * (BOUND_BYTES + 1)));
    }

    proptest! {
        #[test]
        fn no_gap_hides_a_value(steps in prop::collection::vec((0..3, 0..24u8, 1..12u8), 0..80)) {
            let (mut gaps, mut values) = (Gaps::default(), BTreeSet::new());
            for (step, key, length) in steps {
                match step {
                    0 => gaps.insert(&[key], &[*values.range(key + 1..key + length).next().unwrap_or(&(key + length))]),
                    1 => _ = values.insert(key),
                    _ => _ = values.remove(&key),
                }
                gaps.update(&[key], values.contains(&key));
                for key in 0..40 {
                    let hidden = gaps.end_after(&[key]).and_then(|end| values.range(key + 1..end[0]).next());
                    prop_assert_eq!(hidden, None);
                }
            }
        }
    }
}
