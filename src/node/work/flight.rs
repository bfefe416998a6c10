//! A step under way: what is asked for it, and what came back.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::core::id::{Epoch, Partition};
use crate::core::transfer::{Ask, Whom, WorkAnswer, WorkStep};
use crate::wire::exchange::{LeavesAnswer, SumsAnswer};
use crate::wire::message::{ReplicaError, ToCoordinator, ToReplica};

/// Versions asked for at once. A replica may give fewer.
const CLOCKS_MAX: u32 = 1024;

/// What one call came to.
#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    /// To this.
    Answer(WorkAnswer),
    /// What was to be held, or not, is so, and durably; unless something else was met where something was to be dropped.
    Done {
        /// Whether it was.
        met: bool,
    },
    /// Leaves are being made, and are this far.
    Building(u64),
    /// Nothing.
    Failed(ReplicaError),
}

/// What a step came to.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome {
    /// To this.
    Answered(WorkAnswer),
    /// Leaves are being made, and so many keys are in them. To be asked again.
    Building(u64),
    /// To nothing, for this reason. To be done again.
    Failed(ReplicaError),
}

/// A step under way.
#[derive(Debug)]
pub struct Flight<I> {
    /// Whose.
    pub task: I,
    /// Who is asked.
    pub whom: Whom,
    /// When it began,
    pub begun: Duration,
    /// and when it is given up.
    pub deadline: Duration,
    step: WorkStep,
    waiting: BTreeSet<u64>,
    came: Vec<Response>,
}

impl<I> Flight<I> {
    /// A step whose questions have these numbers.
    pub fn new(
        task: I,
        whom: Whom,
        begun: Duration,
        patience: Duration,
        step: WorkStep,
        questions: BTreeSet<u64>,
    ) -> Flight<I> {
        Flight { task, whom, begun, deadline: begun + patience, step, waiting: questions, came: vec![] }
    }

    /// The numbers of the questions that were not answered.
    pub fn waiting(&self) -> &BTreeSet<u64> {
        &self.waiting
    }

    /// What one question came to. Returns whether it was the last one.
    pub fn came(&mut self, id: u64, came: Response) -> bool {
        if self.waiting.remove(&id) {
            self.came.push(came);
        }
        self.waiting.is_empty()
    }

    /// What all questions together came to: a failure, if one failed.
    pub fn outcome(self) -> Outcome {
        let mut kept = 0;
        for came in self.came {
            match (&self.step, came) {
                (_, Response::Failed(error)) => return Outcome::Failed(error),
                (_, Response::Building(keys)) => return Outcome::Building(keys),
                (WorkStep::Ask(_, ask), Response::Answer(answer)) if answers(ask, &answer) => {
                    return Outcome::Answered(answer);
                }
                (WorkStep::Store(..), Response::Done { .. }) => {}
                (WorkStep::Drop(_), Response::Done { met }) => kept += u64::from(met),
                (_, Response::Answer(_) | Response::Done { .. }) => {
                    return Outcome::Failed(ReplicaError::Malformed("the response does not match the request".into()));
                }
            }
        }
        match self.step {
            WorkStep::Drop(_) => Outcome::Answered(WorkAnswer::Dropped { kept }),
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

/// What a work asks, as it is asked of a store.
pub fn question(id: u64, (partition, epoch): (Partition, Epoch), ask: Ask, page_bytes_max: u32) -> ToReplica {
    match ask {
        Ask::Leaves => ToReplica::Leaves { id, epoch, partition },
        Ask::Sums { depth, nodes } => ToReplica::Sums { id, epoch, partition, depth, nodes },
        Ask::Clocks { leaves, after } => ToReplica::Clocks { id, epoch, partition, leaves, after, limit: CLOCKS_MAX },
        Ask::Pull { after } => ToReplica::Pull { id, epoch, partition, after, bytes_max: page_bytes_max },
        Ask::Objects { keys } => ToReplica::Objects { id, epoch, partition, keys },
    }
}

/// What a store's answer says; `None` for what is never asked.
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
