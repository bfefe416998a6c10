//! Reports on the hints that a node holds for unavailable primaries.

use kv_core::id::{NodeId, StoreId};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HintsReport {
    pub targets: Vec<HintReport>,
    pub bytes: u64,
    /// `hints.bytes_max`.
    pub bytes_max: u64,
    /// `hints.target_bytes_max`.
    pub target_bytes_max: u64,
    /// Hints rejected since startup because a limit was reached.
    pub refused: u64,
}

/// The hints for one target.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HintReport {
    pub store: StoreId,
    /// 0 if the target is no longer a member.
    pub node: NodeId,
    pub keys: u64,
    /// Bytes of keys and records.
    pub bytes: u64,
    /// The age of the oldest hint, rounded up to a minute.
    pub oldest_s: u64,
    /// Partitions with a rejected hint. The target is asked to repair them when it returns.
    pub missed_partitions: u32,
    /// The current delivery rate; `None` if no delivery is running.
    pub bytes_per_s: Option<u64>,
    /// The reason, if no delivery is running.
    pub waiting: Option<String>,
}
