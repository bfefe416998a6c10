//! Finds the most frequent items of a stream in bounded memory, with the Misra-Gries algorithm.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kv_core::sort::ColdSort;

/// An item with more than `2 / CAPACITY` of the total weight is always kept.
const CAPACITY: usize = 1024;

#[derive(Debug)]
pub struct Sketch<T>(BTreeMap<T, Counter>);

#[derive(Debug, Default)]
struct Counter {
    /// Reduced whenever the sketch is full. The item is removed at zero.
    score: u64,
    /// Since the item was last inserted, so never an overestimate.
    weight: u64,
}

impl<T> Default for Sketch<T> {
    fn default() -> Self {
        Sketch(BTreeMap::new())
    }
}

impl<T: Ord> Sketch<T> {
    pub fn add(&mut self, item: T, weight: u64) {
        let counter = self.0.entry(item).or_default();
        counter.score += weight;
        counter.weight += weight;
        if self.0.len() == CAPACITY {
            let mut scores = Vec::from_iter(self.0.values().map(|counter| counter.score));
            let median = *scores.select_nth_unstable(CAPACITY / 2).1;
            self.0.retain(|_, counter| {
                counter.score = counter.score.saturating_sub(median);
                counter.score > 0
            });
        }
    }

    /// The heaviest item comes first.
    pub fn into_sorted(self) -> impl Iterator<Item = (T, u64)> {
        let mut items = Vec::from_iter(self.0.into_iter().map(|(item, counter)| (item, counter.weight)));
        items.cold_sort_by_key(|(_, weight)| Reverse(*weight));
        items.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_item_with_half_a_percent_is_found_among_unique_ones() {
        let mut sketch = Sketch::default();
        for item in 1..=100_000 {
            sketch.add(if item > 50_000 && item % 100 == 0 { 0 } else { item }, 1);
            assert!(sketch.0.len() < CAPACITY);
        }
        assert!(matches!(sketch.into_sorted().next(), Some((0, 499..=500))));
    }
}
