//! A map that is limited in bytes, and evicts roughly the least recently used entries.

use bytes::Bytes;
use foldhash::HashMap;

const ENTRY_OVERHEAD_BYTES: usize = 128;

/// When the young half is full, it replaces the old half. A hit in the old half moves the entry back.
#[derive(Default)]
pub struct Cache {
    young: HashMap<Box<[u8]>, Bytes>,
    old: HashMap<Box<[u8]>, Bytes>,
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

    pub fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        self.young.get(key).cloned().or_else(|| {
            let (key, value) = self.old.remove_entry(key)?;
            self.add(key, value.clone());
            Some(value)
        })
    }

    /// Copies the value, which may be a slice of a log entry or of an engine block.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) {
        if self.bytes_max > 0 {
            self.add(key.into(), Bytes::copy_from_slice(value));
        }
    }

    fn add(&mut self, key: Box<[u8]>, value: Bytes) {
        let overhead = ENTRY_OVERHEAD_BYTES + key.len();
        self.young_bytes += overhead + value.len();
        self.young_bytes -= self.young.insert(key, value).map_or(0, |replaced| overhead + replaced.len());
        if self.young_bytes > self.bytes_max / 2 {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
    }
}
