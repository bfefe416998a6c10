//! The keys that a replica has written recently, by Merkle leaf: the candidates of a
//! [log search](kv_core::transfer::log_search).
//!
//! The keys are in a ring buffer. Each entry links to the previous one in its slot of a hash table of leaves.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::partition_of;
use kv_core::merkle::LeafDelta;

/// The position of the previous entry, the leaf and the key's length precede each key.
const HEADER_BYTES: usize = 16;
const BYTES_PER_SLOT: usize = 128;
/// A search passes at most this many entries for each key that it wants.
const STEPS_PER_KEY: usize = 32;

pub struct RecentKeys {
    leaf_count: usize,
    ring: Vec<u8>,
    /// The position of each slot's newest entry. Positions only grow, and their remainder is an index into `ring`.
    slots: Vec<u64>,
    end: u64,
}

struct Entry<'a> {
    previous: u64,
    leaf: u32,
    key: &'a [u8],
}

impl RecentKeys {
    pub fn new(bytes_max: usize, leaf_count: usize) -> RecentKeys {
        let slots = (bytes_max / BYTES_PER_SLOT).max(1);
        let ring = vec![0; slots * (BYTES_PER_SLOT - size_of::<u64>())];
        // The position of an empty slot, zero, counts as overwritten.
        RecentKeys { leaf_count, end: 2 * ring.len() as u64, ring, slots: vec![0; slots] }
    }

    /// A leaf's number among those of all partitions, and its slot.
    fn locate(&self, partition: Partition, leaf: u32) -> (u32, usize) {
        let leaf = u32::from(partition.0) << 16 | leaf;
        let hash = u64::from(leaf).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        (leaf, ((hash * self.slots.len() as u64) >> 32) as usize)
    }

    /// `None` if it has been overwritten.
    fn entry(&self, position: u64) -> Option<Entry<'_>> {
        let size = self.ring.len() as u64;
        let bytes = (position + size >= self.end).then(|| &self.ring[(position % size) as usize..])?;
        let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
        let header = u128::from_le_bytes(*header);
        Some(Entry { previous: header as u64, leaf: (header >> 64) as u32, key: rest.get(..(header >> 96) as usize)? })
    }

    pub fn insert(&mut self, key: &[u8], delta: LeafDelta) {
        let (size, length) = (self.ring.len(), HEADER_BYTES + key.len());
        let Some(partition) = partition_of(key).filter(|_| length <= size) else { return };
        let (leaf, slot) = self.locate(partition, delta.leaf(self.leaf_count));
        let previous = self.slots[slot];
        // Otherwise a few hot keys would displace all others.
        if self.end - previous < size as u64 / 4 && self.entry(previous).is_some_and(|entry| entry.key == key) {
            return;
        }
        let mut at = (self.end % size as u64) as usize;
        if at + length > size {
            (self.end, at) = (self.end + (size - at) as u64, 0);
        }
        let header = (key.len() as u128) << 96 | u128::from(leaf) << 64 | u128::from(previous);
        self.ring[at..at + HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
        self.ring[at + HEADER_BYTES..at + length].copy_from_slice(key);
        (self.slots[slot], self.end) = (self.end, self.end + length as u64);
    }

    /// Up to `count` distinct keys of a leaf, newest first.
    pub fn newest(&self, partition: Partition, leaf: u32, count: usize) -> impl Iterator<Item = Bytes> {
        let ((leaf, slot), mut seen) = (self.locate(partition, leaf), BTreeSet::new());
        let chain = std::iter::successors(self.entry(self.slots[slot]), |entry| self.entry(entry.previous));
        let own = chain.take(count * STEPS_PER_KEY).filter(move |entry| entry.leaf == leaf && seen.insert(entry.key));
        own.take(count).map(|entry| Bytes::copy_from_slice(entry.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(recent: &mut RecentKeys, number: u32) -> (Bytes, u32) {
        let key = Bytes::from(format!("\0\0{number}{}", "x".repeat(number as usize % 20)));
        let delta = LeafDelta::new(&key, None, None);
        recent.insert(&key, delta);
        (key, delta.leaf(64))
    }

    #[test]
    fn each_leaf_has_its_newest_keys() {
        let (mut recent, mut written) = (RecentKeys::new(4096, 64), vec![]);
        for number in 0..1000 {
            written.insert(0, insert(&mut recent, number));
            let leaf = number % 64;
            let among = |count| written.iter().take(count).filter(|(_, of)| *of == leaf).map(|(key, _)| key.clone());
            let found = Vec::from_iter(recent.newest(Partition(0), leaf, 64));
            assert!(found.starts_with(&Vec::from_iter(among(100))) && Vec::from_iter(among(200)).starts_with(&found));
            assert_eq!(recent.newest(Partition(1), leaf, 64).count(), 0);
        }
    }

    #[test]
    fn a_hot_key_displaces_no_other() {
        let mut recent = RecentKeys::new(4096, 64);
        let (key, leaf) = insert(&mut recent, 1);
        (0..1000).for_each(|_| drop(insert(&mut recent, 2)));
        assert!(recent.newest(Partition(0), leaf, 2).any(|found| found == key));
    }
}
