//! A request on its way through the Coordinator, and where its result goes.

use std::sync::Arc;

use super::messages::Answers;
use crate::core::id::{Epoch, StoreId};
use crate::core::key::Key;
use crate::core::request::{Answer, Failure, Kind, Operation, Request};
use crate::core::version::fence::Ballot;
use crate::core::version::mint::Time;
use crate::node::admission::Permit;
use crate::node::env::Moment;

/// A request that is not in the operation table.
pub struct PendingRequest {
    pub asker: Asker,
    pub ask: Box<Ask>,
    pub arrived: Moment,
    pub deadline: Moment,
}

/// The recipient of an operation's result.
pub enum Asker {
    /// A client connection, or the node that forwarded the request.
    Caller {
        id: u64,
        answers: Arc<dyn Answers>,
        permit: Permit,
    },
    Internal(Continuation),
}

/// The Coordinator's next step after an operation that it started itself.
pub enum Continuation {
    Round(Key),
    /// The read that precedes a sloppy `DEL`.
    DeleteRead(Box<PendingRequest>),
    DeleteWrite(Box<Asker>),
    /// The read of the version that overtook a plain write: the write to repeat, and its first answer.
    Overtaken(Box<(PendingRequest, Answer)>),
}

/// A request with its routing state.
pub struct Ask {
    pub request: Request,
    /// The partition's epoch on the node that forwarded the request. A request is forwarded only once.
    pub forwarded: Option<Epoch>,
    /// The write's timestamp; `None` is the current time.
    pub time: Option<Time>,
    /// Set if replicas must treat the write as a proposal.
    pub ballot: Option<Ballot>,
    /// Whether the request takes part in its key's total order.
    pub is_ordered: bool,
    /// Whether this is the write of a round, which carries the effects of ordered requests.
    pub is_of_round: bool,
    /// Overrides the TTL of a `Put` with a time in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// Primaries that refused to queue the request.
    pub declined: Vec<(StoreId, Failure)>,
}

/// What a queued request needs of its round. Only requests with equal requirements share one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Requirements {
    pub n: u8,
    /// Primaries that must grant the claim.
    pub r: u8,
    /// Replicas that must store the write.
    pub w: u8,
    /// Whether the request must be linearizable under every fault.
    pub is_strict: bool,
}

impl Ask {
    pub fn new(request: Request) -> Box<Ask> {
        let (forwarded, time, ballot, expires_ms) = (None, None, None, None);
        Box::new(Ask {
            request,
            forwarded,
            time,
            ballot,
            is_ordered: false,
            is_of_round: false,
            expires_ms,
            declined: vec![],
        })
    }

    pub fn kind(&self) -> Kind {
        if self.request.operation.is_write() { Kind::Write } else { Kind::Read }
    }

    pub fn may_queue(&self) -> bool {
        self.is_ordered || matches!(self.request.operation, Operation::Edit { .. })
    }

    pub fn is_plain_write(&self) -> bool {
        matches!(self.request.operation, Operation::Put { context: None, .. } | Operation::Delete { context: None, .. })
    }

    /// Whether the request may use a sloppy quorum when it cannot be ordered.
    pub fn may_fall_back(&self, needs: Requirements) -> bool {
        self.is_plain_write() && !needs.is_strict
    }
}
