//! A request on its way through the Coordinator, and where its result goes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::key::{Key, Token};
use kv_core::quorum::age::Reading;
use kv_core::quorum::size::QuorumSizes;
use kv_core::request::{Answer, Edited, Failure, Kind, Operation, Request};
use kv_core::ring::Route;
use kv_core::version::Timestamp;
use kv_core::version::fence::Ballot;
use kv_core::version::mint::Time;
use kv_wire::message::ToReplica;
use kv_wire::redis::Constraints;

use super::messages::Answers;
use crate::admission::{Permit, Room};
use crate::env::{Moment, now};
use crate::stores::{copy_request, millis_left};

/// A request with its routing state.
pub struct Job {
    pub request: Request,
    /// The partition's epoch on the node that forwarded the request. A request is forwarded only once.
    pub forwarded: Option<Epoch>,
    /// The write's timestamp; `None` is the current time.
    pub time: Option<Time>,
    /// Set if replicas must treat the write as a proposal.
    pub ballot: Option<Ballot>,
    /// Whether the request takes part in its key's total order.
    pub is_ordered: bool,
    /// Whether a Redis connection of this node sent the request. Unlike `is_ordered`, it outlasts a sloppy fallback.
    pub is_command: bool,
    pub constraints: Constraints,
    /// Whether this is the write of a round, which carries the effects of ordered requests.
    pub is_of_round: bool,
    /// Overrides the TTL of a `Put` with an expiry time in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// Primaries that refused to queue the request.
    pub declined: Vec<(StoreId, Failure)>,
}

impl Job {
    pub fn new(request: Request) -> Box<Job> {
        Box::new(Job {
            request,
            forwarded: None,
            time: None,
            ballot: None,
            is_ordered: false,
            is_command: false,
            constraints: Constraints::default(),
            is_of_round: false,
            expires_ms: None,
            declined: vec![],
        })
    }

    /// Whether the key's next command must outrank this request if its outcome is unknown.
    pub fn may_be_outranked(&self) -> bool {
        self.is_command && self.request.operation.is_write() && self.constraints.hold_change().is_none()
    }

    /// Whether the sender forbids a write with this timestamp.
    pub fn is_too_late(&self, time: Timestamp) -> bool {
        self.constraints.until.is_some_and(|until| time > until)
    }

    pub fn kind(&self) -> Kind {
        if self.request.operation.is_write() { Kind::Write } else { Kind::Read }
    }

    pub fn may_queue(&self) -> bool {
        self.is_ordered || matches!(self.request.operation, Operation::Edit { .. })
    }

    /// Whether this is a write without a causal context.
    pub fn is_plain_write(&self) -> bool {
        matches!(self.request.operation, Operation::Put { context: None, .. } | Operation::Delete { context: None, .. })
    }

    pub fn is_claimed(&self) -> bool {
        matches!(self.time, Some(Time::Claimed(_) | Time::Stamped(..)))
    }

    /// Whether the request may use a sloppy quorum when it cannot be ordered.
    pub fn may_fall_back(&self, needs: Requirements) -> bool {
        self.is_plain_write() && !needs.is_strict
    }
}

/// A request that is about to start or restart, and so is not in the operation table.
pub struct PendingRequest {
    pub reply_to: ReplyTo,
    pub job: Box<Job>,
    pub arrived: Moment,
    pub deadline: Moment,
}

/// The recipient of an operation's result.
pub enum ReplyTo {
    /// A client connection, or the node that forwarded the request.
    Caller {
        id: u64,
        answers: Arc<dyn Answers>,
        permit: Permit,
        is_forwarded: bool,
        /// Set if [`Job::may_be_outranked`].
        command_key: Option<Token>,
    },
    Internal(Continuation),
}

