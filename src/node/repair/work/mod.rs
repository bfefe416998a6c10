//! The step executor shared by partition transfers, drains and anti-entropy.
//!
//! A [`Work`](kv_core::transfer::Work) is a state machine that returns its next step and is given the result.
//! [`Works`] turns each step into requests to [stores](crate::peers::stores) and collects the responses. The actor that
//! owns it applies the rate limits, feeds in the responses and handles the [finished steps](Landed).
//!
//! A task has at most one step in flight. A step that stores objects succeeds only when they are durable, and a step
//! that times out fails.

mod flight;
mod lookup;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
pub use flight::{Outcome, Response};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::ring::Ring;
use kv_core::sort::ColdSort;
use kv_core::transfer::log_search::{LogPage, SearchStep};
use kv_core::transfer::{Candidate, Whom, WorkAnswer, WorkStep, turn};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PeerMessage, PeerReply, PeerRequest, PeerResponse, RepairRequest};
use kv_wire::restore::PAGE_OBJECTS_MAX;
pub use lookup::StoreLookup;
pub use task::{AsWork, Id, Task};

use self::flight::Flight;
use crate::actors::replica::messages::OwnQuestion;
use crate::peers::stores::{Origin, StoreEvent, Stores, copied_bytes, millis, millis_left, store_from};

/// An actor's tasks and their steps in flight.
pub struct Works<I, J> {
    pub stores: Stores,
    pub tasks: BTreeMap<I, Task<I, J>>,
    flights: BTreeMap<u64, Flight<I>>,
    /// Maps each outstanding request to its key in `flights`.
    questions: BTreeMap<u64, u64>,
    /// See [`Works::take_copied_bytes`].
    copied_bytes: u64,
    alarm: Option<SpawnHandle>,
}

/// The limits that apply to every step.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The step's timeout.
    pub patience: Duration,
    /// How long after it was read an object may still be stored. A tombstone that covers it could be purged later.
    pub version_age_max: Duration,
    /// Bytes of objects per request.
    pub page_bytes_max: u32,
}

/// A finished step.
#[derive(Debug)]
pub struct Landed<I> {
    pub task: I,
    pub whom: Whom,
    pub began: Duration,
    pub outcome: Outcome,
}

/// The result of starting a step.
#[derive(Debug)]
pub enum Stepped<I> {
    UnderWay,
    /// The task has no more steps.
    Complete,
    /// The step finished immediately, because it needed no requests.
    Landed(Landed<I>),
}

impl<I: Id, J: AsWork> Works<I, J> {
    pub fn new(stores: Stores) -> Works<I, J> {
        Works {
            stores,
            tasks: BTreeMap::new(),
            flights: BTreeMap::new(),
            questions: BTreeMap::new(),
            copied_bytes: 0,
            alarm: None,
        }
    }

