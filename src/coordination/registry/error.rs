//! Registry errors.

use kv_core::id::{ClusterId, NodeId, StoreId};
use kv_wire::change::ChangeFailure;
use kv_wire::handshake;

use crate::api;
use crate::tree::Path;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// [`api::Error`] says whether the call can be retried.
    #[error(transparent)]
    Service(#[from] api::Error),
    /// A record cannot be decoded: it was edited by hand or written by a much newer release.
    #[error("znode {path} holds a malformed record: {detail}")]
    Malformed { path: Path, detail: String },
    #[error("the cluster has not been bootstrapped yet")]
    NotFounded,
    #[error("the coordination service belongs to a different cluster: '{name}' with ID {id:?}")]
    OtherCluster { id: ClusterId, name: String },
    /// The store is permanently rejected.
    #[error(transparent)]
    Verdict(#[from] Verdict),
    /// Another process is registered as this node. Retry after it stops or its session expires.
    #[error("node {node} is already running at {address} with store {store}")]
    NodeAlive { node: NodeId, address: String, store: StoreId },
    /// The node's previous store may still return. Retryable.
    #[error("{reason}")]
    Awaited { reason: String },
    #[error("address {address} is already used by node {node}")]
    AddressTaken { address: String, node: NodeId },
    #[error("{reason}")]
    Invalid { reason: String },
    /// A rebalance request was rejected.
    #[error(transparent)]
    Change(#[from] ChangeFailure),
    #[error("too many concurrent updates to {path}; try again")]
    Contended { path: &'static str },
}

impl Error {
    /// Whether the same call may succeed later in the same session.
    pub fn retryable(&self) -> bool {
        match self {
            Error::Service(error) => error.retryable() || error.outcome_unknown(),
            Error::NotFounded | Error::NodeAlive { .. } | Error::Awaited { .. } | Error::Contended { .. } => true,
            // An operator can repair the record while the node waits.
            Error::Malformed { .. } => true,
            Error::OtherCluster { .. }
            | Error::Verdict(_)
            | Error::AddressTaken { .. }
            | Error::Invalid { .. }
            | Error::Change(_) => false,
        }
    }

    /// Whether the same call may succeed later in a new session.
    pub fn retryable_anew(&self) -> bool {
        self.retryable() || *self == Error::Service(api::Error::SessionExpired)
    }
}

/// Why a store is permanently rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Verdict {
    /// It was restored from an older copy, and has lost writes that it acknowledged.
    #[error(
        "store {store} was rolled back: this is start {shown}, but start {seen} is already registered. \
         Its data is quarantined, not merged"
    )]
    RolledBack {
        store: StoreId,
        /// The start number that it presented.
        shown: u64,
        /// The latest registered start number.
        seen: u64,
    },
    #[error("store {store} runs at {address}; this is a copy of it. Give this node its own data_dir and node ID")]
    Cloned {
        store: StoreId,
        /// The address of the original.
        address: String,
    },
    #[error(
        "store {store} was replaced: node {node} has since started with store {by}, which took over its partitions. \
         Nothing in it was changed. To use store {by}, point data_dir at it or unmount the file system that hides it"
    )]
    Replaced { store: StoreId, node: NodeId, by: StoreId },
    /// This start has left the ring. The next one rejoins as a guest.
    #[error("node {node} has left: store {store} has no partitions and no data. If restarted, it joins as a new node")]
    Left { store: StoreId, node: NodeId },
    #[error(
        "store {store} was forgotten: an operator declared it permanently lost (kv-cli cluster forget). \
         Nothing in it was changed. To rejoin the cluster, start the node with an empty data_dir"
    )]
    Forgotten { store: StoreId },
    #[error("store {store} is not known to this cluster")]
    Unknown { store: StoreId },
    #[error("the store belongs to cluster {own:?}, but the coordination service belongs to cluster {id:?}")]
    OtherCluster {
        /// The store's cluster.
        own: ClusterId,
        /// The coordination service's cluster.
        id: ClusterId,
    },
}

impl From<Verdict> for handshake::Refusal {
    fn from(verdict: Verdict) -> handshake::Refusal {
        match verdict {
            Verdict::RolledBack { store, seen, .. } => handshake::Refusal::RolledBack { store, seen },
            Verdict::Cloned { store, address } => handshake::Refusal::Cloned { store, address },
            Verdict::Replaced { store, .. }
            | Verdict::Left { store, .. }
            | Verdict::Forgotten { store }
            | Verdict::Unknown { store } => handshake::Refusal::NotAMember { store },
            Verdict::OtherCluster { id, .. } => handshake::Refusal::OtherCluster { id: id.public_part() },
        }
    }
}
