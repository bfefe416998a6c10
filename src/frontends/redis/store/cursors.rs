//! `SCAN` cursors.
//!
//! A Redis cursor is a number, while the store's cursor is a partition and the last key name visited. The number holds
//! the partition and a hash of that name, so any node can resume a scan by searching the partition for the name. Each
//! node caches recent names to make that search rare.

use std::sync::Mutex;

use bytes::Bytes;
use hashlink::LinkedHashMap;
use kv_core::id::Partition;
use kv_core::listing::Cursor;
use kv_core::sync::lock;
use xxhash_rust::xxh3::xxh3_64;

const CACHED_NAMES_MAX: usize = 10_000;
/// JavaScript clients keep the cursor in a double.
const CURSOR_BITS: u32 = f64::MANTISSA_DIGITS;
const PARTITION_BITS: u32 = u16::BITS;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ScanCursor {
    pub partition: Partition,
    /// 0 at the start of the partition.
    name_hash: u64,
}

impl ScanCursor {
    pub fn of(Cursor { partition, after }: &Cursor) -> ScanCursor {
        ScanCursor { partition: *partition, name_hash: after.as_deref().map_or(0, hash) }
    }

    pub fn from_number(number: u64) -> ScanCursor {
        ScanCursor { partition: Partition(number as u16), name_hash: number >> PARTITION_BITS }
    }

    pub fn to_number(self) -> u64 {
        (self.name_hash << PARTITION_BITS) | u64::from(self.partition.0)
    }

    /// Whether `name` is the last key that the scan visited.
    pub fn is_after(self, name: &[u8]) -> bool {
        self.name_hash == hash(name)
    }
}

fn hash(name: &[u8]) -> u64 {
    (xxh3_64(name) >> (u64::BITS - (CURSOR_BITS - PARTITION_BITS))).max(1)
}

#[derive(Debug, Default)]
pub struct CursorCache(Mutex<Names>);

/// The oldest comes first.
type Names = LinkedHashMap<ScanCursor, Bytes>;

impl CursorCache {
    pub fn insert(&self, position: &Cursor) -> ScanCursor {
        let cursor = ScanCursor::of(position);
        if let Some(name) = &position.after {
            let mut names = lock(&self.0);
            // The name may be a slice of a whole page.
            names.insert(cursor, Bytes::copy_from_slice(name));
            if names.len() > CACHED_NAMES_MAX {
                names.pop_front();
            }
        }
        cursor
    }

    pub fn get(&self, cursor: ScanCursor) -> Option<Cursor> {
        let after = if cursor.name_hash == 0 { None } else { Some(lock(&self.0).get(&cursor)?.clone()) };
        Some(Cursor { partition: cursor.partition, after })
    }

    pub fn latest_in(&self, partition: Partition) -> Option<Cursor> {
        let latest = *lock(&self.0).keys().rfind(|cursor| cursor.partition == partition)?;
        self.get(latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(partition: u16, name: Option<&str>) -> Cursor {
        Cursor { partition: Partition(partition), after: name.map(|name| Bytes::from(name.to_string())) }
    }

    #[test]
    fn cursors_survive_a_round_trip_through_a_double() {
        let cache = CursorCache::default();
        for cursor in [Cursor::START, cursor(7, None), cursor(0, Some("a")), cursor(65535, Some("b"))] {
            let number = cache.insert(&cursor).to_number() as f64;
            assert_eq!(cache.get(ScanCursor::from_number(number as u64)), Some(cursor));
        }
        assert_eq!(cache.latest_in(Partition(0)), Some(cursor(0, Some("a"))));
    }

    #[test]
    fn the_oldest_name_is_evicted() {
        let cache = CursorCache::default();
        let cursors: Vec<_> = (0..=CACHED_NAMES_MAX).map(|i| cache.insert(&cursor(1, Some(&i.to_string())))).collect();
        assert!(cache.get(cursors[0]).is_none() && cache.get(cursors[1]).is_some());
    }
}
