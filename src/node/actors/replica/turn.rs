//! What a replica's request handlers share: the current turn and the type of their result.

use kv_core::id::StoreId;
use kv_core::version::Malformed;
use kv_storage::{Batch, StorageError};
use kv_wire::message::{ReplicaError, ToCoordinator};

use super::messages::OwnAnswer;
use super::placement::RingSnapshot;
use crate::runtime::env::Moment;
use crate::store::disk::Ticket;

/// One turn of the actor: the handling of one batch of requests.
pub(super) struct Turn {
    /// The ticket under which `batch` will be written.
    pub ticket: Ticket,
    pub now: Moment,
    /// Unix time in milliseconds.
    pub wall_ms: u64,
    /// The store that sent the requests.
    pub asker: StoreId,
    pub ring: RingSnapshot,
    pub batch: Batch,
    /// Replies to node-local requests, sent at the end of the turn.
    pub own: Vec<OwnAnswer>,
}

pub(super) type Check = Result<(), ReplicaError>;
pub(super) type Outcome = Result<Reply, ReplicaError>;

pub(super) enum Reply {
    None,
    Now(ToCoordinator),
    /// Sent once the ticket is durable, or replaced by an error if its write fails.
    WhenDurable(Ticket, ToCoordinator),
}

impl Reply {
    pub fn after(ticket: Option<Ticket>, answer: ToCoordinator) -> Reply {
        match ticket {
            Some(ticket) => Reply::WhenDurable(ticket, answer),
            None => Reply::Now(answer),
        }
    }
}

/// Logs a failed read and converts it for the caller.
pub(super) fn unreadable(error: StorageError) -> ReplicaError {
    log::error!("storage read failed: {error}");
    ReplicaError::Unreadable(error.to_string())
}

pub(super) fn malformed(error: Malformed) -> ReplicaError {
    ReplicaError::Malformed(error.to_string())
}
