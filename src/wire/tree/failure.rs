//! Errors of requests to the coordination service.

use kv_core::access::Denied;
use kv_core::id::NodeId;
use kv_core::request::{Failure, denial_reason};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::change::ChangeFailure;

/// Nothing was changed, except possibly after `OutcomeUnknown`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(remote = "Self")]
pub enum TreeFailure {
    /// This node has no session with the service. Another node may have one.
    #[error("node {node} is not connected to the coordination service: {reason}")]
    NotConnected { node: NodeId, reason: String },
    /// The service is unreachable or has no leader. A retry may succeed.
    #[error("the coordination service is unavailable: {reason}; nothing was changed")]
    Unavailable { reason: String },
    /// The write may have happened, or may still happen.
    #[error("the outcome is unknown: {reason}")]
    OutcomeUnknown { reason: String },
    /// An invalid path, name, property or combination of them.
    #[error("{reason}")]
    Invalid { reason: String },
    /// The znode does not exist, or the parent of the znode to create does not.
    #[error("no such node: {path}")]
    NoNode { path: String },
    /// The znode to create exists.
    #[error("{path} already exists")]
    NodeExists { path: String },
    /// The znode's version is not the expected one.
    #[error("{path} is not at version {expected}{}", present.map(|v| format!(" but at {v}")).unwrap_or_default())]
    BadVersion {
        path: String,
        expected: u64,
        /// `None` if the current version could not be read.
        present: Option<u64>,
    },
    /// The znode to delete has children.
    #[error("{path} has children")]
    NotEmpty { path: String },
    /// The service rejected the request for another reason.
    #[error("the coordination service rejected the request: {reason}")]
    Refused { reason: String },
    /// A rebalance request was rejected.
    #[error(transparent)]
    Change(#[from] ChangeFailure),
    /// A limit of this node was reached.
    #[error("{what}: the limit is {limit}")]
    TooMany { what: String, limit: u32 },
    /// The node is stopping.
    #[error("the node is stopping")]
    ShuttingDown,
    /// The caller's user was removed or lacks a permission.
    #[error("{}", Failure::Denied(reason.clone()))]
    #[serde(skip)]
    Denied { reason: String },
}

/// The protocol has `Denied` as the text of an `Invalid`.
impl Serialize for TreeFailure {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            TreeFailure::Denied { .. } => {
                TreeFailure::serialize(&TreeFailure::Invalid { reason: self.to_string() }, to)
            }
            _ => TreeFailure::serialize(self, to),
        }
    }
}

impl<'de> Deserialize<'de> for TreeFailure {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<TreeFailure, D::Error> {
        let failure = TreeFailure::deserialize(from)?;
        if let TreeFailure::Invalid { reason } = &failure
            && let Some(reason) = denial_reason(reason)
        {
            return Ok(TreeFailure::Denied { reason: reason.into() });
        }
        Ok(failure)
    }
}

impl From<Denied> for TreeFailure {
    fn from(denied: Denied) -> TreeFailure {
        TreeFailure::Denied { reason: denied.to_string() }
    }
}

impl TreeFailure {
    /// Whether the write may have happened despite the error.
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, TreeFailure::OutcomeUnknown { .. })
    }

    /// Whether a retry may succeed, later or on another node, without the risk of taking effect twice.
    pub fn retryable(&self) -> bool {
        self.is_of_this_node() || matches!(self, TreeFailure::Unavailable { .. })
    }

    /// Whether the cause is local to this node, so that the client should try another.
    pub fn is_of_this_node(&self) -> bool {
        matches!(self, TreeFailure::NotConnected { .. } | TreeFailure::TooMany { .. } | TreeFailure::ShuttingDown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_keeps_its_bytes() {
        let denied = TreeFailure::Denied { reason: "no".into() };
        let bytes = b"\x81\xa7Invalid\x91\xb1access denied: no";
        assert_eq!(rmp_serde::to_vec(&denied).unwrap(), bytes);
        assert_eq!(kv_core::msgpack::decode::<TreeFailure>(bytes).unwrap(), denied);
    }
}
