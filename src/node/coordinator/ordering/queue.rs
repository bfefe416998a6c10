//! Per-key queues: batching, retries, and the end of a round.
//!
//! A queued request is an entry in the operation table and holds an admission permit, which bounds the queues in bytes.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use super::cache::{Claim, Committed};
use crate::core::key::Key;
use crate::core::quorum::write_back::WriteBack;
use crate::core::request::{Answer, Failure, Kind, Value};
use crate::core::ring::Route;
use crate::core::version::Timestamp;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::request::{Ask, Requirements};
use crate::node::coordinator::table::{Head, Operation, OperationKind};
use crate::node::env::now;

/// Requests per round.
const BATCH_MAX: usize = 128;
/// The pause before a retry grows by this for each attempt and each position in the preference list, so that rivals
/// do not retry in step.
const BACKOFF_STEP: Duration = Duration::from_millis(2);
const BACKOFF_STEPS_MAX: u32 = 8;
/// How long rounds may execute commands before the event loop polls its sockets again.
const EXECUTION_SLICE: Duration = Duration::from_millis(10);

/// A key has a queue exactly as long as a round is running or scheduled for it.
#[derive(Default)]
pub struct Queues {
    by_key: HashMap<Key, Queue>,
    /// Keys whose next round starts at the end of this turn.
    ready: VecDeque<Key>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<u64>,
    /// The round that is waiting for replicas.
    round: Option<Box<Round>>,
    /// Consecutive rounds that had to be retried.
    attempts: u32,
    /// The ballot that the next claim must exceed.
    rival: Timestamp,
}

pub(super) struct Round {
    pub key: Key,
    pub route: Arc<Route>,
    pub needs: Requirements,
    /// Fixed before the claim is sent: a later request must not be answered from an earlier read.
    pub batch: Vec<u64>,
    /// One for each request of the batch, once it is executed.
    pub results: Vec<Result<Answer, Failure>>,
    pub claim: Option<Claim>,
    /// Whether replicas hold a lock that no proposal has ended.
    pub is_locked: bool,
    /// Whether the write is a proposal. An ordinary store request leaves the locks in place.
    pub is_proposed: bool,
    /// The version to cache if the round succeeds.
    pub committed: Option<Committed>,
}

/// The version that a batch is applied to.
pub(super) struct Base {
    pub values: Vec<Value>,
    pub context: Option<Bytes>,
    pub confirmation: Confirmation,
    /// Whether a client that uses causal contexts wrote it. Such writes do not queue, so no claim is retained.
    pub is_causal: bool,
}

/// What a round that changes nothing must do before it answers.
pub(super) enum Confirmation {
    None,
    /// The base came from the cache and may be stale.
    Claim,
    WriteBack(WriteBack),
    /// An unreachable primary may hold a failed proposal that outranks the base. A proposal of the base under this
    /// round's ballot outranks both.
    Rewrite,
}

/// Keeps scripts and large values from monopolising the event loop.
#[derive(Default)]
pub struct ExecutionBudget {
    spent: Duration,
    is_refilling: bool,
    deferred: VecDeque<(Box<Round>, Base)>,
}

impl ExecutionBudget {
    pub(super) fn spend(&mut self, time: Duration) {
        self.spent += time;
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.spent >= EXECUTION_SLICE
    }

    pub(super) fn defer(&mut self, round: Box<Round>, base: Base) {
        self.deferred.push_back((round, base));
    }
}

impl Queues {
    pub fn contains(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    pub fn schedule(&mut self, key: Key) {
        self.ready.push_back(key);
    }

    pub fn next_ready(&mut self) -> Option<Key> {
        self.ready.pop_front()
    }

    pub(super) fn suspend(&mut self, round: Box<Round>) {
        if let Some(queue) = self.by_key.get_mut(&round.key) {
            queue.round = Some(round);
        }
    }

    pub(super) fn resume(&mut self, key: &Key) -> Option<Box<Round>> {
        self.by_key.get_mut(key)?.round.take()
    }

    pub(super) fn rival(&self, key: &Key) -> Timestamp {
        self.by_key.get(key).map_or(0, |queue| queue.rival)
    }

    /// Puts requests back at the front of their queue.
    pub(super) fn put_back(&mut self, key: &Key, ids: &[u64]) {
        if let Some(queue) = self.by_key.get_mut(key) {
            ids.iter().rev().for_each(|id| queue.waiting.push_front(*id));
        }
    }
}

impl Coordinator {
    pub(super) fn enqueue(&mut self, head: Head, ask: Box<Ask>, needs: Requirements) -> u64 {
        let key = head.key.clone();
        let id = self.table.add(head, OperationKind::Queued { ask, needs, is_written: false });
        let entry = self.queues.by_key.entry(key);
        if let Entry::Vacant(vacant) = &entry {
            self.queues.ready.push_back(vacant.key().clone());
        }
        entry.or_default().waiting.push_back(id);
        id
    }

