//! The client's error type.

use std::time::Duration;

use kv_core::id::NodeId;
use kv_core::request::{Failure, denial_reason};
use kv_wire::tree::TreeFailure;

use super::servers::BadServers;

const TLS_FAILURE: &str = "TLS error: ";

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

    /// Whether authentication failed or the user lacks a permission. Nothing was changed.
    pub fn is_denied(&self) -> bool {
        match self {
            ClientError::Failure(Failure::Denied(_)) | ClientError::Tree(TreeFailure::Denied { .. }) => true,
            ClientError::Connect { tried } => tried.iter().any(|(_, reason)| denial_reason(reason).is_some()),
            _ => false,
        }
    }

    /// Whether the operation needs an ordinary value, but the key holds a Redis collection. Nothing was changed.
    pub fn is_wrong_type(&self) -> bool {
        matches!(self, ClientError::Failure(Failure::WrongType(_)))
    }

    /// Whether connecting to some node failed because of TLS: the certificate file is unusable, one side rejected the
    /// other's certificate, the node does not use TLS, or a secret would have been sent unencrypted. The request was
    /// not sent to that node.
    pub fn is_tls_failure(&self) -> bool {
        matches!(self, ClientError::Connect { tried } if tried.iter().any(|(_, why)| why.starts_with(TLS_FAILURE)))
    }
}

/// The reason for an address in [`ClientError::Connect`] when TLS was the cause.
pub(crate) fn tls_failure(reason: impl std::fmt::Display) -> String {
    format!("{TLS_FAILURE}{reason}")
}

fn describe_connect_failure(tried: &[(String, String)]) -> String {
    if let [(_, first), rest @ ..] = tried
        && denial_reason(first).is_some()
        && rest.iter().all(|(_, reason)| reason == first)
    {
        return first.clone();
    }
    let each: Vec<_> = tried.iter().map(|(address, reason)| format!("{address}: {reason}")).collect();
    format!("no node could be reached ({})", each.join("; "))
}
