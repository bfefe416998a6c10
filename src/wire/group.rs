//! What clients learn about transactional buckets.

use std::collections::BTreeMap;

use kv_core::id::NodeId;
use kv_core::shard::{SlotRange, hash_slot};
use serde::{Deserialize, Serialize};

/// The state of a Raft group according to its leader, or the [total](GroupReport::totals) of a bucket's groups.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupReport {
    pub bucket: String,
    /// Without a leader, all numbers are zero.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The voters that are healthy and respond, including the leader.
    pub voters: u64,
    /// The number of voters that the ring assigns.
    pub replicas: u64,
    /// The most committed log entries that a replica lacks.
    pub lag: u64,
    pub keys: u64,
    pub expiring: u64,
    /// The size of the keys and values.
    pub bytes: u64,
    /// The size of the leader's log.
    pub log_bytes: u64,
    /// The number of keys that the bucket has evicted.
    pub evicted: u64,
}

impl GroupReport {
    /// One report for each bucket. Its leader is that of the first shard, provided that every shard has one. Its term
    /// rises with an election in any shard, and the voters and the lag are those of the worst shard.
    pub fn totals(shards: &[ShardReport]) -> Vec<GroupReport> {
        Vec::from_iter(ShardReport::by_bucket(shards).map(|shards| {
            let groups = || shards.iter().map(|shard| &shard.group);
            let sum = |number: fn(&GroupReport) -> u64| groups().map(number).sum();
            let first = &shards[0].group;
            if let Some(leaderless) = groups().find(|group| group.leader.is_none()) {
                return leaderless.clone();
            }
            GroupReport {
                term: sum(|group| group.term),
                voters: groups().map(|group| group.voters).fold(u64::MAX, u64::min),
                lag: groups().map(|group| group.lag).fold(0, u64::max),
                keys: sum(|group| group.keys),
                expiring: sum(|group| group.expiring),
                bytes: sum(|group| group.bytes),
                log_bytes: sum(|group| group.log_bytes),
                evicted: sum(|group| group.evicted),
                ..first.clone()
            }
        }))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardReport {
    pub shard: u16,
    pub slots: SlotRange,
    /// The nodes that should have a replica.
    pub nodes: Vec<NodeId>,
    /// Whether a rebalance waits for those replicas.
    pub is_moving: bool,
    /// Over the last seconds. A transaction or script counts once.
    pub commands_per_s: u64,
    pub group: GroupReport,
}

impl ShardReport {
    pub fn by_bucket(shards: &[ShardReport]) -> impl Iterator<Item = &[ShardReport]> {
        shards.chunk_by(|one, next| one.group.bucket == next.group.bucket)
    }
}

/// By transactional bucket, in the order of the slots.
pub type ShardRoutes = BTreeMap<String, Vec<ShardRoute>>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardRoute {
    pub slots: SlotRange,
    /// The probable leader, and then its probable successors.
    pub nodes: Vec<NodeId>,
}

impl ShardRoute {
    pub fn of_key<'a>(routes: &'a [ShardRoute], name: &[u8]) -> Option<&'a ShardRoute> {
        let slot = hash_slot(name);
        routes.get(routes.partition_point(|route| route.slots.last < slot))
    }
}

/// The nodes that lose and that gain a replica of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardMove {
    pub bucket: String,
    pub shard: u16,
    pub from: Vec<NodeId>,
    pub to: Vec<NodeId>,
}
