//! Znodes and their metadata.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The tree's write counter, like ZooKeeper's zxid. Each write that changes anything increments it once; a forced
/// recovery makes it jump.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A session ID, assigned by the service and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

/// The kind of znode to create. An ephemeral znode is deleted with its session and has no children. The service appends
/// a number to a sequential znode's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CreateMode {
    Persistent,
    PersistentSequential,
    Ephemeral,
    EphemeralSequential,
}

impl CreateMode {
    pub fn is_ephemeral(self) -> bool {
        matches!(self, CreateMode::Ephemeral | CreateMode::EphemeralSequential)
    }

    pub fn is_sequential(self) -> bool {
        matches!(self, CreateMode::PersistentSequential | CreateMode::EphemeralSequential)
    }
}

/// A znode's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stat {
    pub created: Revision,
    /// The revision that last set its data.
    pub modified: Revision,
    /// The number of times that its data was set. A forced recovery makes it jump.
    pub version: u64,
    /// The number of child creations and deletions.
    pub children_version: u64,
    /// The owning session of an ephemeral znode.
    pub owner: Option<SessionId>,
    pub data_bytes: u64,
    pub children: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Content {
    #[serde(with = "kv_core::blob")]
    pub data: Bytes,
    pub stat: Stat,
}

/// A znode's direct children.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listing {
    /// Names without the parent path, in byte order.
    pub names: Vec<String>,
    /// The parent's metadata.
    pub stat: Stat,
}

/// A stored znode. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Node {
    #[serde(with = "kv_core::blob")]
    pub data: Bytes,
    pub version: u64,
    pub children_version: u64,
    /// The number for the next sequential child. Never decreases.
    pub next_sequence: u64,
    pub owner: Option<SessionId>,
    pub created: Revision,
    pub modified: Revision,
}

impl Node {
    pub fn new(data: Bytes, owner: Option<SessionId>, created: Revision) -> Node {
        Node { data, version: 0, children_version: 0, next_sequence: 0, owner, created, modified: created }
    }

    pub fn stat(&self, children: usize) -> Stat {
        Stat {
            created: self.created,
            modified: self.modified,
            version: self.version,
            children_version: self.children_version,
            owner: self.owner,
            data_bytes: self.data.len() as u64,
            children: children as u64,
        }
    }
}
