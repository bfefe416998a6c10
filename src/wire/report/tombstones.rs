//! Reports on tombstones and expired values that have not been reaped yet.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::id::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TombstonesReport {
    pub node: Option<NodeId>,
    /// `None` covers all buckets.
    #[serde(with = "kv_core::blob::name")]
    pub bucket: Option<Bytes>,
    /// Keys that have only tombstones, including those that expired values have left.
    pub tombstones: u64,
    /// Keys whose values have expired and are still stored.
    pub expired: u64,
    /// Keys whose values have a TTL and have not expired.
    pub expiring: u64,
    /// Tombstones and expired keys whose grace period has passed on this node.
    pub due: u64,
    /// How long the oldest has been in its grace period.
    pub oldest_ms: Option<u64>,
    pub grace_ms: u64,
    /// Tombstones and expired values reaped since startup.
    pub reaped: u64,
    /// Version vector entries pruned since startup.
    pub pruned: u64,
    pub reaping: ReapReport,
}

/// The progress of reaping, and what blocks it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReapReport {
    /// Partitions in which the two rounds of checks are running.
    pub under_way: u64,
    /// The number of blocked partitions, by reason.
    pub blocked: BTreeMap<String, u64>,
    /// By primary, the keys whose version differed from this node's at the last check. Repair resolves them.
    pub differing: BTreeMap<NodeId, u64>,
}
