//! Size limits of the tree and its sessions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The service's limits. They are replicated, because replicas with different limits would diverge.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Data bytes per write, and hence per znode.
    pub write_bytes_max: u64,
    /// Operations per write.
    pub changes_max: u64,
    /// Children per znode. A listing must fit in a frame.
    pub children_max: u64,
    /// The limit on [`super::Tree::bytes`]. Every replica holds the tree in memory and may send it as a snapshot.
    pub tree_bytes_max: u64,
    pub sessions_max: u64,
    /// Requested timeouts are clamped to this minimum and the following maximum.
    pub session_timeout_min_ms: u64,
    pub session_timeout_max_ms: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            write_bytes_max: 1 << 20,
            changes_max: 1 << 10,
            children_max: 1 << 16,
            tree_bytes_max: 256 << 20,
            sessions_max: 10_000,
            session_timeout_min_ms: 100,
            session_timeout_max_ms: 600_000,
        }
    }
}

/// Identifies the limit that a call exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Limit {
    WriteBytes,
    Changes,
    Children,
    TreeBytes,
    Sessions,
    /// [`super::Path::BYTES_MAX`], exceeded by appending a sequence number.
    PathBytes,
    /// The largest sequence number.
    Sequence,
    /// Unanswered writes per session.
    InFlight,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Limit::WriteBytes => "bytes of data in one write",
            Limit::Changes => "operations in one write",
            Limit::Children => "children of a znode",
            Limit::TreeBytes => "total bytes of all znodes",
            Limit::Sessions => "open sessions",
            Limit::PathBytes => "bytes of a path including its sequence number",
            Limit::Sequence => "the sequence number of a znode",
            Limit::InFlight => "in-flight writes of a session",
        })
    }
}