    /// Takes the first requests of a queue that have equal requirements. Removes the queue if it has none left.
    pub(super) fn next_batch(&mut self, key: &Key) -> Option<(Vec<u64>, Requirements)> {
        let waiting = &mut self.queues.by_key.get_mut(key)?.waiting;
        let (mut batch, mut shared) = (vec![], None);
        while let Some(&id) = waiting.front().filter(|_| batch.len() < BATCH_MAX) {
            // A request that has timed out is no longer in the table.
            if let Some(Operation { kind: OperationKind::Queued { needs, .. }, .. }) = self.table.get(id) {
                if shared.get_or_insert(*needs) != needs {
                    break;
                }
                batch.push(id);
            }
            waiting.pop_front();
        }
        if shared.is_none() {
            self.queues.by_key.remove(key);
        }
        Some((batch, shared?))
    }

    /// Ends a round whose requests have all been answered or passed on.
    pub(super) fn end_round(&mut self, round: Round) {
        self.release_claim(&round);
        let Entry::Occupied(mut queue) = self.queues.by_key.entry(round.key) else { return };
        if queue.get().waiting.is_empty() {
            queue.remove();
        } else {
            queue.get_mut().attempts = 0;
            self.queues.ready.push_back(queue.key().clone());
        }
    }

    /// Ends a round that had no effect and passes its requests on to the next primary.
    pub(super) fn decline_round(&mut self, round: Round, reason: &Failure) {
        self.peers.disturb();
        round.batch.iter().for_each(|id| self.decline(*id, self.parts.store, reason.clone()));
        self.end_round(round);
    }

    /// Ends a round whose requests had no effect, and runs them again with a ballot above `rival`.
    pub(super) fn retry_round(&mut self, round: Round, rival: Timestamp) {
        self.release_claim(&round);
        self.queues.put_back(&round.key, &round.batch);
        let Some(queue) = self.queues.by_key.get_mut(&round.key) else { return };
        let attempts = queue.attempts;
        (queue.attempts, queue.rival) = (attempts + 1, queue.rival.max(rival));
        for &id in &round.batch {
            let Some(Operation { head, kind: OperationKind::Queued { ask, needs, is_written } }) = self.table.get(id)
            else {
                continue;
            };
            *is_written = false;
            // Writes of the other APIs do not queue and can defeat every claim. They must not starve a `SET`.
            let is_starving = attempts > BACKOFF_STEPS_MAX && head.arrived.elapsed() > head.deadline - now();
            if is_starving
                && ask.may_fall_back(*needs)
                && let Some(pending) = self.table.withdraw(id)
            {
                self.write_sloppy(pending);
            }
        }
        if attempts == 0 {
            return self.queues.schedule(round.key);
        }
        let position = round.route.owners.iter().position(|store| *store == self.parts.store).unwrap_or(0);
        let pause = BACKOFF_STEP * attempts.min(BACKOFF_STEPS_MAX) * (position as u32 + 1);
        self.table.add(Head::new(round.key, round.route, now(), now() + pause), OperationKind::Backoff);
    }

    /// Answers a queued request whose deadline has passed. Its round continues.
    pub(crate) fn on_queued_timeout(&mut self, id: u64) {
        let Some(Operation { head, kind: OperationKind::Queued { ask, needs, is_written } }) = self.table.get(id)
        else {
            return;
        };
        let (kind, after_ms, applied) = (ask.kind(), head.arrived.elapsed().as_millis() as u32, *is_written);
        let needed = if kind == Kind::Read { needs.r } else { needs.w };
        let waiting_for = vec![self.parts.config.node.id];
        self.finish(id, Err(Failure::Timeout { kind, needed, got: 0, waiting_for, after_ms, applied }));
    }

    /// Refills the execution budget from a timer, which fires only after the event loop has polled its sockets.
    pub(crate) fn refill_budget(&mut self, ctx: &mut Context<Self>) {
        if self.budget.is_refilling || self.budget.spent < EXECUTION_SLICE / 4 {
            return;
        }
        self.budget.is_refilling = true;
        ctx.run_later(self.budget.spent / 4, |this, ctx| {
            (this.budget.spent, this.budget.is_refilling) = (Duration::ZERO, false);
            this.turn(ctx, |this| {
                while !this.budget.is_exhausted()
                    && let Some((round, base)) = this.budget.deferred.pop_front()
                {
                    this.execute(round, base);
                }
            });
        });
    }
}
