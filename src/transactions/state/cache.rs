//! A map that is limited in bytes, and evicts roughly the least recently used entries.

use std::iter::Flatten;
use std::{mem, vec};

use bytes::Bytes;

use super::entry::{Entry, EntryTable, HashedKey, KeyHash};

const ENTRY_OVERHEAD_BYTES: usize = 128;
/// A hash table stalls its caller while it grows, so each holds only about this much.
const SHARD_BYTES: usize = 256 << 10;

fn weight(entry: &Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.bytes()
}

/// One half of the cache.
struct Generation {
    shards: Vec<EntryTable>,
}

impl Generation {
    fn new(bytes_max: usize) -> Generation {
        Generation { shards: vec![EntryTable::default(); 1 + bytes_max / SHARD_BYTES] }
    }

    fn shard(&self, hash: KeyHash) -> &EntryTable {
        &self.shards[hash.shard(self.shards.len())]
    }

    fn shard_mut(&mut self, hash: KeyHash) -> &mut EntryTable {
        let index = hash.shard(self.shards.len());
        &mut self.shards[index]
    }
}

/// When the young half is full, it replaces the old half. A hit in the old half moves the entry back.
pub struct Cache {
    young: Generation,
    old: Generation,
    /// The previous old halves. Freeing one at once would take tens of milliseconds.
    evicted: Vec<Flatten<vec::IntoIter<EntryTable>>>,
    /// The capacity with which a young shard starts, so that it rarely has to grow.
    shard_capacity: usize,
    young_bytes: usize,
    bytes_max: usize,
}

impl Cache {
    pub fn new(bytes_max: usize) -> Cache {
        let (young, old) = (Generation::new(bytes_max / 2), Generation::new(0));
        Cache { young, old, evicted: vec![], shard_capacity: 0, young_bytes: 0, bytes_max }
    }

    /// A lower limit empties the cache and returns its contents, which may take long to drop.
    pub fn resize(&mut self, bytes_max: usize) -> Option<Cache> {
        if bytes_max > self.bytes_max {
            self.bytes_max = bytes_max;
            self.start_generation();
        }
        (bytes_max < self.bytes_max).then(|| mem::replace(self, Cache::new(bytes_max)))
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Does not count as a use.
    pub(super) fn peek(&self, key: HashedKey) -> Option<&Entry> {
        self.young.shard(key.hash).get(key).or_else(|| self.old.shard(key.hash).get(key))
    }

    /// See [`EntryTable::guess`].
    #[inline]
    pub(super) fn guess(&self, hash: KeyHash) -> Option<&Entry> {
        self.young.shard(hash).guess(hash).or_else(|| self.old.shard(hash).guess(hash))
    }

    pub fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        self.get_hashed(HashedKey::new(key))
    }

    #[inline]
    pub(super) fn get_hashed(&mut self, key: HashedKey) -> Option<Bytes> {
        if let Some(entry) = self.young.shard(key.hash).get(key) {
            return Some(entry.shared_value());
        }
        let entry = self.old.shard_mut(key.hash).remove(key)?;
        let value = entry.shared_value();
        self.add(entry);
        Some(value)
    }

    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        if self.bytes_max > 0 {
            self.add(Entry::new(key, value));
        }
    }

    pub(super) fn add(&mut self, entry: Entry) {
        if self.bytes_max == 0 {
            return;
        }
        let mut freed_bytes = 0;
        while let Some(evicted) = self.evicted.last_mut().filter(|_| freed_bytes < 2 * weight(&entry)) {
            match evicted.next() {
                Some(entry) => freed_bytes += weight(&entry),
                None => _ = self.evicted.pop(),
            }
        }
        let shard = self.young.shard_mut(entry.hashed_key().hash);
        if shard.is_empty() {
            shard.reserve(self.shard_capacity);
        }
        self.young_bytes += weight(&entry);
        self.young_bytes -= shard.insert(entry).as_ref().map_or(0, weight);
        if self.young_bytes > self.bytes_max / 2 {
            self.start_generation();
        }
    }

    fn start_generation(&mut self) {
        let old = mem::replace(&mut self.young, Generation::new(self.bytes_max / 2));
        let mean = old.shards.iter().map(EntryTable::len).sum::<usize>() / old.shards.len();
        (self.shard_capacity, self.young_bytes) = (mean + mean / 8, 0);
        self.evicted.push(mem::replace(&mut self.old, old).shards.into_iter().flatten());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contains(cache: &Cache, key: &[u8]) -> bool {
        cache.peek(HashedKey::new(key)).is_some()
    }

    #[test]
    fn no_table_grows_with_the_limit() {
        let mut cache = Cache::new(0);
        cache.resize(16 << 20);
        (0..150_000u32).for_each(|key| cache.insert(&key.to_be_bytes(), b""));
        let largest = cache.young.shards.iter().chain(&cache.old.shards).map(EntryTable::len).max().unwrap();
        assert!(largest < 2 * SHARD_BYTES / ENTRY_OVERHEAD_BYTES, "{largest}");
        assert!((100_000..150_000u32).all(|key| contains(&cache, &key.to_be_bytes())));
        assert!(!contains(&cache, &0u32.to_be_bytes()) && cache.evicted.len() <= 1);
    }

    #[test]
    fn a_new_limit_never_exposes_a_replaced_value() {
        let mut cache = Cache::new(1 << 20);
        for version in 2..5u8 {
            cache.insert(b"key", &[version]);
            assert!(cache.resize(usize::from(version) << 20).is_none());
        }
        assert_eq!(cache.get(b"key").unwrap(), [4][..]);
        assert!(contains(&cache.resize(1 << 20).unwrap(), b"key"));
        assert!(!contains(&cache, b"key"));
    }
}
