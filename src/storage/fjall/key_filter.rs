//! A Bloom filter of the keys in a memtable.
//!
//! Most reads look for a key that the memtables lack. Searching a full one misses the processor's cache dozens of
//! times, and this filter once.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The smallest entries take about 170 bytes of a memtable, and so get 10 bits.
const MEMTABLE_BYTES_PER_WORD: u64 = 1024;

/// Readers see the keys of a batch because they acquire its sequence number.
pub(super) struct KeyFilter(Box<[AtomicU64]>);

impl KeyFilter {
    pub fn new(memtable_bytes: u64) -> KeyFilter {
        KeyFilter((0..=memtable_bytes / MEMTABLE_BYTES_PER_WORD).map(|_| AtomicU64::new(0)).collect())
    }

    /// Only one thread at a time may call this.
    pub fn insert(&self, hash: u64) {
        let (word, bits) = self.locate(hash);
        word.store(word.load(Relaxed) | bits, Relaxed);
    }

    pub fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = self.locate(hash);
        word.load(Relaxed) & bits == bits
    }

    fn locate(&self, hash: u64) -> (&AtomicU64, u64) {
        let index = ((hash >> 32) * self.0.len() as u64) >> 32;
        (&self.0[index as usize], 1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63))
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn a_full_filter_has_its_keys_and_few_others() {
        let (filter, hash) = (KeyFilter::new(170 * 10_000), |number: u32| xxh3_64(&number.to_be_bytes()));
        (0..10_000).for_each(|number| filter.insert(hash(number)));
        assert!((0..10_000).all(|number| filter.may_contain(hash(number))));
        assert!((10_000..20_000).filter(|number| filter.may_contain(hash(*number))).count() < 400);
    }
}
