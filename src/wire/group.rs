//! What clients learn about transactional buckets.

use kv_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// The state of a bucket's Raft group, according to its leader.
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
