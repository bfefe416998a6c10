//! The messages with which a backup reads a node's snapshot.

use std::collections::BTreeMap;

use kv_core::id::{ClusterId, Epoch, NodeId, Partition, StoreId};
use kv_core::transfer::Objects;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupAnswer {
    /// The node holds the snapshot.
    Taken(SnapshotReport),
    /// A page of objects. Unreadable records are listed by stored key; a range whose keys are unreadable too is listed
    /// as the partition's two bytes.
    Page(Objects),
    /// A `Keep` or `Release` succeeded.
    Done,
    /// The request failed for this reason.
    Refused(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// Its ID on that node.
    pub snapshot: u64,
    pub node: NodeId,
    pub cluster: ClusterId,
    pub store: StoreId,
    /// The store's start number.
    pub start: u64,
    pub epoch: Epoch,
    /// Milliseconds since 1970, by the node's clock.
    pub taken_ms: u64,
}

/// The Merkle roots of a snapshot's partitions, as far as they are known.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotRoots(pub BTreeMap<Partition, u128>);
