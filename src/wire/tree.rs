//! Operator requests to the coordination service: znodes, bucket properties and rebalancing. Not on the data path.
//!
//! The node runs each request in its own session, so a read without `sync` may be as stale as that node's replica.
//!
//! A watch is a long poll. The client sends what it saw last, and the node answers when that changes or the wait ends.
//! All watch state travels in [`Seen`], so the client can continue on any node.

mod failure;

use bytes::Bytes;
pub use failure::TreeFailure;
use kv_core::id::Epoch;
use serde::{Deserialize, Serialize};

use super::bucket::{BasicProperties, ReportedBuckets};
use super::change::{ChangeAnswer, ChangeRequest};

/// The znode with the Redis function libraries. It is outside `/kv`, so that backups include it.
pub const FUNCTIONS: &str = "/kv-functions";
/// A write to the coordination service must stay below 1 MiB.
pub const FUNCTIONS_BYTES_MAX: usize = 1_000_000;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum TreeRequest {
    /// Reads a znode. Answered by [`TreeAnswer::Node`].
    Get {
        path: String,
        /// Whether the read must reflect every previously acknowledged write.
        sync: bool,
    },
    /// Lists a znode's children. Answered by [`TreeAnswer::Listing`].
    List { path: String, recursive: bool, sync: bool },
    /// Creates a znode. Answered by [`TreeAnswer::Written`].
    Create {
        path: String,
        #[serde(with = "kv_core::blob")]
        data: Bytes,
        /// Whether the service appends a sequence number to the path.
        sequential: bool,
        /// Whether the znode is ephemeral. It belongs to the answering node's session, and that node deletes it when
        /// the client's connection closes.
        held: bool,
    },
    /// Replaces a znode's data. Answered by [`TreeAnswer::Written`].
    Set {
        path: String,
        #[serde(with = "kv_core::blob")]
        data: Bytes,
        /// The required version; `None` accepts any.
        expected: Option<u64>,
    },
    /// Deletes a znode that has no children. Answered by [`TreeAnswer::Deleted`].
    Delete {
        path: String,
        /// The required version; `None` accepts any.
        expected: Option<u64>,
    },
    /// Waits for a change. Answered by [`TreeAnswer::Watched`], or by [`TreeAnswer::Unchanged`] when the wait ends.
    Watch {
        /// The watch covers this znode, which need not exist, and the names of its children.
        path: String,
        /// Watch all descendants instead.
        subtree: bool,
        /// From the previous answer; `None` is answered at once.
        seen: Option<Seen>,
        /// The node may shorten the wait.
        wait_ms: u32,
    },
    /// Lists the buckets' properties. Answered by [`TreeAnswer::Buckets`].
    Buckets,
    /// Changes a bucket's properties atomically. Answered by [`TreeAnswer::BucketSet`].
    SetBucket {
        bucket: String,
        /// Names and values, written as on the command line. Other properties keep their values.
        properties: Vec<(String, String)>,
    },
    /// Plans, commits or queries a rebalance. Answered by [`TreeAnswer::Change`].
    Change(ChangeRequest),
}

impl TreeRequest {
    /// Whether the request changes state, and so must not be sent twice.
    pub fn is_write(&self) -> bool {
        match self {
            TreeRequest::Create { .. }
            | TreeRequest::Set { .. }
            | TreeRequest::Delete { .. }
            | TreeRequest::SetBucket { .. } => true,
            TreeRequest::Get { .. } | TreeRequest::List { .. } | TreeRequest::Watch { .. } | TreeRequest::Buckets => {
                false
            }
            TreeRequest::Change(request) => request.is_write(),
        }
    }

    pub fn data_bytes(&self) -> usize {
        match self {
            TreeRequest::Create { data, .. } | TreeRequest::Set { data, .. } => data.len(),
            _ => 0,
        }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum TreeAnswer {
    /// The znode and its data.
    Node(TreeNode),
    /// The znode's children or descendants.
    Listing {
        stat: NodeStat,
        /// Names or relative paths, parents before children.
        names: Vec<String>,
        /// Whether the list was truncated.
        left_off: bool,
        revision: u64,
    },
    /// The znode was created or updated. `path` includes any sequence number.
    Written { path: String, stat: NodeStat },
    /// The znode was deleted.
    Deleted,
    /// The watched state, which differs from `seen`.
    Watched(Watched),
    /// Nothing changed during the wait. Send the watch again.
    Unchanged,
    /// The buckets' properties.
    Buckets(BucketsReport),
    /// The bucket has these properties from `epoch` on.
    BucketSet { epoch: Epoch, replication: u8, bucket: BasicProperties },
    /// The result of a [`ChangeRequest`].
    Change(Box<ChangeAnswer>),
}

impl TreeAnswer {
    /// The approximate encoded size.
    pub fn weight(&self) -> usize {
        const EACH: usize = 64;
        match self {
            TreeAnswer::Node(node) => node.data.len(),
            TreeAnswer::Listing { names, .. } => names.iter().map(|name| name.len() + EACH).sum(),
            TreeAnswer::Watched(Watched { nodes, children, .. }) => {
                let data = |node: &WatchedNode| node.data.as_ref().map_or(0, Bytes::len);
                let nodes: usize = nodes.iter().map(|node| node.path.len() + data(node) + EACH).sum();
                nodes + children.iter().map(|name| name.len() + EACH).sum::<usize>()
            }
            TreeAnswer::Buckets(report) => report.buckets.len() * EACH,
            TreeAnswer::Change(answer) => answer.items() * EACH,
            TreeAnswer::Written { .. } | TreeAnswer::Deleted | TreeAnswer::Unchanged | TreeAnswer::BucketSet { .. } => {
                0
            }
        }
    }
}

/// A znode as of `revision`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TreeNode {
    pub path: String,
    #[serde(with = "kv_core::blob")]
    pub data: Bytes,
    pub stat: NodeStat,
    pub revision: u64,
}

/// A znode's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeStat {
    /// The revision that created it.
    pub created: u64,
    /// The revision that last set its data.
    pub modified: u64,
    /// The number of data changes since creation.
    pub version: u64,
    /// The number of children added or removed since creation.
    pub children_version: u64,
    /// The owning session, if the znode is ephemeral.
    pub owner: Option<u64>,
    pub data_bytes: u64,
    pub children: u64,
}

/// The state that a watcher saw last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Seen {
    /// A node whose replica is older than this catches up before answering.
    pub revision: u64,
    /// An opaque digest of the watched state.
    pub digest: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watched {
    /// To send with the next request.
    pub seen: Seen,
    /// The znode if it exists, or the whole subtree with parents before children.
    pub nodes: Vec<WatchedNode>,
    /// The names of the znode's children; empty for a subtree watch.
    pub children: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WatchedNode {
    pub path: String,
    /// `None` in a subtree watch.
    #[serde(with = "kv_core::blob::option")]
    pub data: Option<Bytes>,
    pub stat: NodeStat,
}

/// The buckets with non-default properties, as of `epoch`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BucketsReport {
    pub epoch: Epoch,
    /// The cluster's replication factor, which is the default `n`.
    pub replication: u8,
    pub buckets: ReportedBuckets,
}
