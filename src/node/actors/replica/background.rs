//! Defers background requests so that client requests go first, by the rules of [`kv_core::yielding`].
//!
//! Transfers, anti-entropy, handoff and reaping all pass through this queue, whichever node runs them, so each node
//! protects its own latency.

use std::collections::VecDeque;

use kv_core::yielding::{IDLE, Shown, UNPAUSED_MAX};

use super::messages::ReplicaBatch;
use super::parking::payload_bytes;
use crate::runtime::env::{Moment, now};

/// Requests executed together. A batch can hold a whole page of objects, which would take ten times a step's budget.
const CHUNK_MAX: usize = 8;
/// A request of this size runs alone.
const LARGE_BYTES: usize = 8 << 10;

#[derive(Default)]
pub(super) struct BackgroundQueue {
    /// Bounded by the callers, each of which has only a few requests outstanding.
    waiting: VecDeque<ReplicaBatch>,
    last_foreground: Option<Moment>,
    /// Until this time the replica counts as idle, and background requests bypass the queue.
    idle_until: Option<Moment>,
}

impl BackgroundQueue {
    pub fn on_foreground_request(&mut self) {
        (self.last_foreground, self.idle_until) = (Some(now()), None);
    }

    pub fn on_pause_ended(&mut self, load: Shown) {
        let is_idle = load == Shown::Quiet && self.last_foreground.is_none_or(|last| last.elapsed() >= IDLE);
        self.idle_until = is_idle.then(|| now() + UNPAUSED_MAX);
    }

    pub fn may_bypass(&self) -> bool {
        self.is_empty() && self.idle_until.is_some_and(|until| now() < until)
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn push(&mut self, batch: ReplicaBatch) {
        self.waiting.push_back(batch);
    }

    /// Takes the oldest requests, at most [`CHUNK_MAX`] of them.
    pub fn pop(&mut self) -> Option<ReplicaBatch> {
        let mut batch = self.waiting.pop_front()?;
        let is_large = batch.questions.first().is_some_and(|first| payload_bytes(&first.question) >= LARGE_BYTES);
        let count = if is_large { 1 } else { CHUNK_MAX };
        if batch.questions.len() > count {
            let questions = batch.questions.split_off(count);
            self.waiting.push_front(ReplicaBatch { questions, sink: batch.sink.clone() });
        }
        Some(batch)
    }
}
