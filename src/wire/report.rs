//! Operator reports on a node, the ring, a key's replicas and the cluster. `kv-cli` prints them as text or JSON, so
//! field names are part of its interface.

mod anti_entropy;
mod backup;
mod cluster;
mod hints;
mod service;
mod stats;
mod tombstones;
mod transfers;

pub use anti_entropy::{AntiEntropyReport, ExchangeReport, RepairReport, UnsyncedReport};
pub use backup::{BackupAnswer, SnapshotReport, SnapshotRoots};
use bytes::Bytes;
pub use cluster::{
    ClusterReport, Finding, Gap, LeaseReport, Liveness, MemberReport, SessionState, StoreFate, UnderReplicated,
};
pub use hints::{HintReport, HintsReport};
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::key::Key;
use kv_core::ring::Ring;
use serde::{Deserialize, Serialize};
pub use service::{
    KeeperRole, NookeeperReport, ParticipantReport, SESSIONS_SHOWN_MAX, ServiceReport, SessionReport, ZooKeeperReport,
};
pub use stats::{CopyProgress, FlatStats, LatencyReport, NO_PASSWORD_GAUGE, PANICS_COUNTER, StatsReport, ZoneLink};
pub use tombstones::{ReapReport, TombstonesReport};
pub use transfers::{DrainReport, TransferPhase, TransferReport, TransfersReport};

use crate::bucket::ReportedBuckets;

/// A request for a report. Answered by the matching [`Inspection`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Inspect {
    /// The ring and the buckets: what a client needs to route each key to a primary.
    Ring,
    /// This node's health.
    Status,
    /// This node's counters and latencies.
    Stats,
    /// A key's preference list, and the version that each replica holds.
    Locate(Key),
    /// This node's view of the coordination service.
    Service,
    /// This node's view of the members and of pending changes.
    Cluster,
    /// The partitions that are moving to or from this node.
    Transfers,
    /// The hints that this node holds.
    Hints,
    /// This node's unreaped tombstones and expired values, optionally in one bucket.
    Tombstones(#[serde(with = "kv_core::blob::name")] Option<Bytes>),
    /// This node's anti-entropy progress.
    AntiEntropy,
    /// Starts anti-entropy at once. Unlike the reports, this changes data; repeating it restarts the repair.
    Repair {
        /// Restricts the repair to one bucket.
        #[serde(with = "kv_core::blob::name")]
        bucket: Option<Bytes>,
        /// Compare all of the node's partitions, not only the pairs that it leads.
        all: bool,
    },
}

/// The reply to an [`Inspect`] request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Inspection {
    Ring(RingReport),
    Status(StatusReport),
    Stats(StatsReport),
    Located(LocateReport),
    Service {
        node: NodeId,
        /// `None` if the node has not started the service yet.
        service: Option<Box<ServiceReport>>,
    },
    Cluster(Box<ClusterReport>),
    Transfers(Box<TransfersReport>),
    Hints(Box<HintsReport>),
    Tombstones(Box<TombstonesReport>),
    AntiEntropy(Box<AntiEntropyReport>),
    /// A repair has started, and will compare this many (partition, primary) pairs.
    Repairing {
        pairs: u64,
    },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RingReport {
    pub cluster: String,
    pub ring: Ring,
    pub buckets: ReportedBuckets,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StatusReport {
    pub node: NodeId,
    pub store: StoreId,
    pub cluster: String,
    /// The release of `kv-server`.
    pub version: String,
    pub uptime_s: u64,
    /// The store's start number.
    pub start: u64,
    pub epoch: Epoch,
    /// `fjall` or `memory`.
    pub engine: String,
    /// `always`, `interval` or `never`.
    pub sync: String,
    /// Whether the node holds a lease, which strict requests need.
    pub leased: bool,
    /// The reason, if the node rejects writes.
    pub read_only: Option<String>,
    /// The engine's estimate of the data directory's size.
    pub disk_bytes: u64,
    pub disk_free_bytes: Option<u64>,
    /// Hint counts by target.
    pub hints: Vec<(NodeId, u64)>,
    pub peers: Vec<PeerReport>,
}

/// A node's view of its link to another node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PeerReport {
    pub node: NodeId,
    pub address: String,
    pub up: bool,
    /// Milliseconds since its last message; `None` if there has been none.
    pub last_heard_ms: Option<u64>,
    /// Median and 95th percentile of its response time.
    pub latency_us: Option<(u64, u64)>,
    /// Requests awaiting its reply.
    pub in_flight: u64,
    /// Why the link is down; if it is up, a clock skew warning.
    pub trouble: Option<String>,
}

/// A key's placement and the state of its replicas.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LocateReport {
    /// Hexadecimal.
    pub token: String,
    pub partition: Partition,
    pub epoch: Epoch,
    /// The epoch at which the partition's primaries or phase last changed; zero if never.
    pub since: Epoch,
    pub phase: Phase,
    /// Primaries in preference order, then arriving and draining members, then fallbacks in order.
    pub replicas: Vec<ReplicaReport>,
}

/// A partition's phase in a rebalance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    AtRest,
    /// The new primaries are copying it. Reads go to the old primaries, writes to both sets.
    Pending,
    /// Reads go to the new primaries. Writes go to both sets until every node has acknowledged the switch.
    Switched,
}

/// One member's state for a key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub node: NodeId,
    /// Whether it is a primary of the partition, old or new.
    pub owner: bool,
    pub role: Role,
    /// Its object, or the reason why it could not be queried.
    pub holds: Result<Option<HeldReport>, String>,
    /// The primaries for which it keeps the key as a hint.
    pub hints: Vec<NodeId>,
}

/// A member's role for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// A primary that stays one.
    Owner,
    /// A future primary: accepts writes while it copies the existing data.
    Arriving,
    /// An outgoing primary: accepts writes until the new one has the data and every node has acknowledged that.
    Departing,
    /// A former or cancelled primary: rejects writes, hands over its data and drops it.
    Draining,
    /// Stands in for primaries that are down.
    Fallback,
}

/// An object as one replica stores it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HeldReport {
    /// The causal context as text. Equal texts mean equal versions.
    pub context: String,
    pub siblings: Vec<SiblingReport>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SiblingReport {
    pub dot: String,
    /// The value's size; `None` for a tombstone.
    pub bytes: Option<u64>,
    /// Milliseconds since 1970, like `expires_ms`.
    pub written_ms: u64,
    pub expires_ms: Option<u64>,
}
