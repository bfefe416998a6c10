//! A request on its way through the Coordinator, and where its result goes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::bucket::Locality;
use kv_core::id::{NodeId, StoreId};
use kv_core::key::{Key, Token};
use kv_core::path::{Requirements, RoutedRequest, Scope, Source, WriteMode};
use kv_core::request::{Answer, Edited, Failure, Kind, Operation, Request};
use kv_core::ring::{Ring, Route};
use kv_core::version::Timestamp;
use kv_wire::collection::program_kind;
use kv_wire::message::ToReplica;
use kv_wire::peer::Constraints;

use super::messages::Answers;
use super::overtaken::PendingRepeat;
use crate::clients::admission::{Permit, Room};
use crate::peers::stores::{copy_request, millis_left};
use crate::runtime::env::{Moment, now};

/// A request with its routing state.
pub struct Job {
    pub request: Request,
    pub source: Source,
    pub mode: WriteMode,
    pub constraints: Constraints,
    /// Overrides the TTL of a `Put` with an expiry time in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// For a `Get`: false if the answer may lack the causal context, and the replicas of a string.
    pub needs_context: bool,
    /// Primaries that refused to queue the request.
    pub declined: Vec<(StoreId, Failure)>,
    /// `None` selects the bucket's, unless the request was assigned to this node.
    pub locality: Option<Locality>,
}

impl Job {
    #[inline(always)]
    pub fn new(request: Request, source: Source) -> Box<Job> {
        Box::new(Job::unboxed(request, source))
    }

    #[inline(always)]
    pub fn unboxed(request: Request, source: Source) -> Job {
        Job {
            request,
            source,
            mode: WriteMode::Ordinary,
            constraints: Constraints::default(),
            expires_ms: None,
            needs_context: true,
            declined: vec![],
            locality: None,
        }
    }

    /// A read of the same key, with the same options.
    pub fn read_of_key(&self) -> Box<Job> {
        let operation = Operation::Get { key: self.request.operation.key().clone() };
        let mut job = Job::new(Request { operation, options: self.request.options.clone() }, Source::Client);
        job.locality = self.locality;
        job
    }

    /// The part of the job that decides its path.
    pub fn routed(&self) -> RoutedRequest<'_> {
        let Job { request, source, constraints, declined, .. } = self;
        let program = program_kind(&request.operation);
        RoutedRequest { request, source: *source, program, after: constraints.after, declined, is_zonal: false }
    }

    /// Whether the key's next command must outrank this request if its outcome is unknown.
    pub fn may_be_outranked(&self) -> bool {
        self.source.is_local_command() && self.request.operation.is_write() && self.constraints.hold_change().is_none()
    }

    /// Whether the sender forbids a write with this timestamp.
    pub fn is_too_late(&self, time: Timestamp) -> bool {
        self.constraints.until.is_some_and(|until| time > until)
    }

    pub fn kind(&self) -> Kind {
        if self.request.operation.is_write() { Kind::Write } else { Kind::Read }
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
    /// The recipient of a write that has had its quorum once, and is being repeated.
    Repeated(Box<ReplyTo>),
}

impl ReplyTo {
    /// The final recipient, and the result for it. A repeated write that is refused may still take effect.
    #[inline]
    pub fn resolve(self, result: Outcome) -> (ReplyTo, Outcome) {
        match self {
            ReplyTo::Repeated(reply_to) => (*reply_to, result.map_err(failed_repeat)),
            reply_to => (reply_to, result),
        }
    }
}

#[cold]
fn failed_repeat(failure: Failure) -> Failure {
    if failure.outcome_unknown() {
        return failure;
    }
    log::debug!("cannot repeat a write: {failure}");
    let reason = "the write was stored, but could not be ordered after a concurrent write; read the key to see which \
                  took effect";
    Failure::OutcomeUnknown(reason.into())
}

/// The Coordinator's next step after an operation that it started itself.
pub enum Continuation {
    Round(Key),
    /// The read of a round that has no claim.
    RoundRead(Key),
    /// The read that precedes a sloppy `DEL`.
    DeleteRead(Box<PendingRequest>),
    DeleteWrite(Box<ReplyTo>),
    /// The read of the version that overtook a plain write.
    Overtaken(Box<PendingRepeat>),
}

/// The state that all kinds of operation share.
pub struct Header {
    pub key: Key,
    pub route: Arc<Route>,
    pub scope: Scope,
    /// Whether a read needs the replicas that it asks first, and not just any R of them.
    pub has_preferred_replicas: bool,
    /// Whether a replica has failed a read because it cannot read the key.
    pub has_unreadable_copy: bool,
    /// `None` once the operation is answered.
    pub reply_to: Option<ReplyTo>,
    pub lingering: Option<Lingering>,
    pub arrived: Moment,
    pub deadline: Moment,
    /// When the operation's first messages were queued.
    pub sent: Moment,
    /// The replica that a read has asked as its hedge, and how long after `sent`.
    pub hedge: Option<Box<(StoreId, Duration)>>,
    /// Replicas that were slow to reply and their latencies, for the slow request log.
    pub slow_replies: Vec<(StoreId, Duration)>,
    /// See [`Source::is_ordered`].
    pub is_ordered: bool,
    /// See [`Job::needs_context`].
    pub needs_context: bool,
}

/// The memory of an operation that has been answered and still waits for replicas.
pub struct Lingering {
    pub bytes: u64,
    pub _reservation: Option<Room>,
}

impl Header {
    #[inline(always)]
    pub fn new(key: Key, route: Arc<Route>, arrived: Moment, deadline: Moment) -> Header {
        let (reply_to, lingering, slow_replies) = (None, None, vec![]);
        Header {
            key,
            route,
            reply_to,
            lingering,
            arrived,
            deadline,
            sent: now(),
            hedge: None,
            slow_replies,
            is_ordered: false,
            scope: Scope::Cluster,
            has_preferred_replicas: false,
            has_unreadable_copy: false,
            needs_context: true,
        }
    }

    /// The number of primaries that quorum sizes refer to.
    #[inline]
    pub fn replication(&self, ring: &Ring) -> u8 {
        if self.scope == Scope::Zone {
            self.route.owners.len() as u8
        } else {
            ring.replication_of(self.route.partition)
        }
    }

    /// The part of the time since `sent` that `store` is responsible for.
    pub fn latency_of(&self, store: StoreId, since_sent: Duration) -> Duration {
        match self.hedge.as_deref() {
            Some((hedged, delay)) if *hedged == store => since_sent.saturating_sub(*delay),
            _ => since_sent,
        }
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
}

/// A request in its key's queue, or in a round.
pub struct Queued {
    pub job: Box<Job>,
    pub needs: Requirements,
    /// Whether a write that contains its effect has been started.
    pub is_written: bool,
    /// An upper bound on the ballot or the clock reading of that write, or zero.
    pub timestamp_max: Timestamp,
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

/// The locality of a request that continues one with this scope.
pub fn locality_of(scope: Scope) -> Option<Locality> {
    Some(if scope == Scope::Zone { Locality::Zone } else { Locality::Cluster })
}

/// The answer to an ordered `SET` or `DEL`.
pub fn changed(done: bool) -> Answer {
    Answer::Edited(Edited { done, before: None, number: 0, context: None })
}
