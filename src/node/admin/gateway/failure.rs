//! Converts coordination service errors into the failures that clients receive.

use kv_coordination::api::{Error, Session};
use kv_coordination::registry;
use kv_coordination::tree::{Path, Refusal};
use kv_wire::tree::TreeFailure;

use super::Gateway;

pub(super) fn path(text: &str) -> Result<Path, TreeFailure> {
    text.parse().map_err(|error: kv_coordination::tree::PathError| TreeFailure::Invalid { reason: error.to_string() })
}

impl Gateway {
    /// Like `service_failure`, but adds the current version to a version mismatch.
    pub(super) async fn explain(&self, session: &dyn Session, error: Error) -> TreeFailure {
        match error {
            Error::Refused(Refusal::BadVersion { path, expected }) => {
                // The mismatch is reported even if the znode can no longer be read.
                let present = session.exists(&path).await.ok().and_then(|read| read.value).map(|stat| stat.version);
                TreeFailure::BadVersion { path: path.to_string(), expected, present }
            }
            error => self.service_failure(error),
        }
    }

    pub(super) fn registry_failure(&self, error: registry::Error) -> TreeFailure {
        match error {
            registry::Error::Service(error) => self.service_failure(error),
            registry::Error::Change(failure) => failure.into(),
            registry::Error::Invalid { reason } => TreeFailure::Invalid { reason },
            error => TreeFailure::Refused { reason: error.to_string() },
        }
    }

    pub(super) fn service_failure(&self, error: Error) -> TreeFailure {
        match error {
            Error::Refused(refusal) => refused(refusal),
            Error::SessionExpired => self.not_connected("its session expired and it is reconnecting"),
            Error::ConnectionLoss { cause } => TreeFailure::Unavailable { reason: cause },
            Error::OutcomeUnknown { cause } => TreeFailure::OutcomeUnknown { reason: cause },
        }
    }
}

fn refused(refusal: Refusal) -> TreeFailure {
    match refusal {
        Refusal::NoNode { path } => TreeFailure::NoNode { path: path.to_string() },
        Refusal::NodeExists { path } => TreeFailure::NodeExists { path: path.to_string() },
        Refusal::BadVersion { path, expected } => {
            TreeFailure::BadVersion { path: path.to_string(), expected, present: None }
        }
        Refusal::NotEmpty { path } => TreeFailure::NotEmpty { path: path.to_string() },
        refusal => TreeFailure::Refused { reason: refusal.to_string() },
    }
}
