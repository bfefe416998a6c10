//! The distribution of a command's durations. Recording one costs a single atomic addition.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Each power of two has 32 buckets, so the bound of a bucket exceeds its durations by about 3% at most.
const PRECISION_BITS: u32 = 5;
/// About 19 hours. Longer durations count as this one.
const DURATION_US_MAX: u64 = 1 << 36;
const BUCKETS: usize = bucket_of(DURATION_US_MAX) + 1;

/// It takes memory only once its command has run.
#[derive(Default)]
pub struct Histogram(OnceLock<Box<[AtomicU64; BUCKETS]>>);

impl Histogram {
    #[inline]
    pub fn record(&self, duration_us: u64) {
        let buckets = self.0.get_or_init(|| Box::new([const { AtomicU64::new(0) }; BUCKETS]));
        buckets[bucket_of(duration_us.min(DURATION_US_MAX))].fetch_add(1, Relaxed);
    }

    pub fn reset(&self) {
        for bucket in self.buckets() {
            bucket.store(0, Relaxed);
        }
    }

    /// For each bucket in use, its bound in microseconds and the number of durations up to that.
    pub fn cumulative(&self) -> Vec<(u64, u64)> {
        let mut total = 0;
        let mut used = vec![];
        for (index, bucket) in self.buckets().iter().enumerate() {
            let count = bucket.load(Relaxed);
            if count > 0 {
                total += count;
                used.push((bound_of(index), total));
            }
        }
        used
    }

    fn buckets(&self) -> &[AtomicU64] {
        self.0.get().map_or(&[], |buckets| &buckets[..])
    }
}

/// A bucket includes its upper bound, so that every power of two is the bound of one.
#[inline]
const fn bucket_of(duration_us: u64) -> usize {
    let below = duration_us.saturating_sub(1);
    let shift = (below | 1 << PRECISION_BITS).ilog2() - PRECISION_BITS;
    ((shift as usize) << PRECISION_BITS) + (below >> shift) as usize
}

fn bound_of(bucket: usize) -> u64 {
    let shift = (bucket >> PRECISION_BITS).saturating_sub(1);
    ((bucket - (shift << PRECISION_BITS)) as u64 + 1) << shift
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_close_above_its_durations() {
        for duration_us in
            (1..5000).chain((13..=36).flat_map(|bits| [(1 << bits) - 1, 1 << bits, (1 << (bits - 1)) + 1]))
        {
            let bound_us = bound_of(bucket_of(duration_us));
            assert!((duration_us..=duration_us + duration_us / 32).contains(&bound_us), "{duration_us}");
            assert_eq!(bound_us.next_power_of_two(), duration_us.next_power_of_two());
        }
    }
}
