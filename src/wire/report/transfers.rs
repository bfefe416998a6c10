//! Reports on the partitions that are moving to or from a node.

use kv_core::id::{NodeId, Partition};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TransfersReport {
    /// Incoming partitions that are being copied, or waiting for reads to switch.
    pub arriving: Vec<TransferReport>,
    /// Partitions that the node holds without being a primary.
    pub draining: Vec<DrainReport>,
}

/// The copy of one partition from one source.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct TransferReport {
    pub partition: Partition,
    /// `None` until a source is known.
    pub from: Option<NodeId>,
    pub phase: TransferPhase,
    /// Keys copied.
    pub keys: u64,
    /// The source's keys when it was frozen; zero before that.
    pub keys_expected: u64,
    /// Bytes copied, including `bytes_before`.
    pub bytes: u64,
    /// Bytes copied before the node last restarted.
    pub bytes_before: u64,
    /// The source's bytes when it was frozen; zero before that.
    pub bytes_expected: u64,
    /// The average rate since the copy started or resumed.
    pub bytes_per_s: u64,
    /// Keys that no primary can read.
    pub unreadable: u64,
    /// The reason, if the copy is stalled.
    pub waiting: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferPhase {
    Waiting,
    /// The source fixes the set of versions that must arrive.
    Freezing,
    /// All objects are copied in key order.
    Copying,
    /// The remaining differences are found and copied.
    Comparing,
    /// The copy is complete, and the ring can switch.
    Arrived,
}

/// A partition that is being handed over and dropped.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DrainReport {
    pub partition: Partition,
    /// Keys held at the start.
    pub keys: u64,
    /// Keys dropped because every primary has them.
    pub dropped: u64,
    /// Objects sent to a primary that lacked them.
    pub sent: u64,
    /// Keys kept as hints for a node that is down.
    pub hinted: u64,
    /// The reason, if the drain is stalled.
    pub waiting: Option<String>,
}
