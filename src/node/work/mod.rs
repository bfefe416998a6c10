//! Executing works step by step.
//!
//! A [`Work`](crate::core::transfer::Work) says what it wants next and is told what came of it; here the [stores](super::stores) are asked
//! for it. What is stored counts when it is durable. Whoever owns a [`Works`] is an actor: it decides whose turn it is and how fast, takes the replies in, and judges
//! what has [landed](Landed). A task has at most one step under way, and a step that is not answered in time has failed.

mod flight;
mod lookup;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::flight::Flight;
use super::replica::messages::OwnQuestion;
use super::stores::{StoreEvent, Stores, millis};
use crate::core::id::StoreId;
use crate::core::transfer::{Whom, WorkAnswer, WorkStep, turn};
use crate::wire::message::{ReplicaError, ToCoordinator, ToReplica};

pub use flight::{Outcome, Response};
pub use lookup::StoreLookup;
pub use task::{AsWork, Id, Task};
#[doc(hidden)]
pub use {flight::Response as Came, lookup::StoreLookup as LookedUp};

/// The works of an actor, and what is under way for them.
pub struct Works<I, J> {
    /// Whom it asks.
    pub stores: Stores,
    /// All of them.
    pub tasks: BTreeMap<I, Task<I, J>>,
    flights: BTreeMap<u64, Flight<I>>,
    /// The flight of each question that was not answered.
    questions: BTreeMap<u64, u64>,
}

/// What all steps have in common.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// When a step is given up.
    pub patience: Duration,
    /// How old what is stored may be, counted from when it was read: what it was read from may have been reaped since.
    pub version_age_max: Duration,
    /// Bytes of objects asked for at once.
    pub page_bytes_max: u32,
}

/// A step that is over.
#[derive(Debug)]
pub struct Landed<I> {
    /// Whose.
    pub task: I,
    /// Who was asked.
    pub whom: Whom,
    /// When it began.
    pub began: Duration,
    /// What came of it.
    pub outcome: Outcome,
}

/// What became of a wish to do a step.
#[derive(Debug)]
pub enum Stepped<I> {
    /// It is under way.
    UnderWay,
    /// The work is complete.
    Complete,
    /// There was nothing to send.
    Landed(Landed<I>),
}

impl<I: Id, J: AsWork> Works<I, J> {
    /// None yet.
    pub fn new(stores: Stores) -> Works<I, J> {
        Works { stores, tasks: BTreeMap::new(), flights: BTreeMap::new(), questions: BTreeMap::new() }
    }

    /// Steps under way.
    pub fn under_way(&self) -> usize {
        self.flights.len()
    }

    /// Whose turn it is, if not `at_once_max` steps are under way.
    pub fn turn(&self, clock: Duration, at_once_max: usize) -> Option<I> {
        let candidates = self.tasks.values().filter_map(Task::candidate);
        let busy = self.tasks.values().filter_map(Task::busy);
        turn(clock, candidates, busy, at_once_max)
    }

    /// When to look again at the latest: something may go on then, or is to be given up.
    pub fn wakes_at(&self, clock: Duration) -> Option<Duration> {
        let wakes = self.tasks.values().filter_map(Task::wakes_at).filter(|at| *at > clock);
        wakes.chain(self.flights.values().map(|flight| flight.deadline)).min()
    }

    /// Keeps these tasks. What is under way for the others will not land.
    pub fn retain(&mut self, keep: impl Fn(&I, &Task<I, J>) -> bool) {
        self.tasks.retain(|id, task| keep(id, task));
        let (tasks, questions) = (&self.tasks, &mut self.questions);
        self.flights.retain(|_, flight| {
            let goes_on = tasks.contains_key(&flight.task);
            if !goes_on {
                questions.retain(|id, _| !flight.waiting().contains(id));
            }
            goes_on
        });
    }

    /// Does what a task wants next.
    pub fn step(&mut self, id: I, clock: Duration, terms: Terms) -> Stepped<I> {
        let Some(task) = self.tasks.get_mut(&id) else { return Stepped::Complete };
        let Terms { mut patience, version_age_max, page_bytes_max } = terms;
        let mut step = task.job.work().next();
        match &step {
            WorkStep::Ask(..) => task.read_at = clock,
            // What has waited for its turn too long is read again.
            WorkStep::Store(..) if clock >= task.read_at + version_age_max => {
                task.job.work().failed();
                (step, task.read_at) = (task.job.work().next(), clock);
            }
            WorkStep::Store(..) => patience = patience.min(task.read_at + version_age_max - clock),
            WorkStep::Drop(_) | WorkStep::Done => {}
        }
        let whom = match step {
            WorkStep::Done => return Stepped::Complete,
            WorkStep::Ask(whom, _) | WorkStep::Store(whom, _) => whom,
            WorkStep::Drop(_) => Whom::Own,
        };
        task.begins_step(clock);
        let (wanted, questions) = (step.clone(), self.ask(id, step, patience, page_bytes_max));
        let first = questions.first().copied();
        let flight = Flight::new(id, whom, clock, patience, wanted, questions);
        let Some(first) = first else {
            return Stepped::Landed(Landed { task: id, whom, began: clock, outcome: flight.outcome() });
        };
        self.questions.extend(flight.waiting().iter().map(|question| (*question, first)));
        self.flights.insert(first, flight);
        Stepped::UnderWay
    }

