//! Holds requests that were routed by a newer ring than this node has.
//!
//! [`kv_core::quorum::age`] decides whether a request is served, rejected or parked. A parked request waits until
//! the ring arrives or its deadline passes. The queue is bounded in requests and in bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use actix::prelude::*;
use kv_config::NodeLimits;
use kv_core::quorum::age::{Asked, Judgement, Reading};
use kv_wire::message::{ReplicaError, ToReplica};
use kv_wire::peer::{PageRequest, PeerMessage, PeerRequest, RepairRequest};

use super::held::HeldRequest;
use super::messages::{Envelope, OwnQuestion, Question, ReplicaBatch, ReplicaSink};
use super::placement::RingSnapshot;
use super::turn::Check;
use crate::runtime::env::{Moment, now};
use crate::stats::{Counter, Stats};

/// Checks a request's ring epoch against this node's ring. Requests without an epoch are valid under any ring.
pub(super) fn judge(envelope: &Envelope, ring: &RingSnapshot) -> Judgement {
    let (epoch, asked) = match &envelope.question {
        Question::Own(OwnQuestion::Mint { epoch, .. }) => (epoch, Asked::Mint),
        Question::Any(ToReplica::Store { epoch, hint: None, .. } | ToReplica::Propose { epoch, .. }) => {
            (epoch, Asked::Store)
        }
        Question::Any(ToReplica::Store { epoch, hint: Some(_), .. }) => (epoch, Asked::Hint),
        Question::Any(ToReplica::Fetch { epoch, reading, .. }) => (epoch, Asked::Fetch(*reading)),
        Question::Any(ToReplica::Claim { epoch, .. }) => (epoch, Asked::Fetch(Reading::Strict)),
        Question::Any(PeerMessage {
            request: PeerRequest::Pages { request: PageRequest::Copy { epoch, hint, .. }, .. },
            ..
        }) => (epoch, if hint.is_some() { Asked::Hint } else { Asked::Store }),
        Question::Any(PeerMessage {
            request: PeerRequest::Repair { request: RepairRequest::Ingest { epoch, .. }, .. },
            ..
        }) => (epoch, Asked::Store),
        _ => return Judgement::Serve,
    };
    ring.state_of(envelope.partition).judge(*epoch, asked)
}

#[derive(Default)]
pub(super) struct ParkedRequests {
    requests: VecDeque<HeldRequest>,
    bytes: usize,
    /// Fires at the earliest deadline.
    timer: Option<(Moment, SpawnHandle)>,
}

impl ParkedRequests {
    pub fn push(
        &mut self,
        envelope: Envelope,
        sink: &Arc<dyn ReplicaSink>,
        limits: &NodeLimits,
        stats: &Stats,
    ) -> Check {
        let bytes = self.bytes + payload_bytes(&envelope.question);
        if self.requests.len() >= limits.calls_in_flight_max as usize {
            return Err(ReplicaError::Overloaded("limits.calls_in_flight_max".into()));
        }
        if bytes as u64 > limits.disk_queue_bytes_max {
            return Err(ReplicaError::Overloaded("limits.disk_queue_bytes_max".into()));
        }
        // The timer fires exactly at the deadline, and the request must not be parked again then.
        if now() >= envelope.expires {
            stats.count(Counter::Late);
            return Err(ReplicaError::Late);
        }
        stats.count(Counter::ReplicaParked);
        self.bytes = bytes;
        self.requests.push_back((sink.clone(), envelope));
        Ok(())
    }

    /// Calls `on_timer` at `deadline`, unless the timer is set to fire by then. `on_timer` must call
    /// [`ParkedRequests::clear_timer`].
    pub fn set_timer<A: Actor<Context = Context<A>>>(
        &mut self,
        deadline: Moment,
        ctx: &mut Context<A>,
        on_timer: impl FnOnce(&mut A, &mut Context<A>) + 'static,
    ) {
        if self.timer.as_ref().is_some_and(|(at, _)| *at <= deadline) {
            return;
        }
        if let Some((_, later)) = self.timer.take() {
            ctx.cancel_future(later);
        }
        self.timer = Some((deadline, ctx.run_later(deadline.saturating_duration_since(now()), on_timer)));
    }

    pub fn clear_timer(&mut self) {
        self.timer = None;
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = ReplicaBatch> + use<> {
        self.bytes = 0;
        batches(std::mem::take(&mut self.requests))
    }
}

/// Consecutive requests from one sink form one batch.
pub(super) fn batches(requests: impl IntoIterator<Item = HeldRequest>) -> impl Iterator<Item = ReplicaBatch> {
    let mut requests = requests.into_iter().peekable();
    std::iter::from_fn(move || {
        let (sink, first) = requests.next()?;
        let mut questions = vec![first];
        while let Some((_, next)) = requests.next_if(|(next, _)| Arc::ptr_eq(next, &sink)) {
            questions.push(next);
        }
        Some(ReplicaBatch { questions, sink })
    })
}

pub(super) fn payload_bytes(question: &Question) -> usize {
    match question {
        Question::Any(ToReplica::Store { object, .. } | ToReplica::Propose { object, .. }) => object.len(),
        Question::Any(PeerMessage { request: request @ PeerRequest::Repair { .. }, .. }) => request.weight(),
        _ => 0,
    }
}
