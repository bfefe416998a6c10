//! The types that parameterize openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Cursor;

use kv_core::id::{NodeId, StoreId};
use serde::{Deserialize, Serialize};

use super::runtime::SeededRuntime;
use crate::state::{Command, Reply};

/// A Raft node ID. It names a store, so that a node that lost its log never votes under its old ID, and a generation,
/// so that IDs change after a forced recovery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct RaftId {
    /// The number of forced recoveries so far.
    pub generation: u32,
    pub store: StoreId,
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}.{:?}", self.generation, self.store)
    }
}

/// A replica's node ID and address.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Endpoint {
    pub node: u32,
    /// `host:port`.
    pub address: String,
}

impl Endpoint {
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }
}

/// The desired Raft membership.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Roster {
    /// Voters and learners.
    pub members: BTreeMap<StoreId, Endpoint>,
    pub voters: BTreeSet<StoreId>,
}

openraft::declare_raft_types!(
    /// openraft's type configuration.
    pub Types:
        D = Command,
        R = Reply,
        NodeId = RaftId,
        Node = Endpoint,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = SeededRuntime,
);
