//! The first frame in each direction: identifies both ends and negotiates the protocol version.

use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use serde::{Deserialize, Serialize};

use super::access::Login;

/// The oldest and newest protocol versions that a client may offer. A node serves all of them alike.
pub const VERSIONS: (u16, u16) = (1, VERSION_10);

/// The oldest version of a node that other nodes and this release's clients accept: that of the previous release.
pub const PEER_VERSION_MIN: u16 = 9;

/// The version of release 0.1.8.
pub const VERSION_10: u16 = 10;

/// Starts every [`Hello`], to distinguish another protocol from an unsupported version.
pub const MAGIC: &str = "kv";

/// The caller's first frame. Answered by a [`Welcome`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// [`MAGIC`].
    pub magic: String,
    /// The range of protocol versions that the caller supports.
    pub oldest: u16,
    pub newest: u16,
    /// The expected cluster name; `None` accepts any.
    pub cluster: Option<String>,
    pub role: Role,
}

/// The kind of connection that the caller opens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    /// An application or tool, anonymous or identified by its certificate. `name` appears in the node's log.
    Client { name: String },
    /// Another node's data link.
    Peer {
        node: NodeId,
        cluster: ClusterId,
        start: Start,
        /// The store that the caller expects to reach. Any other store refuses the connection.
        callee: StoreId,
        /// The caller's event loop, so that links spread over the callee's event loops in the same way.
        arbiter: u16,
    },
    /// Another node's Raft link. It is separate so that bulk data never delays a Raft heartbeat.
    Keeper(Keeper),
    /// Like `Client`, with a user name and secret.
    User { name: String, login: Login },
}

/// One end of a Raft link. Each side sends its own and validates the other's.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Keeper {
    /// `None` for a store that has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The number of forced recoveries of its coordination service.
    pub generation: u32,
    /// `None` until the node has been assigned an ID.
    pub node: Option<NodeId>,
    pub start: Start,
    /// Its advertised address.
    pub address: String,
}

/// The callee's reply to a [`Hello`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Welcome {
    /// A client connection or data link is open.
    Accepted {
        /// The highest version that both sides support.
        version: u16,
        cluster: String,
        node: NodeId,
        store: StoreId,
        /// The largest frame that the node accepts.
        frame_bytes_max: u32,
        /// The node stops reading from this connection while this many requests are unanswered.
        in_flight_max: u32,
    },
    /// A Raft link is open. A caller that belongs to no cluster may only ask to [join](super::join), and learns only
    /// the public part of the cluster's ID.
    Keeper { version: u16, cluster: String, keeper: Keeper },
    /// The node closes the connection after this, unless it asks another node for a proof of the password.
    Refused(Refusal),
}

/// Why a connection was refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The first frame was not a valid [`Hello`].
    #[error("invalid handshake: this port expects KV's native protocol")]
    NotKv,
    /// The version ranges do not overlap. The fields give the callee's range.
    #[error("no common protocol version: the node speaks {oldest} to {newest}")]
    Version { oldest: u16, newest: u16 },
    /// The caller expects a cluster of another name.
    #[error("this node belongs to cluster '{cluster}'")]
    Cluster { cluster: String },
    /// The node at this address serves a different store than the caller's ring says.
    #[error("this address belongs to node {node} with store {store}, not to the expected store")]
    Store { node: NodeId, store: StoreId },
    /// The calling peer is not in the callee's ring.
    #[error("store {store} is not a member of this cluster")]
    NotAMember { store: StoreId },
    /// The node has no ring yet, or the cluster is not bootstrapped. Retry, or try another node.
    #[error("the node is not ready: {reason}")]
    Starting { reason: String },
    /// The callee's cluster has the same name but another ID, of which this is the public part. The two never merge.
    #[error("this node belongs to cluster {id:?}, which has the same name but was bootstrapped separately")]
    OtherCluster { id: ClusterId },
    /// The caller's data directory was restored from an older copy: the cluster has seen a later start of it.
    #[error("store {store} was rolled back: the cluster has already seen its start number {seen}")]
    RolledBack { store: StoreId, seen: u64 },
    /// The caller's node has since registered another store.
    #[error("store {store} was replaced: its node now uses store {by}")]
    Replaced { store: StoreId, by: StoreId },
    /// The caller runs on a copy of a data directory that is in use at `address`.
    #[error("store {store} runs at {address} already; the connecting node uses a copy of it")]
    Cloned { store: StoreId, address: String },
    /// The coordination service went through a forced recovery while the caller was away.
    #[error("the coordination service was recovered by force and is at generation {generation}")]
    Recovered { generation: u32 },
    /// The node is at its connection limit.
    #[error("too many connections: {limit} are open (limits.connections_max); retry later or use another node")]
    TooManyConnections { limit: u32 },
    /// The caller did not authenticate as a user or node.
    #[error("{reason}")]
    Unproven { reason: String },
}

/// The other end is a node of a release before the previous one. Both ends log this text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "a node of a release before 0.1.7 cannot work with release {}: upgrade every older node to release 0.1.7 first",
    env!("CARGO_PKG_VERSION")
)]
pub struct NodeTooOld;

/// Checks the version that a handshake with a node has agreed on.
pub fn check_node_version(version: u16) -> Result<(), NodeTooOld> {
    if version < PEER_VERSION_MIN { Err(NodeTooOld) } else { Ok(()) }
}

impl Hello {
    /// A `Hello` with this release's version range.
    pub fn new(cluster: Option<String>, role: Role) -> Hello {
        Hello { magic: MAGIC.into(), oldest: VERSIONS.0, newest: VERSIONS.1, cluster, role }
    }

    /// Returns the highest common version. `cluster` is the callee's cluster name, if it knows it yet.
    pub fn agree<'a>(&self, cluster: impl Into<Option<&'a str>>) -> Result<u16, Refusal> {
        if self.magic != MAGIC {
            return Err(Refusal::NotKv);
        }
        let common = self.newest.min(VERSIONS.1);
        if common < self.oldest.max(VERSIONS.0) {
            return Err(Refusal::Version { oldest: VERSIONS.0, newest: VERSIONS.1 });
        }
        match (&self.cluster, cluster.into()) {
            (Some(expected), Some(cluster)) if expected != cluster => Err(Refusal::Cluster { cluster: cluster.into() }),
            _ => Ok(common),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(oldest: u16, newest: u16) -> Hello {
        Hello { oldest, newest, ..Hello::new(Some("c".into()), Role::Client { name: "t".into() }) }
    }

    #[test]
    fn highest_common_version_wins() {
        assert_eq!(hello(1, 11).agree("c"), Ok(10));
        assert_eq!(hello(1, 1).agree("c"), Ok(1));
        assert_eq!(hello(11, 12).agree("c"), Err(Refusal::Version { oldest: 1, newest: 10 }));
        assert_eq!(hello(0, 0).agree("c"), Err(Refusal::Version { oldest: 1, newest: 10 }));
    }

    #[test]
    fn another_cluster_is_refused() {
        assert_eq!(hello(1, 1).agree("d"), Err(Refusal::Cluster { cluster: "d".into() }));
    }
}
