//! A step in flight: builds its replica requests and combines their responses.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_core::id::{Epoch, Partition};
use kv_core::transfer::{Ask, Whom, WorkAnswer, WorkStep};
use kv_wire::exchange::{LeavesAnswer, SumsAnswer};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};

use super::Landed;
use crate::runtime::env::{Moment, now};

/// Versions per request. A replica may return fewer.
const CLOCKS_MAX: u32 = 1024;

/// The response to one request.
#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    Answer(WorkAnswer),
    /// A store or drop is durable, or a check has passed.
    Done {
        /// For a drop: the key was kept, because the replica had something other than the expected version.
        met: bool,
    },
    /// The Merkle tree is still being built and has this many keys.
    Building(u64),
    Failed(ReplicaError),
}

/// The combined result of a step.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome {
    Answered(WorkAnswer),
    /// The Merkle tree is still being built and has this many keys. Repeat the step later.
    Building(u64),
    /// Retry the step after a delay.
    Failed(ReplicaError),
}

#[derive(Debug)]
pub struct Flight<I> {
    pub task: I,
    pub whom: Whom,
    pub begun: Duration,
    pub deadline: Duration,
    /// The same deadline, for the requests that follow an ingest.
    pub expires: Moment,
    /// Without the objects to store. `None` for a query of a log search, and `Done` for a transfer's final check.
    pub step: Option<WorkStep>,
    waiting: BTreeSet<u64>,
    came: Vec<Response>,
}

impl<I> Flight<I> {
    /// `questions` are the IDs of the step's requests.
    pub fn new(
        task: I,
        whom: Whom,
        begun: Duration,
        patience: Duration,
        step: Option<WorkStep>,
        questions: BTreeSet<u64>,
    ) -> Flight<I> {
        Flight {
            task,
            whom,
            begun,
            deadline: begun + patience,
            expires: now() + patience,
            step,
            waiting: questions,
            came: vec![],
        }
    }

    /// The IDs of the outstanding requests.
    pub fn waiting(&self) -> &BTreeSet<u64> {
        &self.waiting
    }

    pub fn wait_for(&mut self, id: u64) {
        self.waiting.insert(id);
    }

    /// Records a response. Returns whether the step is complete.
    pub fn came(&mut self, id: u64, came: Response) -> bool {
        if self.waiting.remove(&id) {
            self.came.push(came);
        }
        self.waiting.is_empty()
    }

    pub fn finish(self) -> Landed<I>
    where
        I: Copy,
    {
        Landed { task: self.task, whom: self.whom, began: self.begun, outcome: self.outcome() }
    }

    /// Combines the responses. The step fails if any request failed.
    fn outcome(self) -> Outcome {
        let mut kept = 0;
        for came in self.came {
            match (&self.step, came) {
                (_, Response::Failed(error)) => return Outcome::Failed(error),
                (_, Response::Building(keys)) => return Outcome::Building(keys),
                (Some(WorkStep::Ask(_, ask)), Response::Answer(answer)) if answers(ask, &answer) => {
                    return Outcome::Answered(answer);
                }
                (Some(WorkStep::Store(..) | WorkStep::Done), Response::Done { .. }) => {}
                (Some(WorkStep::Drop(_)), Response::Done { met }) => kept += u64::from(met),
                (_, Response::Answer(_) | Response::Done { .. }) => {
                    return Outcome::Failed(ReplicaError::Malformed("the response does not match the request".into()));
                }
            }
        }
        match self.step {
            Some(WorkStep::Drop(_)) => Outcome::Answered(WorkAnswer::Dropped { kept }),
            _ => Outcome::Answered(WorkAnswer::Stored),
        }
    }
}

fn answers(ask: &Ask, answer: &WorkAnswer) -> bool {
    matches!(
        (ask, answer),
        (Ask::Leaves, WorkAnswer::Holding(_))
            | (Ask::Sums { .. }, WorkAnswer::Sums(_))
            | (Ask::Clocks { .. }, WorkAnswer::Versions(_))
            | (Ask::Pull { .. } | Ask::Objects { .. }, WorkAnswer::Objects(_))
    )
}

/// Builds the replica request for `ask`.
pub fn question(id: u64, (partition, epoch): (Partition, Epoch), ask: Ask, page_bytes_max: u32) -> ToReplica {
    match ask {
        Ask::Leaves => ToReplica::Leaves { id, epoch, partition },
        Ask::Sums { depth, nodes } => ToReplica::Sums { id, epoch, partition, depth, nodes },
        Ask::Clocks { leaves, after } => ToReplica::Clocks { id, epoch, partition, leaves, after, limit: CLOCKS_MAX },
        Ask::Pull { after } => ToReplica::Pull { id, epoch, partition, after, bytes_max: page_bytes_max },
        Ask::Objects { keys } => ToReplica::Objects { id, epoch, partition, keys },
    }
}

/// Decodes a replica's message. `None` if it cannot answer a step's request.
pub fn came(answer: ToCoordinator) -> Option<Response> {
    let answer = match answer {
        ToCoordinator::Leaves { result, .. } => result.map(|answer| match answer {
            LeavesAnswer::Whole(holding) => Response::Answer(WorkAnswer::Holding(holding)),
            LeavesAnswer::Building { done_keys } => Response::Building(done_keys),
        }),
        ToCoordinator::Sums { result, .. } => result.map(|answer| match answer {
            SumsAnswer::Whole(sums) => Response::Answer(WorkAnswer::Sums(sums)),
            SumsAnswer::Building { done_keys } => Response::Building(done_keys),
        }),
        ToCoordinator::Clocks { result, .. } => result.map(|page| Response::Answer(WorkAnswer::Versions(page))),
        ToCoordinator::Page { result, .. } => result.map(|page| Response::Answer(WorkAnswer::Objects(page))),
        ToCoordinator::Stored { met, result, .. } => result.map(|()| Response::Done { met }),
        ToCoordinator::Failed { error, .. } => Err(error),
        _ => return None,
    };
    Some(answer.unwrap_or_else(Response::Failed))
}
