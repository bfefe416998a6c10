//! Per-bucket counts of the keys that have a value, maintained with a partition's Merkle tree.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::key::Key;
use kv_core::version::Summary;
use kv_wire::list::KeyCount;
use serde::{Deserialize, Serialize};

/// A partition with more buckets than this has no counts, and the caller counts by listing the keys.
const BUCKETS_MAX: usize = 1024;

/// `None` once the partition has exceeded [`BUCKETS_MAX`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyCounts(Option<BTreeMap<Bytes, KeyCount>>);

impl Default for KeyCounts {
    fn default() -> Self {
        KeyCounts(Some(BTreeMap::new()))
    }
}

/// What one record counts as.
pub fn count_of(record: Option<Summary>) -> KeyCount {
    let record = record.filter(|record| record.has_value);
    KeyCount { keys: record.is_some().into(), expiring: record.is_some_and(|record| record.fades).into() }
}

impl KeyCounts {
    /// Replaces what a key counted as before a write with what it counts as after.
    pub fn update(&mut self, stored: &Bytes, before: KeyCount, after: KeyCount) {
        let Some(counts) = self.0.as_mut().filter(|_| before != after) else { return };
        let Some((_, key)) = Key::from_stored(stored) else { return };
        if let Some(count) = counts.get_mut(&key.bucket) {
            count.keys = (count.keys + after.keys).saturating_sub(before.keys);
            count.expiring = (count.expiring + after.expiring).saturating_sub(before.expiring);
            if count.keys == 0 {
                counts.remove(&key.bucket);
            }
        } else if counts.len() == BUCKETS_MAX {
            self.0 = None;
        } else if after.keys > 0 {
            // A slice would keep the whole key in memory.
            counts.insert(Bytes::copy_from_slice(&key.bucket), after);
        }
    }

    pub fn into_buckets(self) -> Option<BTreeMap<Bytes, KeyCount>> {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::Partition;

    use super::*;

    #[test]
    fn keys_are_counted_by_bucket_until_there_are_too_many() {
        let mut counts = KeyCounts::default();
        let mut update = |bucket: &str, name: &str, had: bool, has: bool| {
            let [before, after] = [had, has].map(|has| KeyCount { keys: has.into(), expiring: 0 });
            counts.update(&Key::new(bucket.to_string(), name.to_string()).stored(Partition(1)), before, after);
            counts.clone().into_buckets().map(|buckets| buckets.get(&b"a"[..]).map_or(0, |count| count.keys))
        };
        for (name, had, has, count) in
            [("x", false, true, 1), ("y", false, true, 2), ("x", true, true, 2), ("x", true, false, 1)]
        {
            assert_eq!(update("a", name, had, has), Some(count));
        }
        assert_eq!((update("b", "x", false, true), update("a", "y", true, false)), (Some(1), Some(0)));
        let last = (0..=BUCKETS_MAX).map(|bucket| update(&bucket.to_string(), "x", false, true)).last();
        assert_eq!(last, Some(None));
    }
}
