//! Per-bucket counts of the keys that have a value, maintained with a partition's Merkle tree.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::core::key::Key;

/// A partition with more buckets than this has no counts, and the caller counts by listing the keys.
const BUCKETS_MAX: usize = 1024;

/// `None` once the partition has exceeded [`BUCKETS_MAX`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyCounts(Option<BTreeMap<Bytes, u64>>);

impl Default for KeyCounts {
    fn default() -> Self {
        KeyCounts(Some(BTreeMap::new()))
    }
}

impl KeyCounts {
    /// Updates the count for a key, given whether it `had` a value before a write and `has` one after.
    pub fn update(&mut self, stored: &Bytes, had: bool, has: bool) {
        let Some(counts) = &mut self.0 else { return };
        let Some((_, key)) = Key::from_stored(stored).filter(|_| had != has) else { return };
        if let Some(count) = counts.get_mut(&key.bucket) {
            *count = count.saturating_add_signed(if has { 1 } else { -1 });
            if *count == 0 {
                counts.remove(&key.bucket);
            }
        } else if counts.len() == BUCKETS_MAX {
            self.0 = None;
        } else if has {
            // A slice would keep the whole key in memory.
            counts.insert(Bytes::copy_from_slice(&key.bucket), 1);
        }
    }

    pub fn get(&self, bucket: &[u8]) -> Option<u64> {
        self.0.as_ref().map(|counts| counts.get(bucket).copied().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::id::Partition;

    #[test]
    fn keys_are_counted_by_bucket_until_there_are_too_many() {
        let mut counts = KeyCounts::default();
        let mut update = |bucket: &str, name: &str, had, has| {
            counts.update(&Key::new(bucket.to_string(), name.to_string()).stored(Partition(1)), had, has);
            counts.get(b"a")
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
