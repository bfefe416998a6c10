//! The causes that the released [`ClientError`] carries in its texts.

use kv_core::compat::{is_denial, is_wrong_type};
use kv_wire::tree::TreeFailure;

use super::ClientError;

const TLS_FAILURE: &str = "TLS error: ";

/// The reason for an address in [`ClientError::Connect`] when TLS was the cause.
pub(super) fn tls_failure(reason: impl std::fmt::Display) -> String {
    format!("{TLS_FAILURE}{reason}")
}

impl ClientError {
    /// Whether authentication failed or the user lacks a permission. Nothing was changed.
    pub fn is_denied(&self) -> bool {
        match self {
            ClientError::Failure(failure) => failure.is_denied(),
            ClientError::Tree(TreeFailure::Invalid { reason }) => is_denial(reason),
            ClientError::Connect { tried } => tried.iter().any(|(_, reason)| is_denial(reason)),
            _ => false,
        }
    }

    /// Whether the operation needs an ordinary value, but the key holds a Redis collection. Nothing was changed.
    pub fn is_wrong_type(&self) -> bool {
        matches!(self, ClientError::Failure(failure) if is_wrong_type(failure))
    }

    /// Whether connecting to some node failed because of TLS: the certificate file is unusable, one side rejected the
    /// other's certificate, the node does not use TLS, or a secret would have been sent unencrypted. The request was
    /// not sent to that node.
    pub fn is_tls_failure(&self) -> bool {
        matches!(self, ClientError::Connect { tried } if tried.iter().any(|(_, why)| why.starts_with(TLS_FAILURE)))
    }
}

pub(super) fn describe_connect_failure(tried: &[(String, String)]) -> String {
    match tried {
        [(_, first), rest @ ..] if is_denial(first) && rest.iter().all(|(_, reason)| reason == first) => first.clone(),
        _ => {
            let each: Vec<_> = tried.iter().map(|(address, reason)| format!("{address}: {reason}")).collect();
            format!("no node could be reached ({})", each.join("; "))
        }
    }
}