    /// Asks what a step wants to know, or to be done. The numbers of the questions.
    fn ask(&mut self, id: I, step: WorkStep, patience: Duration, page_bytes_max: u32) -> BTreeSet<u64> {
        let (partition, epoch, deadline_ms) = (id.partition(), id.since(), millis(patience));
        let (stores, mut questions) = (&mut self.stores, BTreeSet::new());
        let mut number = |stores: &mut Stores| {
            let id = stores.number();
            questions.insert(id);
            id
        };
        match step {
            WorkStep::Ask(whom, ask) => {
                let question = flight::question(number(stores), (partition, epoch), ask, page_bytes_max);
                stores.ask(stores.of(whom), partition, question);
            }
            WorkStep::Store(whom, objects) => {
                for (key, object) in objects {
                    let (id, hint) = (number(stores), None);
                    let question = ToReplica::Store { id, epoch, deadline_ms, key, object, hint };
                    stores.ask(stores.of(whom), partition, question);
                }
            }
            WorkStep::Drop(drops) => {
                for (key, clock) in drops {
                    let question = OwnQuestion::Drop { id: number(stores), key, clock };
                    stores.ask_own(partition, question);
                }
            }
            WorkStep::Done => {}
        }
        stores.send();
        questions
    }

    /// Takes in what came from a store, or did not. Returns the steps that are over.
    pub fn heard(&mut self, event: StoreEvent) -> Vec<Landed<I>> {
        match event {
            StoreEvent::Answers { from, answers } => {
                let whom = self.stores.name(from);
                let came = |answer: ToCoordinator| Some((answer.id(), flight::came(answer)?));
                answers.into_iter().filter_map(came).filter_map(|(id, came)| self.came(whom, id, came)).collect()
            }
            StoreEvent::Refused { from, refused } => {
                let came = refused.into_iter().map(|(id, error)| (id, Response::Failed(error)));
                came.filter_map(|(id, came)| self.came(Whom::Peer(from), id, came)).collect()
            }
            StoreEvent::Own(_) | StoreEvent::Silent { .. } => vec![],
            StoreEvent::Lost { from } => self.lost(from),
        }
    }

    /// Nothing that was asked of this store will be answered.
    fn lost(&mut self, store: StoreId) -> Vec<Landed<I>> {
        self.fail(|flight| flight.whom == Whom::Peer(store), ReplicaError::Unreachable)
    }

    /// Gives up what has not been answered in time.
    pub fn give_up(&mut self, clock: Duration) -> Vec<Landed<I>> {
        self.fail(|flight| flight.deadline <= clock, ReplicaError::Late)
    }

    fn fail(&mut self, which: impl Fn(&Flight<I>) -> bool, error: ReplicaError) -> Vec<Landed<I>> {
        let failed: Vec<u64> = self.flights.iter().filter(|(_, flight)| which(flight)).map(|(n, _)| *n).collect();
        let mut landed = vec![];
        for number in failed {
            let Some(flight) = self.flights.get(&number) else { continue };
            let (whom, questions) = (flight.whom, flight.waiting().clone());
            landed.extend(questions.into_iter().filter_map(|id| self.came(whom, id, Response::Failed(error.clone()))));
        }
        landed
    }

    /// One question was answered, or failed. Returns its step, if that is over.
    fn came(&mut self, whom: Whom, id: u64, came: Response) -> Option<Landed<I>> {
        let number = *self.questions.get(&id)?;
        let flight = self.flights.get_mut(&number).filter(|flight| flight.whom == whom)?;
        self.questions.remove(&id);
        if !flight.came(id, came) {
            return None;
        }
        let flight = self.flights.remove(&number)?;
        Some(Landed { task: flight.task, whom, began: flight.begun, outcome: flight.outcome() })
    }
}

/// Bytes that came from another store.
pub fn weight(whom: Whom, answer: &WorkAnswer) -> u64 {
    /// Of a version, beside its key.
    const CLOCK_BYTES: usize = 20;
    let bytes: usize = match (whom, answer) {
        (Whom::Own, _) | (_, WorkAnswer::Stored | WorkAnswer::Dropped { .. }) => 0,
        (_, WorkAnswer::Holding(holding)) => holding.leaves.bytes(),
        (_, WorkAnswer::Sums(sums)) => size_of_val(&sums.0[..]),
        (_, WorkAnswer::Versions(page)) => page.clocks.iter().map(|(key, _)| key.len() + CLOCK_BYTES).sum(),
        (_, WorkAnswer::Objects(page)) => page.objects.iter().map(|(key, object)| key.name.len() + object.len()).sum(),
    };
    bytes as u64
}
