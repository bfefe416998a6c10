//! Reports on anti-entropy and manual repair.

use kv_core::id::{NodeId, Partition};
use serde::{Deserialize, Serialize};

/// One node's anti-entropy state. Times are milliseconds before or after the report; totals are since startup.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct AntiEntropyReport {
    pub node: NodeId,
    /// Whether periodic rounds are on.
    pub enabled: bool,
    /// Partitions that it shares with other primaries.
    pub partitions: u64,
    /// The (partition, other primary) pairs whose sessions this node leads.
    pub pairs: u64,
    /// Those compared within the last round.
    pub compared: u64,
    /// Pairs due immediately, by cause.
    pub urgent: Vec<(String, u64)>,
    /// Since the last session ended.
    pub last_ms: Option<u64>,
    /// Until the next session is due.
    pub next_ms: Option<u64>,
    /// Completed sessions.
    pub exchanges: u64,
    /// Key versions compared.
    pub keys: u64,
    /// Objects received.
    pub received: u64,
    /// Objects sent.
    pub sent: u64,
    pub bytes: u64,
    /// Unreadable records found.
    pub damaged: u64,
    /// Those replaced with another primary's copy.
    pub mended: u64,
    /// Complete Merkle trees.
    pub trees: u64,
    pub trees_building: u64,
    /// Partitions that may be missing data.
    pub needs_sync: Vec<UnsyncedReport>,
    pub under_way: Vec<ExchangeReport>,
    /// The latest manual repair.
    pub run: Option<RepairReport>,
    /// The reason, if rounds are paused.
    pub waiting: Option<String>,
}

/// A partition that needs repair.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnsyncedReport {
    pub partition: Partition,
    pub why: String,
    /// The primaries that it must still be compared with.
    pub waits_for: Vec<NodeId>,
}

/// A running anti-entropy session. Counts are as in [`AntiEntropyReport`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExchangeReport {
    pub partition: Partition,
    pub with: NodeId,
    pub cause: String,
    pub keys: u64,
    pub received: u64,
    pub sent: u64,
    /// The reason, if the session is stalled.
    pub waiting: Option<String>,
}

/// The progress of the latest `kv-cli repair` on one node. Counts are as in [`AntiEntropyReport`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RepairReport {
    /// Counts the repairs requested since startup.
    pub number: u64,
    pub pairs: u64,
    /// Pairs that were compared or no longer exist.
    pub done: u64,
    /// Remaining pairs whose other primary is unreachable.
    pub unreachable: u64,
    pub keys: u64,
    pub received: u64,
    pub sent: u64,
    pub bytes: u64,
    pub mended: u64,
    /// Records that neither side can read.
    pub unreadable: u64,
    /// Elapsed time so far, or in total.
    pub took_ms: u64,
    pub is_over: bool,
}
