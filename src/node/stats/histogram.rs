//! A histogram that all event loops update without a lock.

use std::sync::atomic::{AtomicU64, Ordering};

use hdrhistogram::Histogram;

const SIGNIFICANT_DIGITS: u8 = 2;
/// The bits of a value that an HDR histogram of that precision keeps after the leading one.
const MANTISSA_BITS: u32 = 7;

/// Has the buckets of an HDR histogram, which computes all statistics.
#[derive(Debug)]
pub(super) struct AtomicHistogram {
    counts: Box<[AtomicU64]>,
    value_max: u64,
}

impl AtomicHistogram {
    /// Larger values are recorded as `value_max`.
    pub fn new(value_max: u64) -> AtomicHistogram {
        AtomicHistogram { counts: (0..=bucket_of(value_max)).map(|_| AtomicU64::new(0)).collect(), value_max }
    }

    #[inline]
    pub fn record(&self, value: u64) {
        self.record_many(value, 1);
    }

    pub fn record_many(&self, value: u64, count: u64) {
        self.counts[bucket_of(value.min(self.value_max))].fetch_add(count, Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> Histogram<u64> {
        let mut histogram = Histogram::new_with_max(self.value_max, SIGNIFICANT_DIGITS).expect("the bounds are valid");
        for (bucket, count) in self.counts.iter().enumerate() {
            if let count @ 1.. = count.load(Ordering::Relaxed) {
                histogram.saturating_record_n(lowest_value(bucket), count);
            }
        }
        histogram
    }
}

#[inline]
fn bucket_of(value: u64) -> usize {
    let shift = (value | 1 << MANTISSA_BITS).ilog2() - MANTISSA_BITS;
    (shift << MANTISSA_BITS) as usize + (value >> shift) as usize
}

fn lowest_value(bucket: usize) -> u64 {
    let shift = (bucket >> MANTISSA_BITS).saturating_sub(1);
    ((bucket - (shift << MANTISSA_BITS)) as u64) << shift
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_snapshot_equals_an_hdr_histogram(samples in prop::collection::vec((any::<u64>(), 30..64_u32), 0..50)) {
            const VALUE_MAX: u64 = 600_000_000;
            let atomic = AtomicHistogram::new(VALUE_MAX);
            let mut expected = Histogram::<u64>::new_with_max(VALUE_MAX, SIGNIFICANT_DIGITS).unwrap();
            for value in samples.into_iter().map(|(bits, shift)| bits >> shift) {
                atomic.record(value);
                expected.record(value.min(VALUE_MAX)).unwrap();
            }
            prop_assert!(atomic.snapshot() == expected);
        }
    }
}
