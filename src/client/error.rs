//! The client's error type.

use std::time::Duration;

use kv_core::id::NodeId;
use kv_core::request::Failure;
use kv_wire::tree::TreeFailure;

use super::compat::describe_connect_failure;
use super::servers::BadServers;

/// Why a request failed.
///
/// [`retryable`](Self::retryable) says whether it is safe and useful to send the request again, and
/// [`outcome_unknown`](Self::outcome_unknown) whether a write may have been applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// A node received the request and returned an error.
    #[error(transparent)]
    Failure(#[from] Failure),
    /// A request to the coordination service failed.
    #[error(transparent)]
    Tree(#[from] TreeFailure),
    /// No node could be reached, or none accepted this client. Nothing was changed. See [`ClientError::is_denied`] and
    /// [`ClientError::is_tls_failure`].
    #[error("{}", describe_connect_failure(tried))]
    Connect {
        /// Each address that was tried, with the reason it failed.
        tried: Vec<(String, String)>,
    },
    /// The write was sent but no response arrived. It may take effect, now or later, so read the key before writing it
    /// again.
    #[error("the outcome is unknown: the write was sent to {address}, then {reason}")]
    OutcomeUnknown {
        /// The node that the write was sent to, as `host:port`.
        address: String,
        /// What happened instead of a response.
        reason: String,
    },
    /// The request timed out. Nothing was changed, and it can be retried.
    #[error("no answer from {address} within {} ms", after.as_millis())]
    Timeout {
        /// The last node that was tried, as `host:port`.
        address: String,
        /// The timeout that expired.
        after: Duration,
    },
    /// A node sent a response that does not match the request.
    #[error("protocol error from {address}: {reason}")]
    Protocol {
        /// The node that sent the response.
        address: String,
        /// What was wrong with the response.
        reason: String,
    },
    /// The request names a node that is not in the ring.
    #[error("node {0} is not a cluster member")]
    UnknownNode(NodeId),
    /// The server list is malformed.
    #[error(transparent)]
    Servers(#[from] BadServers),
}

impl ClientError {
    /// Whether the write may have taken effect despite the error. Read the key before writing it again.
    pub fn outcome_unknown(&self) -> bool {
        match self {
            ClientError::Failure(failure) => failure.outcome_unknown(),
            ClientError::Tree(failure) => failure.outcome_unknown(),
            ClientError::OutcomeUnknown { .. } => true,
            _ => false,
        }
    }

    /// Whether the same request may succeed later and cannot take effect twice.
    pub fn retryable(&self) -> bool {
        match self {
            ClientError::Failure(failure) => failure.retryable(),
            ClientError::Tree(failure) => failure.retryable(),
            ClientError::Connect { .. } | ClientError::Timeout { .. } => !self.is_denied(),
            _ => false,
        }
    }
}
