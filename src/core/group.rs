//! The Raft groups of transactional buckets, as the ring describes them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::bucket::BucketSettings;
use crate::id::{Epoch, Partition, StoreId};
use crate::key::Token;
use crate::ring::{Motion, Slice};

/// The groups of the buckets with one shard, by name.
pub type GroupSpecs = BTreeMap<String, GroupSpec>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupSpec {
    /// A bucket gets a new ID each time it becomes transactional or changes its shards.
    pub id: u64,
    /// The number of recoveries from a lost majority.
    pub generation: u32,
    /// The first voters of this generation. Later changes are in the group's own log. Empty once the group must not
    /// begin again, because its first state was a copy of another.
    pub founders: Vec<StoreId>,
    pub phase: Phase,
    /// The ring epoch that began this phase.
    pub since: Epoch,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Requests wait while the nodes verify that the ordinary bucket is empty.
    Creating,
    Active,
    /// If all its groups are empty, the bucket becomes ordinary or gets other shards. Otherwise it is active again.
    /// During a [resharding](crate::shard::Resharding), the groups close with their keys.
    Closing,
    /// A majority of the voters is permanently lost. The replicas stop, so that their logs can be compared.
    Recovering,
}

impl GroupSpec {
    pub fn new(bucket: &str, since: Epoch) -> GroupSpec {
        // JSON tools keep 53 bits.
        let id = xxh3_64(format!("{since} {bucket}").as_bytes()) >> 11;
        GroupSpec { id, generation: 0, founders: vec![], phase: Phase::Creating, since }
    }
}

/// The partition whose primaries replicate a bucket with one shard.
pub fn home_partition(bucket: &[u8], partitions: u32) -> Partition {
    Token(xxh3_64(bucket)).partition(partitions)
}

/// The stores that should be voters, given the slice of their shard. The group moves while that is pending.
/// It shrinks only after the switch, because a rollback would leave it with too few voters to serve.
pub fn target_voters(slice: &Slice, bucket: &BucketSettings) -> Vec<StoreId> {
    let stores = match &slice.motion {
        Some(Motion::Pending(target)) if !slice.is_shrinking() => target,
        _ => &slice.owners,
    };
    stores.iter().copied().take(bucket.n.unwrap_or(u8::MAX).into()).collect()
}
