//! A map that is limited in bytes, and evicts roughly the least recently used entries.

use std::borrow::Borrow;
use std::collections::hash_set;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use foldhash::HashSet;
use kv_core::blob;

const ENTRY_OVERHEAD_BYTES: usize = 128;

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

/// When the young half is full, it replaces the old half. A hit in the old half moves the entry back.
#[derive(Default)]
pub struct Cache {
    young: HashSet<Entry>,
    old: HashSet<Entry>,
    /// The previous old half. Freeing it at once would take tens of milliseconds.
    evicted: Option<hash_set::IntoIter<Entry>>,
    young_bytes: usize,
    bytes_max: usize,
}

impl Cache {
    pub fn new(bytes_max: usize) -> Cache {
        Cache { bytes_max, ..Cache::default() }
    }

    /// A lower limit empties the cache.
    pub fn resize(&mut self, bytes_max: usize) {
        if std::mem::replace(&mut self.bytes_max, bytes_max) > bytes_max {
            *self = Cache::new(bytes_max);
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.young.contains(key) || self.old.contains(key)
    }

    pub fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        self.young.get(key).map(Entry::value).or_else(|| {
            let entry = self.old.take(key)?;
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
        while let Some(evicted) = self.evicted.as_mut().filter(|_| freed_bytes < 2 * entry.weight()) {
            match evicted.next() {
                Some(entry) => freed_bytes += entry.weight(),
                None => self.evicted = None,
            }
        }
        self.young_bytes += entry.weight();
        self.young_bytes -= self.young.replace(entry).as_ref().map_or(0, Entry::weight);
        if self.young_bytes > self.bytes_max / 2 {
            // Growing a large table would take as long.
            let young = HashSet::with_capacity_and_hasher(self.young.len(), Default::default());
            let evicted = std::mem::replace(&mut self.old, std::mem::replace(&mut self.young, young));
            (self.evicted, self.young_bytes) = (Some(evicted.into_iter()), 0);
        }
    }
}
