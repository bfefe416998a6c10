//! Write operations on the tree, and their outcomes, events and errors.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::limits::Limit;
use super::node::{CreateMode, SessionId, Stat};
use super::path::Path;

/// One operation of an atomic write. `expected` is the required version; `None` accepts any.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Creates a znode under an existing parent.
    Create {
        /// For a sequential znode, the prefix to which the number is appended.
        path: Path,
        #[serde(with = "kv_core::blob")]
        data: Bytes,
        mode: CreateMode,
    },
    /// Replaces a znode's data and increments its version.
    Set {
        path: Path,
        #[serde(with = "kv_core::blob")]
        data: Bytes,
        expected: Option<u64>,
    },
    /// Deletes a childless znode.
    Delete { path: Path, expected: Option<u64> },
    /// Fails the write unless the znode exists at the expected version.
    Check { path: Path, expected: Option<u64> },
}

impl Change {
    pub(super) fn data_bytes(&self) -> u64 {
        match self {
            Change::Create { data, .. } | Change::Set { data, .. } => data.len() as u64,
            Change::Delete { .. } | Change::Check { .. } => 0,
        }
    }
}

/// The result of one applied [`Change`]. A `Stat` describes the znode just after that operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    Created {
        /// Includes the sequence number, if any.
        path: Path,
        stat: Stat,
    },
    Set(Stat),
    Deleted,
    Checked,
}

/// A change to one znode, for watches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub path: Path,
    pub kind: EventKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    Created,
    /// The data was set, possibly to the same bytes.
    Set,
    /// Deleted explicitly or with its session.
    Deleted,
}

/// Why the service rejected a call. Nothing was changed, and a retry gets the same answer while the tree is unchanged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    #[error("{path} does not exist")]
    NoNode {
        /// The requested znode or, for a create, its parent.
        path: Path,
    },
    #[error("{path} already exists")]
    NodeExists { path: Path },
    #[error("{path} is not at version {expected}")]
    BadVersion { path: Path, expected: u64 },
    #[error("{path} has children")]
    NotEmpty { path: Path },
    #[error("{path} is ephemeral and cannot have children")]
    NoChildrenForEphemerals {
        /// The parent.
        path: Path,
    },
    #[error("the root cannot be deleted")]
    RootStays,
    #[error("{limit} must not exceed {max}")]
    TooMuch { limit: Limit, max: u64 },
    #[error("session {session} has expired or was closed")]
    SessionExpired { session: SessionId },
    /// The sender has since declared this write settled. This copy was not applied; whether an earlier one was is no
    /// longer known.
    #[error("write {sequence} of the session was abandoned by its sender")]
    GivenUp { sequence: u64 },
}
