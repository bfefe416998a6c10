//! The messages with which a new store joins a cluster.
//!
//! The store opens a Raft link to any member, learns from the handshake whether a cluster exists, and sends [`Join`].
//! The reply assigns its cluster, node ID and store ID.

use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use serde::{Deserialize, Serialize};

/// A request to join, answered by [`Joined`]. Safe to retry on any member: the same start gets the same answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Join {
    /// The configured node ID; `None` takes the next free one.
    pub node: Option<NodeId>,
    pub start: Start,
    /// Its advertised `host:port`.
    pub address: String,
    pub zone: String,
    /// Its relative share of the partitions once it becomes a primary.
    pub weight: u32,
    /// The operator has declared the node's previous disk lost, so this store may replace it at once.
    pub new_disk: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Joined {
    /// The store is registered under this identity.
    Admitted(Admission),
    /// The member cannot decide yet. Retry, or ask another member.
    NotYet { reason: String },
    /// The store may not join. The reason says what to change.
    Refused { reason: String },
    /// The cluster keeps its metadata in ZooKeeper, where the store must register itself. Nothing was written. Since
    /// protocol version 10.
    UseZooKeeper(ZooKeeperAddress),
}

/// Where a cluster keeps its metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ZooKeeperAddress {
    /// The `host:port` of each server.
    pub servers: Vec<String>,
    pub root: String,
}

/// The identity assigned to a joining store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    pub cluster: ClusterId,
    pub name: String,
    pub node: NodeId,
    /// The store's own ID, or the one reserved for this node at bootstrap.
    pub store: StoreId,
    /// The number of forced recoveries of the coordination service.
    pub generation: u32,
}
