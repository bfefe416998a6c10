//! One node's view of the coordination service.

use kv_core::id::{NodeId, StoreId};
use serde::{Deserialize, Serialize};

/// The most sessions that a report lists.
pub const SESSIONS_SHOWN_MAX: usize = 1_000;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceReport {
    /// The embedded Raft service.
    Nookeeper(NookeeperReport),
    /// An external ZooKeeper.
    ZooKeeper(ZooKeeperReport),
}

impl ServiceReport {
    /// The sessions known to the reporting node.
    pub fn sessions(&self) -> &[SessionReport] {
        match self {
            ServiceReport::Nookeeper(report) => &report.sessions,
            ServiceReport::ZooKeeper(report) => report.session.as_slice(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NookeeperReport {
    pub role: KeeperRole,
    pub leader: Option<NodeId>,
    /// Milliseconds since this node heard from the leader; on the leader, since a majority acknowledged it.
    pub leader_heard_ms: Option<u64>,
    pub term: u64,
    /// The number of forced recoveries.
    pub generation: u32,
    pub voters: Vec<ParticipantReport>,
    /// Whether the voter set is changing. Until that ends, a majority of the old voters is needed too.
    pub changing: bool,
    pub learners: Vec<ParticipantReport>,
    /// The latest revision of the znode tree.
    pub revision: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The index of the last stored log entry.
    pub last_log: u64,
    /// At most [`SESSIONS_SHOWN_MAX`] of the `sessions_open`.
    pub sessions: Vec<SessionReport>,
    pub sessions_open: u64,
    /// The reason, if the service is not working.
    pub trouble: Option<String>,
}

/// A node's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeeperRole {
    Leader,
    Follower,
    /// A voter that knows no leader.
    Candidate,
    #[default]
    Learner,
    Stopped,
}

/// A Raft voter or learner.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ParticipantReport {
    pub store: StoreId,
    pub node: NodeId,
    pub address: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionReport {
    pub session: u64,
    pub timeout_ms: u64,
    /// Milliseconds since its last heartbeat, if the reporting node knows.
    pub silent_ms: Option<u64>,
}

impl SessionReport {
    /// Milliseconds until the session expires without another heartbeat.
    pub fn left_ms(&self) -> Option<u64> {
        self.silent_ms.map(|silent_ms| self.timeout_ms.saturating_sub(silent_ms))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ZooKeeperReport {
    /// The configured servers.
    pub servers: Vec<String>,
    /// The state of this node's session, as text.
    pub state: String,
    /// This node's session. ZooKeeper does not show others.
    pub session: Option<SessionReport>,
}
