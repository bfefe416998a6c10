//! The sizes of ordinary buckets, which nodes ask each other for.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::id::Partition;
use serde::{Deserialize, Serialize};

/// More than can have a policy. Further buckets are left out.
const BUCKETS_MAX: usize = 8192;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SizeRequest {
    pub partitions: Vec<Partition>,
    /// Whether to leave out the buckets without `max_bytes`.
    pub only_limited: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BucketSize {
    pub keys: u64,
    pub bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BucketSizes {
    /// The number of partitions that could be counted.
    pub partitions: u32,
    pub buckets: BTreeMap<Bytes, BucketSize>,
}

impl BucketSizes {
    pub fn add(&mut self, bucket: &Bytes, size: BucketSize) {
        if let Some(total) = self.buckets.get_mut(bucket) {
            (total.keys, total.bytes) = (total.keys + size.keys, total.bytes + size.bytes);
        } else if size.keys > 0 && self.buckets.len() < BUCKETS_MAX {
            self.buckets.insert(bucket.clone(), size);
        }
    }

    pub fn merge(&mut self, other: &BucketSizes) {
        self.partitions += other.partitions;
        other.buckets.iter().for_each(|(bucket, size)| self.add(bucket, *size));
    }

    /// Extrapolates a count to all `partitions` of the ring.
    pub fn estimate(&self, counted: u64, partitions: u32) -> u64 {
        (u128::from(counted) * u128::from(partitions) / u128::from(self.partitions.max(1))) as u64
    }

    pub fn weight(&self) -> usize {
        self.buckets.keys().map(|bucket| bucket.len() + size_of::<BucketSize>()).sum()
    }
}
