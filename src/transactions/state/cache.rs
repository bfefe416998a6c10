//! A map that is limited in bytes, and evicts roughly the least recently used entries.

use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash, Hasher};
use std::iter::Flatten;
use std::{mem, vec};

use bytes::Bytes;
use foldhash::HashSet;
use foldhash::quality::RandomState;
use kv_core::blob;

const ENTRY_OVERHEAD_BYTES: usize = 128;
/// A hash table stalls its caller while it grows, so each holds only about this much.
const SHARD_BYTES: usize = 256 << 10;

/// A key and its value in one allocation, so that a hit reads one place in the heap. Compared by key.
struct Entry {
    bytes: Bytes,
    key_bytes: usize,
}

impl Entry {
    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_bytes]
    }

    fn value(&self) -> Bytes {
        self.bytes.slice(self.key_bytes..)
    }

    fn weight(&self) -> usize {
        ENTRY_OVERHEAD_BYTES + self.bytes.len()
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Entry {}

/// One half of the cache.
struct Generation {
    shards: Vec<HashSet<Entry>>,
    hasher: RandomState,
}

impl Generation {
    fn new(bytes_max: usize) -> Generation {
        let shards = (0..=bytes_max / SHARD_BYTES).map(|_| HashSet::default()).collect();
        Generation { shards, hasher: RandomState::default() }
    }

    fn index(&self, key: &[u8]) -> usize {
        self.hasher.hash_one(key) as usize % self.shards.len()
    }

    fn shard(&self, key: &[u8]) -> &HashSet<Entry> {
        &self.shards[self.index(key)]
    }

    fn shard_mut(&mut self, key: &[u8]) -> &mut HashSet<Entry> {
        let index = self.index(key);
        &mut self.shards[index]
    }
}

/// When the young half is full, it replaces the old half. A hit in the old half moves the entry back.
pub struct Cache {
    young: Generation,
    old: Generation,
    /// The previous old halves. Freeing one at once would take tens of milliseconds.
    evicted: Vec<Flatten<vec::IntoIter<HashSet<Entry>>>>,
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

    pub fn contains(&self, key: &[u8]) -> bool {
        self.young.shard(key).contains(key) || self.old.shard(key).contains(key)
    }

    pub fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        self.young.shard(key).get(key).map(Entry::value).or_else(|| {
            let entry = self.old.shard_mut(key).take(key)?;
            let value = entry.value();
            self.add(entry);
            Some(value)
        })
    }

    /// Copies the value, which may be a slice of a log entry or of an engine block.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        if self.bytes_max > 0 {
            let bytes = blob::compact(key.len() + value.len(), |room| {
                room[..key.len()].copy_from_slice(key);
                room[key.len()..].copy_from_slice(value);
            });
            self.add(Entry { bytes, key_bytes: key.len() });
        }
    }

    fn add(&mut self, entry: Entry) {
        let mut freed_bytes = 0;
        while let Some(evicted) = self.evicted.last_mut().filter(|_| freed_bytes < 2 * entry.weight()) {
            match evicted.next() {
                Some(entry) => freed_bytes += entry.weight(),
                None => _ = self.evicted.pop(),
            }
        }
        let shard = self.young.shard_mut(entry.key());
        if shard.is_empty() {
            shard.reserve(self.shard_capacity);
        }
        self.young_bytes += entry.weight();
        self.young_bytes -= shard.replace(entry).as_ref().map_or(0, Entry::weight);
        if self.young_bytes > self.bytes_max / 2 {
            self.start_generation();
        }
    }

    fn start_generation(&mut self) {
        let old = mem::replace(&mut self.young, Generation::new(self.bytes_max / 2));
        let mean = old.shards.iter().map(HashSet::len).sum::<usize>() / old.shards.len();
        (self.shard_capacity, self.young_bytes) = (mean + mean / 8, 0);
        self.evicted.push(mem::replace(&mut self.old, old).shards.into_iter().flatten());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_table_grows_with_the_limit() {
        let mut cache = Cache::new(0);
        cache.resize(16 << 20);
        (0..150_000u32).for_each(|key| cache.insert(&key.to_be_bytes(), b""));
        let largest = cache.young.shards.iter().chain(&cache.old.shards).map(HashSet::len).max().unwrap();
        assert!(largest < 2 * SHARD_BYTES / ENTRY_OVERHEAD_BYTES, "{largest}");
        assert!((100_000..150_000u32).all(|key| cache.contains(&key.to_be_bytes())));
        assert!(!cache.contains(&0u32.to_be_bytes()) && cache.evicted.len() <= 1);
    }

    #[test]
    fn a_new_limit_never_exposes_a_replaced_value() {
        let mut cache = Cache::new(1 << 20);
        for version in 2..5u8 {
            cache.insert(b"key", &[version]);
            assert!(cache.resize(usize::from(version) << 20).is_none());
        }
        assert_eq!(cache.get(b"key").unwrap(), [4][..]);
        assert!(cache.resize(1 << 20).unwrap().contains(b"key"));
        assert!(!cache.contains(b"key"));
    }
}