    /// The bytes received since the last call that no finished step includes: those of log searches, and the pages that
    /// replicas have fetched for large collections.
    pub(crate) fn take_copied_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.copied_bytes)
    }

    /// The number of steps in flight.
    pub fn under_way(&self) -> usize {
        self.flights.len()
    }

    /// The next task to run, unless `at_once_max` steps are in flight.
    pub fn turn(&self, clock: Duration, at_once_max: usize) -> Option<I> {
        let candidates = self.tasks.values().filter_map(Task::candidate);
        let busy = self.tasks.values().filter_map(Task::busy);
        match self.stores.origin() {
            Origin::Transfer => turn(clock, first_of_each_peer(clock, candidates), busy, at_once_max),
            _ => turn(clock, candidates, busy, at_once_max),
        }
    }

    /// Replaces the timer with one for the next time at which a task becomes ready, a step times out, or the rate
    /// limit's `pause` ends. `on_alarm` must call [`Works::on_alarm`].
    pub fn set_alarm<A: Actor<Context = Context<A>>>(
        &mut self,
        clock: Duration,
        pause: Duration,
        ctx: &mut Context<A>,
        on_alarm: fn(&mut A, &mut Context<A>),
    ) {
        if let Some(alarm) = self.alarm.take() {
            ctx.cancel_future(alarm);
        }
        let ready = self.tasks.values().filter_map(Task::wakes_at).chain([clock + pause]).filter(|at| *at > clock);
        let next = ready.chain(self.flights.values().map(|flight| flight.deadline)).min();
        self.alarm = next.map(|next| ctx.run_later(next.saturating_sub(clock), on_alarm));
    }

    /// Removes the tasks that fail `keep`, and ignores their outstanding responses.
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

    /// Starts a task's next step.
    pub fn step(&mut self, id: I, clock: Duration, terms: Terms) -> Stepped<I> {
        let Some(task) = self.tasks.get_mut(&id) else { return Stepped::Complete };
        let Terms { mut patience, version_age_max, page_bytes_max } = terms;
        if let Some(step) = task.job.work().log_search().and_then(|search| search.step()) {
            task.begins_step(clock);
            return self.search(id, step, clock, patience);
        }
        let mut step = task.job.work().next();
        match &step {
            WorkStep::Ask(whom, _) => (task.read_at, task.read_from) = (clock, *whom),
            // These objects waited too long and must be read again.
            WorkStep::Store(..) if clock >= task.read_at + version_age_max => {
                task.job.work().failed();
                (step, task.read_at) = (task.job.work().next(), clock);
                if let WorkStep::Ask(whom, _) = step {
                    task.read_from = whom;
                }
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
        // A peer gets only objects that were read here.
        let source = self.stores.of(if whom == Whom::Own { task.read_from } else { Whom::Own });
        let wanted = if let WorkStep::Store(whom, _) = step { WorkStep::Store(whom, vec![]) } else { step.clone() };
        let questions = self.ask(id, step, source, patience, page_bytes_max);
        self.await_responses(Flight::new(id, whom, clock, patience, Some(wanted), questions))
    }

    fn await_responses(&mut self, flight: Flight<I>) -> Stepped<I> {
        let Some(first) = flight.waiting().first().copied() else { return Stepped::Landed(flight.finish()) };
        self.questions.extend(flight.waiting().iter().map(|question| (*question, first)));
        self.flights.insert(first, flight);
        Stepped::UnderWay
    }

    fn search(&mut self, task: I, step: SearchStep, clock: Duration, patience: Duration) -> Stepped<I> {
        let (whom, query) = match step {
            SearchStep::Query(whom, query) => (whom, query),
            SearchStep::Found(versions) => {
                let outcome = Outcome::Answered(WorkAnswer::Versions(versions));
                return Stepped::Landed(Landed { task, whom: Whom::Own, began: clock, outcome });
            }
        };
        let (id, partition) = (self.stores.number(), task.partition());
        let request = PeerRequest::Repair { partition, request: RepairRequest::SearchLog(query) };
        self.stores.ask(self.stores.of(whom), partition, PeerMessage { id, request });
        self.stores.send();
        self.await_responses(Flight::new(task, whom, clock, patience, None, [id].into()))
    }

    /// Starts a step that fails with [`ReplicaError::Unreadable`] if scans of `source` skip a part of the partition.
    pub(crate) fn check_readable(
        &mut self,
        task: I,
        source: StoreId,
        clock: Duration,
        patience: Duration,
    ) -> Stepped<I> {
        if let Some(task) = self.tasks.get_mut(&task) {
            task.begins_step(clock);
        }
        let id = self.stores.number();
        let request = PeerRequest::Repair { partition: task.partition(), request: RepairRequest::CheckReadable };
        self.stores.ask(source, task.partition(), PeerMessage { id, request });
        self.stores.send();
        self.await_responses(Flight::new(task, Whom::Peer(source), clock, patience, Some(WorkStep::Done), [id].into()))
    }

    /// Ends the query with this ID, if there is one. The task's next step follows without a [`Landed`].
    fn on_log_page(&mut self, whom: Whom, id: u64, page: LogPage) {
        let is_query = |_: &u64, flight: &mut Flight<I>| flight.whom == whom && flight.step.is_none();
        let Some((_, flight)) = self.flights.extract_if(id..=id, is_query).next() else { return };
        self.questions.remove(&id);
        self.copied_bytes += if whom == Whom::Own { 0 } else { page.weight() as u64 };
        let Some(task) = self.tasks.get_mut(&flight.task) else { return };
        task.ends_step(flight.begun);
        if let Some(search) = task.job.work().log_search() {
            search.on_page(page);
        }
    }

    /// Sends a step's requests and returns their IDs. The objects to store were read from `source`.
    fn ask(
        &mut self,
        id: I,
        step: WorkStep,
        source: StoreId,
        patience: Duration,
        page_bytes_max: u32,
    ) -> BTreeSet<u64> {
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
            WorkStep::Store(Whom::Own, objects) if stores.origin() == Origin::Transfer => {
                let mut rest = objects.into_iter();
                while rest.len() > 0 {
                    let objects = rest.by_ref().take(PAGE_OBJECTS_MAX).collect();
                    let request = RepairRequest::Ingest { epoch, deadline_ms, objects };
                    let question =
                        PeerMessage { id: number(stores), request: PeerRequest::Repair { partition, request } };
                    stores.ask(stores.of(Whom::Own), partition, question);
                }
            }
            WorkStep::Store(whom, objects) => return self.store_each(id, (source, whom), objects, deadline_ms),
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

    /// Sends one request for each object, and returns their IDs.
    fn store_each(
        &mut self,
        task: I,
        (source, target): (StoreId, Whom),
        objects: Vec<(Key, Bytes)>,
        deadline_ms: u32,
    ) -> BTreeSet<u64> {
        let (stores, mut questions) = (&mut self.stores, BTreeSet::new());
        for (key, object) in objects {
            let id = stores.number();
            let question = ToReplica::Store { id, epoch: task.since(), deadline_ms, key, object, hint: None };
            stores.ask(stores.of(target), task.partition(), store_from(source, question));
            questions.insert(id);
        }
        stores.send();
        questions
    }

    /// Extends the step of the ingest request `id` by the objects that it has not stored.
    fn store_rest(&mut self, id: u64, rest: Vec<(Key, Bytes)>) -> Option<()> {
        let number = *self.questions.get(&id)?;
        let &Flight { task, expires, .. } = self.flights.get(&number)?;
        let source = self.stores.of(self.tasks.get(&task)?.read_from);
        for id in self.store_each(task, (source, Whom::Own), rest, millis_left(expires)) {
            self.questions.insert(id, number);
            self.flights.get_mut(&number)?.wait_for(id);
        }
        Some(())
    }

    /// Handles responses and link failures. Returns the steps that finished.
    pub fn heard(&mut self, event: StoreEvent) -> Vec<Landed<I>> {
        match event {
            StoreEvent::Answers { from, answers } => {
                self.copied_bytes += copied_bytes(&answers);
                let whom = self.stores.name(from);
                answers.into_iter().filter_map(|answer| self.on_answer(whom, answer)).collect()
            }
            StoreEvent::Refused { from, refused } => {
                let answers = refused.into_iter().map(|(id, error)| ToCoordinator::Failed { id, error });
                answers.filter_map(|answer| self.on_answer(Whom::Peer(from), answer)).collect()
            }
            StoreEvent::Own(_) | StoreEvent::Silent { .. } => vec![],
            StoreEvent::Lost { from } => self.lost(from),
        }
    }

    fn on_answer(&mut self, whom: Whom, answer: ToCoordinator) -> Option<Landed<I>> {
        let id = answer.id();
        let response = match answer {
            PeerReply { response: PeerResponse::Log(page), .. } => {
                self.on_log_page(whom, id, *page);
                return None;
            }
            PeerReply { response: PeerResponse::Ingested { rest }, .. } if whom == Whom::Own => {
                self.store_rest(id, rest)?;
                Response::Done { met: false }
            }
            PeerReply { response: PeerResponse::Readable, .. } => Response::Done { met: false },
            answer => flight::came(answer)?,
        };
        self.came(whom, id, response)
    }

    fn lost(&mut self, store: StoreId) -> Vec<Landed<I>> {
        self.fail(|flight| flight.whom == Whom::Peer(store), ReplicaError::Unreachable)
    }

    /// Fails the steps that have timed out.
    pub fn on_alarm(&mut self, clock: Duration) -> Vec<Landed<I>> {
        self.alarm = None;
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

    /// Records a response. Returns its step if that is now finished.
    fn came(&mut self, whom: Whom, id: u64, came: Response) -> Option<Landed<I>> {
        let number = *self.questions.get(&id)?;
        let flight = self.flights.get_mut(&number).filter(|flight| flight.whom == whom)?;
        self.questions.remove(&id);
        if !flight.came(id, came) {
            return None;
        }
        self.flights.remove(&number).map(Flight::finish)
    }
}

/// Keeps each peer's first ready task, so that partitions arrive one after another. Otherwise all that have ever waited
/// would take turns: none would finish early, and each flushed table would overlap all others.
fn first_of_each_peer<I: Ord + Copy>(clock: Duration, all: impl Iterator<Item = Candidate<I>>) -> Vec<Candidate<I>> {
    let mut ready = Vec::from_iter(all.filter(|candidate| candidate.not_before <= clock));
    ready.cold_sort_by_key(|candidate| (!candidate.is_begun, candidate.id));
    let mut peers = BTreeSet::new();
    ready.retain(|candidate| candidate.burdens == Whom::Own || peers.insert(candidate.burdens));
    ready
}

/// A store's name in the reason for which a task waits.
pub fn node_name(whom: Whom, ring: &Ring) -> String {
    match whom {
        Whom::Own => "this node".into(),
        Whom::Peer(store) => format!("node {}", ring.node_of(store)),
    }
}

/// The approximate number of bytes received from a peer, for rate limiting.
pub fn weight(whom: Whom, answer: &WorkAnswer) -> u64 {
    /// The size of a version, excluding its key.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_sends_its_partitions_in_order_unless_one_waits() {
        let (a, b, ms) = (Whom::Peer(StoreId(1)), Whom::Peer(StoreId(2)), Duration::from_millis);
        let tasks = [(0, a, 9), (1, a, 0), (2, b, 0), (3, a, 0), (4, b, 0), (5, Whom::Own, 0), (6, Whom::Own, 0)];
        let candidates = tasks.into_iter().map(|(id, burdens, not_before)| Candidate {
            id,
            burdens,
            is_begun: true,
            not_before: ms(not_before),
            idle_since: ms(6 - id),
        });
        assert_eq!(Vec::from_iter(first_of_each_peer(ms(8), candidates).iter().map(|it| it.id)), [1, 2, 5, 6]);
    }
}
