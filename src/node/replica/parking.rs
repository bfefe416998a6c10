//! Questions by a ring of another age: refused, or parked until the own ring is as new.
//!
//! What may be served is decided by [`crate::core::quorum::age`]; here it is asked for each question. A parked one waits until the ring is
//! published or its own time is over. How many wait is bounded as calls and bytes are elsewhere: beyond, one is refused at once.

use std::collections::VecDeque;
use std::sync::Arc;

use actix::prelude::*;

use super::Replica;
use super::messages::{Envelope, OwnQuestion, Question, ReplicaBatch, ReplicaSink};
use crate::core::id::{Epoch, Partition};
use crate::core::quorum::age::{Asked, Judgement, Known, Reading, Role};
use crate::core::ring::Ring;
use crate::node::env::{Moment, now};
use crate::node::ring_manager::RingChanged;
use crate::node::stats::Counter;
use crate::wire::message::{ReplicaError, ToReplica};

/// Questions that wait for a newer ring.
#[derive(Default)]
pub(super) struct Parking {
    questions: VecDeque<(Arc<dyn ReplicaSink>, Envelope)>,
    bytes: usize,
    /// When it is looked for those whose time is over.
    timer: Option<(Moment, SpawnHandle)>,
}

/// By which age of the partition something is asked, and what for; `None` for what is right by any ring.
fn aged(question: &Question) -> Option<(Epoch, Asked)> {
    match question {
        Question::Own(OwnQuestion::Mint { epoch, .. }) => Some((*epoch, Asked::Mint)),
        Question::Any(ToReplica::Store { epoch, hint: None, .. } | ToReplica::Propose { epoch, .. }) => {
            Some((*epoch, Asked::Store))
        }
        Question::Any(ToReplica::Store { epoch, hint: Some(_), .. }) => Some((*epoch, Asked::Hint)),
        Question::Any(ToReplica::Fetch { epoch, reading, .. }) => Some((*epoch, Asked::Fetch(*reading))),
        Question::Any(ToReplica::Claim { epoch, .. }) => Some((*epoch, Asked::Fetch(Reading::Strict))),
        _ => None,
    }
}

fn weight(question: &Question) -> usize {
    match question {
        Question::Any(ToReplica::Store { object, .. } | ToReplica::Propose { object, .. }) => object.len(),
        _ => 0,
    }
}

impl Replica {
    /// The question, if it is to be answered now.
    pub(super) fn admit(
        &mut self,
        envelope: Envelope,
        sink: &Arc<dyn ReplicaSink>,
        ctx: &mut Context<Self>,
    ) -> Result<Option<Envelope>, ReplicaError> {
        match self.judge(&envelope) {
            Judgement::Serve => Ok(Some(envelope)),
            Judgement::Moved(since) => {
                self.count(Counter::ReplicaMoved);
                Err(ReplicaError::Moved(since))
            }
            Judgement::Park => self.park(envelope, sink, ctx).map(|()| None),
        }
    }

    fn judge(&self, envelope: &Envelope) -> Judgement {
        let Some((epoch, asked)) = aged(&envelope.question) else { return Judgement::Serve };
        self.known(&self.parts.ring.load().ring, envelope.partition).judge(epoch, asked)
    }

    fn known(&self, ring: &Ring, partition: Partition) -> Known {
        let slice = &ring.slices()[partition.0 as usize];
        let number = ring.members().binary_search_by_key(&self.parts.store, |member| member.store);
        let names = |members: &[u16]| number.is_ok_and(|number| members.contains(&(number as u16)));
        let role = if names(&slice.owners) || names(slice.others()) {
            Role::Owner
        } else if names(&slice.draining) {
            Role::Draining
        } else {
            Role::Stranger
        };
        Known { since: slice.since, in_motion: slice.motion.is_some(), role }
    }

    fn park(
        &mut self,
        envelope: Envelope,
        sink: &Arc<dyn ReplicaSink>,
        ctx: &mut Context<Self>,
    ) -> Result<(), ReplicaError> {
        let limits = &self.parts.limits;
        let bytes = self.parking.bytes + weight(&envelope.question);
        if self.parking.questions.len() >= limits.calls_in_flight_max as usize {
            return Err(ReplicaError::Overloaded("limits.calls_in_flight_max".into()));
        }
        if bytes as u64 > limits.disk_queue_bytes_max {
            return Err(ReplicaError::Overloaded("limits.disk_queue_bytes_max".into()));
        }
        let expires = envelope.expires;
        // In its last moment already: the timer rings then.
        if now() >= expires {
            self.count(Counter::Late);
            return Err(ReplicaError::Late);
        }
        self.count(Counter::ReplicaParked);
        self.parking.bytes = bytes;
        self.parking.questions.push_back((sink.clone(), envelope));
        self.wind(expires, ctx);
        Ok(())
    }

    /// Sets the timer to when a parked question is late, if it is not set to ring before.
    fn wind(&mut self, expires: Moment, ctx: &mut Context<Self>) {
        if self.parking.timer.as_ref().is_some_and(|(at, _)| *at <= expires) {
            return;
        }
        if let Some((_, later)) = self.parking.timer.take() {
            ctx.cancel_future(later);
        }
        let handle = ctx.run_later(expires.saturating_duration_since(now()), |this, ctx| {
            this.parking.timer = None;
            this.replay(ctx);
        });
        self.parking.timer = Some((expires, handle));
    }

    /// Executes what is parked: what is served by the ring that is there now, or late, leaves; the rest is parked again.
    fn replay(&mut self, ctx: &mut Context<Self>) {
        let mut parked = std::mem::take(&mut self.parking.questions).into_iter().peekable();
        self.parking.bytes = 0;
        while let Some((sink, first)) = parked.next() {
            let mut questions = vec![first];
            while let Some((_, next)) = parked.next_if(|(next, _)| Arc::ptr_eq(next, &sink)) {
                questions.push(next);
            }
            self.execute(ReplicaBatch { questions, sink }, ctx);
        }
    }
}

impl Handler<RingChanged> for Replica {
    type Result = ();

    fn handle(&mut self, _: RingChanged, ctx: &mut Context<Self>) {
        self.keep_farewell(ctx);
        self.replay(ctx);
    }
}

#[cfg(test)]
#[path = "parking_tests.rs"]
mod tests;