/// The Coordinator's next step after an operation that it started itself.
pub enum Continuation {
    Round(Key),
    /// The read of a round that has no claim.
    RoundRead(Key),
    /// The read that precedes a sloppy `DEL`.
    DeleteRead(Box<PendingRequest>),
    DeleteWrite(Box<ReplyTo>),
    /// The read of the version that overtook a plain write: the write to repeat, and its first answer.
    Overtaken(Box<(PendingRequest, Answer)>),
}

/// The state that all kinds of operation share.
pub struct Header {
    pub key: Key,
    pub route: Arc<Route>,
    /// `None` once the operation is answered.
    pub reply_to: Option<ReplyTo>,
    pub lingering: Option<Lingering>,
    pub arrived: Moment,
    pub deadline: Moment,
    /// When the operation's first messages were queued.
    pub sent: Moment,
    /// Replicas that were slow to reply and their latencies, for the slow request log.
    pub slow_replies: Vec<(StoreId, Duration)>,
    /// As in [`Job`].
    pub is_ordered: bool,
}

/// The memory of an operation that has been answered and still waits for replicas.
pub struct Lingering {
    pub bytes: u64,
    pub _reservation: Option<Room>,
}

impl Header {
    pub fn new(key: Key, route: Arc<Route>, arrived: Moment, deadline: Moment) -> Header {
        let (reply_to, lingering, slow_replies) = (None, None, vec![]);
        Header { key, route, reply_to, lingering, arrived, deadline, sent: now(), slow_replies, is_ordered: false }
    }

    pub fn store_message(&self, id: u64, object: Bytes, hint: Option<StoreId>) -> ToReplica {
        let (key, epoch, deadline_ms) = (self.key.clone(), self.route.since, millis_left(self.deadline));
        ToReplica::Store { id, epoch, deadline_ms, key, object, hint }
    }

    /// Asks a replica to copy the key from `source`. No operation gets the reply.
    pub fn copy_message(&self, source: StoreId, hint: Option<StoreId>) -> ToReplica {
        copy_request(0, self.key.clone(), self.route.since, source, hint)
    }

    /// Requests the object, whole unless it has a large collection.
    pub fn pull_message(&self, id: u64) -> ToReplica {
        let (partition, epoch) = (self.route.partition, self.route.since);
        ToReplica::Objects { id, epoch, partition, keys: vec![self.key.stored(partition)] }
    }

    /// For another operation on the key that nothing waits for.
    pub fn for_background(&self) -> Header {
        Header::new(self.key.clone(), self.route.clone(), now(), self.deadline)
    }

    pub fn fetch_message(&self, id: u64, reading: Reading) -> ToReplica {
        let (key, epoch, deadline_ms) = (self.key.clone(), self.route.since, millis_left(self.deadline));
        ToReplica::Fetch { id, epoch, deadline_ms, key, reading }
    }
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
    /// Set if the request needs no majority, provided that its key is mergeable.
    pub merge: Option<MergeQuorums>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct MergeQuorums {
    pub read: QuorumSizes,
    pub write: QuorumSizes,
    /// Whether to try for a claim first.
    pub claims: bool,
}

/// A request in its key's queue, or in a round.
pub struct Queued {
    pub job: Box<Job>,
    pub needs: Requirements,
    /// Whether a write that contains its effect has been started.
    pub is_written: bool,
    /// The ballot of that write, or zero.
    pub ballot: Timestamp,
}

impl Queued {
    /// The error for a request whose deadline passed in the queue of `node`.
    pub fn timeout(&self, header: &Header, node: NodeId) -> Failure {
        let (kind, after_ms) = (self.job.kind(), header.arrived.elapsed().as_millis() as u32);
        let needed = if kind == Kind::Read { self.needs.r } else { self.needs.w };
        Failure::Timeout { kind, needed, got: 0, waiting_for: vec![node], after_ms, applied: self.is_written }
    }
}

pub type Outcome = Result<Answer, Failure>;

/// The answer to an ordered `SET` or `DEL`.
pub fn changed(done: bool) -> Answer {
    Answer::Edited(Edited { done, before: None, number: 0, context: None })
}
