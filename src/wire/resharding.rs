//! Gives a bucket with keys more shards.

use kv_core::id::{Epoch, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReshardRequest {
    pub bucket: String,
    pub command: ReshardCommand,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReshardCommand {
    /// Makes the checks of `Start`, and changes nothing.
    Plan {
        shards: u16,
        is_forced: bool,
    },
    /// `is_forced` accepts that transactions over several hash slots will fail.
    Start {
        shards: u16,
        is_forced: bool,
    },
    Cancel,
    /// Lets a held bucket continue with its [held shards](kv_core::shard::HeldShards). Since version 10.
    Adopt,
    /// Lets it continue without them. Since version 10.
    Discard,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReshardPlan {
    pub shards_before: u16,
    pub keys: u64,
    pub bytes: u64,
    pub disks: Vec<DiskNeed>,
    /// Identifies the resharding that was started or cancelled.
    pub began: Option<Epoch>,
}

/// What a node needs until the former shards are deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskNeed {
    pub node: NodeId,
    pub needed_bytes: u64,
    /// Beyond `storage.disk_free_bytes_min`. `None` without a data directory.
    pub available_bytes: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReshardReport {
    pub bucket: String,
    pub began: Epoch,
    /// The new number.
    pub shards: u16,
    pub phase: ReshardPhase,
    /// The keys of the first copy. The total is zero until the copy of every shard has begun.
    pub copied_keys: u64,
    pub total_keys: u64,
    pub copied_bytes: u64,
    /// Whether writes are being slowed down.
    pub is_throttled: bool,
    /// What it waits for, or why it was turned back.
    pub detail: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReshardPhase {
    Copying,
    /// The new shards take the writes since the copy began.
    Following,
    /// Requests wait while the new shards take the last writes, and are checked.
    Sealed,
    /// The new shards serve the bucket.
    Retiring,
    TurnedBack,
}
