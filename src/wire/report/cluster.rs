//! One node's view of the cluster: the coordination service's records combined with the state of that node's links.

use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::ring::change::{Action, Standing};
use serde::{Deserialize, Serialize};

use super::ServiceReport;
use crate::change::{ChangeReport, DownReport};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterReport {
    pub cluster: String,
    /// The reporting node.
    pub asked: NodeId,
    pub epoch: Epoch,
    pub partitions: u32,
    /// Primaries per partition.
    pub replication: u8,
    /// `None` if the embedding program supplied the service, which then reports nothing.
    pub service: Option<ServiceReport>,
    /// The reporting node's session with the service.
    pub session: Option<SessionState>,
    pub lease: LeaseReport,
    /// Sorted by node.
    pub members: Vec<MemberReport>,
    pub under_replicated: UnderReplicated,
    /// The running rebalance.
    pub change: Option<Box<ChangeReport>>,
    pub staged: Vec<Action>,
    /// Members without a session.
    pub down: Vec<DownReport>,
    /// Problems for the operator, most urgent first.
    pub findings: Vec<Finding>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionState {
    pub session: u64,
    pub timeout_ms: u64,
    /// Whether the service currently responds in this session.
    pub connected: bool,
}

/// A node's lease, without which it rejects strict requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaseReport {
    /// Milliseconds until it expires unless renewed; 0 if it has.
    pub left_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberReport {
    /// 0 for a store that no node uses any more.
    pub node: NodeId,
    pub store: StoreId,
    pub address: String,
    pub zone: String,
    pub weight: u32,
    pub standing: Standing,
    /// Partitions for which it is a primary.
    pub partitions: u32,
    /// Whether the reporting node has a link to it; always true of that node itself.
    pub up: bool,
    /// Why the link is down; if it is up, a clock skew warning.
    pub trouble: Option<String>,
    pub liveness: Liveness,
}

/// The state of a member's session with the coordination service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// The reporting node cannot query the service.
    Unknown,
    /// The member has a session. Fields are `None` where unknown.
    Live {
        session: u64,
        timeout_ms: Option<u64>,
        /// Milliseconds since its last heartbeat.
        silent_ms: Option<u64>,
        /// The ring that it has acknowledged.
        epoch: Option<Epoch>,
    },
    /// The member has no session.
    Gone,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UnderReplicated {
    /// Partitions with at least one unreachable primary.
    pub partitions: u32,
    /// Those with no reachable primary.
    pub without_owner: u32,
    pub gaps: Vec<Gap>,
}

/// An unreachable primary, and the number of partitions that it affects.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Gap {
    /// 0 for a store that no node uses any more.
    pub node: NodeId,
    pub store: StoreId,
    pub partitions: u32,
}

/// A problem that the reporting node has found.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// Partitions without a reachable primary: strict requests fail, and sloppy ones use fallbacks.
    NoOwner { partitions: u32 },
    /// Its lease has expired, so it rejects strict requests.
    LeaseOver,
    /// It cannot renew its lease.
    LeaseEnds { in_ms: u64 },
    /// It has no working session.
    NoSession,
    /// The coordination service has no leader, so metadata cannot change. `reached` counts the reachable voters,
    /// including the reporting node.
    NoLeader { reached: u32, needed: u32 },
    /// The coordination service reports an error.
    ServiceTrouble { reason: String },
    /// A copy of a store was rejected, or a node replaced its store.
    Store { store: StoreId, node: NodeId, fate: StoreFate },
    /// A member has neither a link nor a session.
    NodeDown { node: NodeId, partitions: u32 },
    /// A member has a session, but no link to the reporting node.
    NodeUnreached {
        node: NodeId,
        partitions: u32,
        reason: String,
        /// Milliseconds until its session expires without a heartbeat, if known.
        session_ends_ms: Option<u64>,
    },
    /// A member is reachable but has no session, so it serves no strict requests.
    NodeWithoutSession { node: NodeId },
    /// A member uses an older ring.
    NodeBehind { node: NodeId, epoch: Epoch },
    /// A live member has no partitions, and no staged action gives it any.
    OwnsNothing { node: NodeId },
    /// Actions are staged but not committed.
    Staged { actions: u32 },
    /// Losing one more voter would stop the coordination service. Counts are as in `NoLeader`.
    NoVoterToSpare { reached: u32, needed: u32 },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreFate {
    /// An older copy of the store connected from `address` and was rejected.
    RolledBack {
        address: String,
        /// The copy's start number.
        shown: u64,
        /// The latest registered start number.
        registered: u64,
    },
    /// A copy at `address` ran alongside the original and was rejected.
    Cloned { address: String },
    /// The store connected from `address` after its node had replaced it, and was rejected.
    CameBack { address: String },
    /// Its node registered another store, which has not taken over its partitions yet.
    Replaced { by: Option<StoreId> },
}
