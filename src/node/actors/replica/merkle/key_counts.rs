//! Per-bucket counts and sizes of the keys that have a value, maintained with a partition's Merkle tree.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::version::Summary;
use kv_wire::list::KeyCount;
use kv_wire::sizes::{BucketSize, BucketSizes};
use serde::{Deserialize, Serialize};

/// A partition counts no further buckets, except for pinned ones. A caller then counts keys by listing them.
const BUCKETS_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyCounts {
    buckets: BTreeMap<Bytes, Entry>,
    /// Set once the partition has exceeded [`BUCKETS_MAX`]. The entries that exist stay exact.
    is_partial: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Entry {
    count: KeyCount,
    bytes: u64,
    /// The entry stays while the bucket is empty.
    is_pinned: bool,
}

/// What one record counts as.
pub fn count_of(record: Option<Summary>) -> KeyCount {
    let record = record.filter(|record| record.has_value);
    KeyCount { keys: record.is_some().into(), expiring: record.is_some_and(|record| record.fades).into() }
}

/// The bucket of a stored key, which follows the partition and its own length.
fn bucket_of(stored: &[u8]) -> Option<&[u8]> {
    let ([_, _, length @ ..], rest) = stored.split_first_chunk::<4>()?;
    rest.get(..u16::from_be_bytes(*length).into())
}

impl KeyCounts {
    /// Empty counts that will include these buckets however many others there are.
    pub fn pinning<'a>(buckets: impl Iterator<Item = &'a [u8]>) -> KeyCounts {
        let pin = |bucket| (Bytes::copy_from_slice(bucket), Entry { is_pinned: true, ..Entry::default() });
        KeyCounts { buckets: buckets.map(pin).collect(), is_partial: false }
    }

    pub fn pinned(&self) -> impl Iterator<Item = &[u8]> {
        self.buckets.iter().filter(|(_, entry)| entry.is_pinned).map(|(bucket, _)| &bucket[..])
    }

    /// Replaces what a key counted as before a write with what it counts as after.
    pub fn update(&mut self, stored: &Bytes, before: KeyCount, after: KeyCount) {
        self.resize(stored, before, after, 0);
    }

    /// Like [`KeyCounts::update`], for a key that has grown by `growth` bytes.
    pub fn resize(&mut self, stored: &Bytes, before: KeyCount, after: KeyCount, growth: i64) {
        if before == after && growth == 0 {
            return;
        }
        let Some(bucket) = bucket_of(stored) else { return };
        if let Some(Entry { count, bytes, is_pinned }) = self.buckets.get_mut(bucket) {
            count.keys = (count.keys + after.keys).saturating_sub(before.keys);
            count.expiring = (count.expiring + after.expiring).saturating_sub(before.expiring);
            *bytes = bytes.saturating_add_signed(growth);
            if count.keys == 0 && !*is_pinned && !self.is_partial {
                self.buckets.remove(bucket);
            }
        } else if self.buckets.len() >= BUCKETS_MAX {
            self.is_partial = true;
        } else if after.keys > 0 {
            let entry = Entry { count: after, bytes: growth.max(0) as u64, is_pinned: false };
            self.buckets.insert(Bytes::copy_from_slice(bucket), entry);
        }
    }

    pub fn into_buckets(self) -> Option<BTreeMap<Bytes, KeyCount>> {
        let counts = self.buckets.into_iter().map(|(bucket, entry)| (bucket, entry.count));
        (!self.is_partial).then(|| counts.filter(|(_, count)| count.keys > 0).collect())
    }

    pub fn covers(&self, bucket: &[u8]) -> bool {
        !self.is_partial || self.buckets.contains_key(bucket)
    }

    /// Adds this partition's share of some buckets, or of all.
    pub fn add_to(&self, sizes: &mut BucketSizes, only: Option<&[&[u8]]>) {
        sizes.partitions += 1;
        let add = |(bucket, entry): (&Bytes, &Entry)| {
            sizes.add(bucket, BucketSize { keys: entry.count.keys, bytes: entry.bytes });
        };
        match only {
            Some(buckets) => buckets.iter().filter_map(|bucket| self.buckets.get_key_value(*bucket)).for_each(add),
            None => self.buckets.iter().for_each(add),
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::Partition;
    use kv_core::key::Key;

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
