//! Executes a round's requests: on the event loop while they are short, and otherwise on a
//! [worker](crate::runtime::workers).

use std::time::Duration;

use actix::{Message, Recipient};
use kv_core::bucket::OnSiblings;
use kv_core::collection::Kind;
use kv_core::collection::merge::{Counter, Writer};
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::request::{Answer, Change, Condition, Edit, Failure, Interpret, KeyState, Lifetime, Operation};

use super::base::{Base, Confirmation};
use crate::actors::coordinator::CoordinatorParts;
use crate::actors::coordinator::request::{Job, Outcome};
use crate::runtime::env::now;
use crate::runtime::tasks;
use crate::runtime::workers::{Workers, time_limit};

/// After this long, a worker leaves the rest of a batch to the next round.
const WORKER_SLICE: Duration = Duration::from_millis(100);

pub(super) struct Executor {
    interpret: Interpret,
    limits: Limits,
    /// For each program.
    time_max: Duration,
    workers: Workers,
    coordinator: Recipient<Executed>,
}

/// A batch in execution.
pub(super) struct Execution {
    pub base: Base,
    pub state: KeyState,
    pub now_ms: u64,
}

/// The results of a prefix of a round's batch.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Executed {
    pub(super) key: Key,
    pub(super) base: Base,
    pub(super) results: Vec<Outcome>,
    /// `None` if the round need not write.
    pub(super) write: Option<NewValue>,
    pub(super) now_ms: u64,
}

/// The encoded state after a batch.
pub(super) struct NewValue {
    pub operation: Operation,
    pub counter: Option<Counter>,
    pub writer: Option<Writer>,
    pub expires_ms: Option<u64>,
    pub is_mergeable: bool,
    /// The type whose waiters must be woken.
    pub wakes: Option<Kind>,
}

impl Executor {
    pub fn new(parts: &CoordinatorParts, coordinator: Recipient<Executed>) -> Executor {
        let limits = parts.config.node.limits.object.clone();
        let time_max = parts.config.node.timing.command_time_max();
        Executor { interpret: parts.interpret, limits, time_max, workers: parts.env.workers().clone(), coordinator }
    }

    /// Executes the short requests at the start of `jobs`. If the first one is long, returns `None` and later sends the
    /// result to the Coordinator.
    pub fn execute<'a>(
        &self,
        key: Key,
        mut execution: Execution,
        jobs: impl Iterator<Item = &'a Job> + Clone,
    ) -> Option<Executed> {
        let inline = |job: &Job| {
            let mut apply = || execution.apply(&job.request.operation, job.expires_ms, self.interpret, &self.limits);
            // A program that exceeds its allowance fails, and so changes nothing.
            if job.request.operation.is_program() { self.workers.try_inline(apply) } else { Some(apply()) }
        };
        let results = Vec::from_iter(jobs.clone().map_while(inline));
        if !results.is_empty() || jobs.clone().next().is_none() {
            return Some(execution.finish(key, results));
        }
        let requests = Vec::from_iter(jobs.map(|job| (job.request.operation.clone(), job.expires_ms)));
        let (interpret, limits, coordinator) = (self.interpret, self.limits.clone(), self.coordinator.clone());
        let time_max = self.time_max;
        let executed = self.workers.run(move || {
            let (started, mut results) = (now(), vec![]);
            for (operation, expires_ms) in requests {
                let _limit = operation.is_program().then(|| time_limit(time_max));
                results.push(execution.apply(&operation, expires_ms, interpret, &limits));
                if started.elapsed() >= WORKER_SLICE {
                    break;
                }
            }
            execution.finish(key, results)
        });
        tasks::spawn(async move { coordinator.do_send(executed.await) });
        None
    }
}

impl Execution {
    fn apply(&mut self, request: &Operation, expires_ms: Option<u64>, run: Interpret, limits: &Limits) -> Outcome {
        let Execution { base, state, now_ms } = self;
        let mut apply = |change| {
            let edit = Edit { condition: Condition::Always, change, fetch: false, on_siblings: OnSiblings::Newest };
            state.apply(&edit, limits, *now_ms).map(Answer::Edited)
        };
        match request {
            Operation::Put { value, metadata, .. } => {
                let lifetime = expires_ms.map_or(Lifetime::Unlimited, |at| Lifetime::Ms(at.saturating_sub(*now_ms)));
                apply(Change::Put { value: value.clone(), metadata: metadata.clone(), lifetime })
            }
            Operation::Delete { .. } => apply(Change::Delete),
            Operation::Edit { edit, .. } => state.execute(edit, run, limits, *now_ms).map(Answer::Edited),
            // The requests of a batch are concurrent, so its reads may be ordered before its writes.
            Operation::Get { .. } => {
                Ok(Answer::Read { values: base.values.clone(), context: base.context.clone(), replicas: vec![] })
            }
            Operation::Merge { .. } => Err(Failure::Invalid("a merge cannot be queued".into())),
        }
    }

    fn finish(self, key: Key, results: Vec<Outcome>) -> Executed {
        let Execution { base, state, now_ms } = self;
        let write = (state.is_changed() || matches!(base.confirmation, Confirmation::Rewrite)).then(|| {
            let (writer, expires_ms) =
                (state.environment().and_then(|environment| environment.writer), state.expires_ms());
            let is_mergeable = state.is_mergeable();
            let wakes = state.kind_to_wake();
            let (operation, counter) = state.into_write(now_ms);
            NewValue { operation, counter, writer, expires_ms, is_mergeable, wakes }
        });
        Executed { key, base, results, write, now_ms }
    }
}
