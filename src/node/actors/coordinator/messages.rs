//! Messages to a Coordinator.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use kv_core::id::{Epoch, StoreId};
use kv_core::impairment::Ranking;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Kind, Request};
use kv_core::version::Timestamp;
use kv_wire::peer::Constraints;

use crate::clients::admission::{Permit, overloaded};
use crate::runtime::env::Moment;

/// Calls that arrived together.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Calls(pub Vec<Call>);

/// A request that has passed admission control.
pub struct Call {
    /// The caller's ID for the request, returned with the answer.
    pub id: u64,
    pub request: Request,
    pub caller: Arc<dyn Answers>,
    /// Released when the call is answered.
    pub permit: Permit,
    pub arrived: Moment,
    /// For a forwarded call, the deadline that the first node set.
    pub deadline: Moment,
    /// For a forwarded call, the partition's epoch on the first node. Such a call is not forwarded again.
    pub forwarded: Option<Epoch>,
}

/// The capacity and the time that admission control has granted to a request.
pub struct Reservation {
    pub permit: Permit,
    pub arrived: Moment,
    pub deadline: Moment,
}

impl Reservation {
    #[inline(always)]
    pub fn into_call(self, id: u64, request: Request, caller: Arc<dyn Answers>) -> Call {
        let Reservation { permit, arrived, deadline } = self;
        Call { id, request, caller, permit, arrived, deadline, forwarded: None }
    }
}

#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct OrderedCalls(pub Vec<OrderedCall>);

/// A call that takes part in its key's total order.
pub struct OrderedCall {
    pub call: Call,
    /// For a `Put`: when the value expires, in Unix milliseconds. Unlike a TTL, this does not drift in a queue.
    pub expires_ms: Option<u64>,
    /// False for a forwarded write that the first node could not order.
    pub is_ordered: bool,
    /// For a `Get`: false if the answer may lack the causal context, and the replicas of a string.
    pub needs_context: bool,
    pub constraints: Constraints,
}

impl OrderedCall {
    #[inline]
    pub fn new(call: Call) -> OrderedCall {
        OrderedCall {
            call,
            expires_ms: None,
            is_ordered: true,
            needs_context: true,
            constraints: Constraints::default(),
        }
    }
}

/// Receives the results of calls. Implementations must not block.
pub trait Answers: Send + Sync {
    /// `epoch` is that of this node's current ring.
    fn answer(&self, id: u64, epoch: Epoch, result: Result<Answer, Failure>);

    /// Precedes the answer to a client's call that has run.
    fn on_latency(&self, _: Kind, _: &Key, _took: Duration) {}

    /// A forwarded command was not executed, because its write would get the timestamp `needed`, which is above the
    /// sender's limit.
    fn too_late(&self, id: u64, _needed: Timestamp) {
        self.answer(id, Epoch::default(), Err(overloaded("the request's timeout")));
    }
}

/// Sends the queued requests to replicas. The Coordinator posts this to itself, behind the messages in its mailbox.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Flush;

/// Requests each peer's median and 95th percentile latency in microseconds.
#[derive(Message)]
#[rtype(result = "Vec<(StoreId, u64, u64)>")]
pub struct ReportLatencies;

/// Refuses new calls, and completes when the last one in flight is answered.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Drain;

/// Asks whether an operation on a key of this bucket is in progress.
#[derive(Message)]
#[rtype(result = "bool")]
pub(crate) struct UsesBucket(pub bytes::Bytes);

/// The result is whether a round that has skipped its claim is still running.
#[derive(Message, Clone, PartialEq, Default)]
#[rtype(result = "bool")]
pub(crate) struct RankingChanged {
    pub ranking: Arc<Ranking>,
    /// Whether other primaries order this node's keys, or are about to.
    pub is_yielding: bool,
}
