//! Executes a round's requests, within a time budget so that scripts and large values cannot block the event loop.

use std::collections::VecDeque;
use std::time::Duration;

use super::base::Base;
use super::round::Round;
use crate::core::bucket::OnSiblings;
use crate::core::limits::Limits;
use crate::core::request::{Answer, Change, Condition, Edit, Failure, Interpret, KeyState, Lifetime, Operation};
use crate::node::coordinator::request::{Job, Outcome};
use crate::node::env::now;

/// How long rounds may execute requests before the event loop polls its sockets again.
const EXECUTION_SLICE: Duration = Duration::from_millis(10);

pub struct Executor {
    interpret: Interpret,
    spent: Duration,
    is_refill_scheduled: bool,
    /// Rounds that are ready to execute and wait for the next refill.
    deferred: VecDeque<(Box<Round>, Base)>,
}

impl Executor {
    pub(super) fn new(interpret: Interpret) -> Executor {
        Executor { interpret, spent: Duration::ZERO, is_refill_scheduled: false, deferred: VecDeque::new() }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.spent >= EXECUTION_SLICE
    }

    pub(super) fn defer(&mut self, round: Box<Round>, base: Base) {
        self.deferred.push_back((round, base));
    }

    pub(super) fn next_deferred(&mut self) -> Option<(Box<Round>, Base)> {
        if self.is_exhausted() { None } else { self.deferred.pop_front() }
    }

    /// If a refill is needed, returns the pause after which the caller must call [`Self::refill`].
    pub fn schedule_refill(&mut self) -> Option<Duration> {
        if self.is_refill_scheduled || self.spent < EXECUTION_SLICE / 4 {
            return None;
        }
        self.is_refill_scheduled = true;
        Some(self.spent / 4)
    }

    pub fn refill(&mut self) {
        (self.spent, self.is_refill_scheduled) = (Duration::ZERO, false);
    }

    /// Applies one request to `state`, which started as `base`. `None` if the budget is exhausted.
    pub(super) fn execute(
        &mut self,
        job: &Job,
        base: &Base,
        state: &mut KeyState,
        limits: &Limits,
        now_ms: u64,
    ) -> Option<Outcome> {
        if self.is_exhausted() {
            return None;
        }
        let started = now();
        let mut apply = |change| {
            let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Newest };
            state.apply(&edit, limits, now_ms).map(Answer::Edited)
        };
        let result = match &job.request.operation {
            Operation::Put { value, metadata, .. } => {
                let lifetime = job.expires_ms.map_or(Lifetime::Unlimited, |at| Lifetime::Ms(at.saturating_sub(now_ms)));
                apply(Change::Put { value: value.clone(), metadata: metadata.clone(), lifetime })
            }
            Operation::Delete { .. } => apply(Change::Delete),
            Operation::Edit { edit, .. } => state.execute(edit, self.interpret, limits, now_ms).map(Answer::Edited),
            // The requests of a batch are concurrent, so its reads may be ordered before its writes.
            Operation::Get { .. } => {
                Ok(Answer::Read { values: base.values.clone(), context: base.context.clone(), replicas: vec![] })
            }
            Operation::Merge { .. } => Err(Failure::Invalid("a merge cannot be queued".into())),
        };
        self.spent += started.elapsed();
        Some(result)
    }
}
