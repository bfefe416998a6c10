//! The Coordinator: operations in flight.
//!
//! One per arbiter; a connection's calls all go to the one of its arbiter. Each operation is an entry in a `table` with a small
//! machine of [`crate::core::quorum`] in it. A message (calls, replies, a broken link, a due alarm) is handled without waiting:
//! the machines say what to do, and what follows from all messages that are in the mailbox leaves as one batch for each
//! [store](super::stores). No future waits for a reply, so ten thousand operations cost a table and one timer.
//!
//! `reading` and `writing` start operations and translate a machine's actions; `ordering` runs Redis commands and edits
//! in one order per key; `overtaking` writes again what a newer write was before; `merging` begins writes that have their dots; `forwarding` passes on what this node may not
//! coordinate; `moving` carries operations over from one ring to the next; `reconnecting` sends writes again whose links broke;
//! `strict` refuses what needs a lease when there is none; `shedding` refuses what is too much; `failing` names failures; `telling` counts
//! and measures what has ended, and logs what was slow; `handlers` says which message leads where; this file routes events to them.

mod failing;
mod forwarding;
mod handlers;
mod latency;
mod merging;
pub mod messages;
mod moving;
mod ordering;
mod overtaking;
mod reading;
mod reconnecting;
mod request;
mod shedding;
mod strict;
mod table;
mod telling;
mod writing;

use std::collections::VecDeque;
use std::sync::Arc;

use actix::prelude::*;

use self::failing::unavailable;
use self::latency::Latencies;
use self::messages::{Call, Flush};
use self::ordering::{ExecutionBudget, Path, Peers, Queues, VersionCache};
use self::request::{Ask, Asker, Continuation, PendingRequest};
use self::shedding::Turnstile;
use self::table::{Alarm, Head, OperationKind, Table};
use self::telling::SlowLog;
use super::admission::{Admission, Room};
use super::connection_pool::ConnectionPool;
use super::disk::Gate;
use super::env::{Env, Moment, now};
use super::lease::Lease;
use super::replica::Replica;
use super::replica::messages::OwnAnswer;
use super::stats::{Counter, Stats};
use super::stores::{Origin, Stores};
use super::view::{SharedHealth, SharedRing};
use crate::config::Config;
use crate::core::id::StoreId;
use crate::core::quorum::tally::Verdict;
use crate::core::request::{Answer, Failure, Interpret, Kind};
use crate::wire::message::{ReplicaError, ToCoordinator};

/// What a Coordinator is made of.
#[derive(Clone)]
pub struct CoordinatorParts {
    /// This store.
    pub store: StoreId,
    /// Limits and timing.
    pub config: Arc<Config>,
    /// The ring.
    pub ring: SharedRing,
    /// Whom this arbiter's links reach.
    pub health: SharedHealth,
    /// Whether this store takes writes.
    pub gate: Arc<Gate>,
    /// Whether this node serves strict requests.
    pub lease: Lease,
    /// Permits for calls.
    pub admission: Arc<Admission>,
    /// Runs the programs among edits.
    pub interpret: Interpret,
    /// What it counts.
    pub stats: Arc<Stats>,
    /// Its surroundings.
    pub env: Env,
}

/// Answered operations that still wait for slow replicas, for each call that may be in flight.
const LINGERING_FACTOR: usize = 3;

/// The actor.
pub struct Coordinator {
    parts: CoordinatorParts,
    /// What the messages handled since the last flush lead to waits there.
    stores: Stores,
    table: Table,
    /// Results of internal operations, handled at the end of the turn.
    continuations: VecDeque<(Continuation, Result<Answer, Failure>)>,
    queues: Queues,
    cache: VersionCache,
    budget: ExecutionBudget,
    peers: Peers,
    latencies: Latencies,
    repairs: reading::RepairBudget,
    turnstile: Turnstile,
    slow_log: SlowLog,
    timer: Option<(Moment, SpawnHandle)>,
    is_stopping: bool,
    /// Told when the last operation is answered.
    drained: Option<tokio::sync::oneshot::Sender<()>>,
}

impl Coordinator {
    /// A coordinator for one arbiter.
    pub fn new(
        parts: CoordinatorParts,
        replicas: Arc<Vec<Addr<Replica>>>,
        pool: Addr<ConnectionPool>,
        own: Addr<Coordinator>,
    ) -> Coordinator {
        let repairs = reading::RepairBudget::new(parts.config.node.timing.read_repair_bytes_per_s_max);
        let turnstile = Turnstile::new(&parts.config.node.limits);
        let mut stores = Stores::new(Origin::Coordinator, parts.store, replicas);
        stores.connect(pool.recipient(), own.recipient());
        Coordinator {
            parts,
            stores,
            table: Table::default(),
            continuations: VecDeque::new(),
            queues: Queues::default(),
            cache: VersionCache::default(),
            budget: ExecutionBudget::default(),
            peers: Peers::new(),
            latencies: Latencies::default(),
            repairs,
            turnstile,
            slow_log: SlowLog::default(),
            timer: None,
            is_stopping: false,
            drained: None,
        }
    }

    /// Handles one message: first what is overdue, then `work`. What follows is sent once the mailbox is empty, so that messages
    /// that came together lead to one batch.
    fn turn(&mut self, ctx: &mut Context<Self>, work: impl FnOnce(&mut Self)) {
        let is_first = self.stores.is_empty();
        while let Some((id, alarm)) = self.table.due(now()) {
            self.ring_alarm(id, alarm);
        }
        work(self);
        self.run_continuations();
        self.refill_budget(ctx);
        if is_first && !self.stores.is_empty() {
            ctx.notify(Flush);
        }
        self.wind(ctx);
        self.watch_delay(ctx);
        if self.drained.is_some() && self.table.unanswered() == 0 {
            self.drained.take().map(|done| done.send(()));
        }
    }

    fn run_continuations(&mut self) {
        loop {
            match self.continuations.pop_front() {
                Some((Continuation::Round(key), result)) => self.on_round_result(&key, result),
                Some((Continuation::DeleteRead(delete), result)) => self.on_delete_read(*delete, result),
                Some((Continuation::DeleteWrite(asker), result)) => self.on_delete_written(*asker, result),
                Some((Continuation::Overtaken(write), result)) => self.caught_up(write.0, write.1, result),
                None if let Some(key) = self.queues.next_ready() => self.start_round(key),
                None => return,
            }
        }
    }

    /// Sets the one timer to the next alarm, if it is not set to ring before.
    fn wind(&mut self, ctx: &mut Context<Self>) {
        let Some(next) = self.table.next_alarm() else { return };
        if self.timer.as_ref().is_some_and(|(at, _)| *at <= next) {
            return;
        }
        if let Some((_, later)) = self.timer.take() {
            ctx.cancel_future(later);
        }
        let handle = ctx.run_later(next.saturating_duration_since(now()), |this, ctx| {
            this.timer = None;
            this.turn(ctx, |_| {});
        });
        self.timer = Some((next, handle));
    }

    fn begin(&mut self, call: Call, is_ordered: bool, expires_ms: Option<u64>) {
        let Call { id, request, caller, permit, arrived, deadline, forwarded } = call;
        let (asker, mut ask) = (Asker::Caller { id, answers: caller, permit }, Ask::new(request));
        (ask.forwarded, ask.is_ordered, ask.expires_ms) = (forwarded, is_ordered, expires_ms);
        let (kind, key) = (ask.kind(), ask.request.operation.key());
        self.wait_less();
        // A request for a key with a running round is declined after that round, so the next primary has no rival.
        let checked = if self.is_stopping && !(ask.may_queue() && self.queues.contains(key) && self.drained.is_some()) {
            Err(Failure::ShuttingDown)
        } else {
            // Redis clients do not retry. Their connections are slowed down instead.
            let checked = self.parts.config.node.limits.object.check_key(key);
            checked.and_then(|()| if is_ordered { Ok(()) } else { self.check_delay(deadline) })
        };
        if let Err(failure) = checked {
            return self.conclude(asker, kind, Err(failure));
        }
        self.parts.stats.count(if kind == Kind::Read { Counter::Reads } else { Counter::Writes });
        let timeout = ask.request.options.timeout_ms.map(|ms| std::time::Duration::from_millis(ms as u64));
        let deadline = timeout.map_or(deadline, |timeout| deadline.min(arrived + timeout));
        // What it reads or mints must not be sent any later.
        let deadline = deadline.min(arrived + self.parts.config.node.reap.grace().version_age_max());
        self.launch(PendingRequest { asker, ask, arrived, deadline });
    }

    /// Answered operations still wait for slow replicas. Those take no place from others: if there are too many of them, the oldest are
    /// ended as if their time were up.
    fn wait_less(&mut self) {
        let limits = &self.parts.config.node.limits;
        let calls_max = LINGERING_FACTOR * limits.calls_in_flight_max as usize;
        let bytes_max = limits.calls_bytes_max / 2 / self.stores.arbiters() as u64;
        while let Some(id) = self.table.lingering_beyond(calls_max, bytes_max) {
            self.ring_alarm(id, Alarm::Deadline);
        }
    }

    /// Starts an operation by the present ring, or answers why not.
    fn launch(&mut self, pending: PendingRequest) {
        let PendingRequest { asker, ask, arrived, deadline } = pending;
        // Before the ring, which is then no older than the one that this vouches for.
        let term = self.parts.lease.term();
        let view = self.parts.ring.load_full();
        let key = ask.request.operation.key().clone();
        let route = view.route(view.ring.partition_of(&key)).clone();
        let (kind, path) = (ask.kind(), self.path(&view, &route, &ask));
        let head = Head { is_ordered: ask.is_ordered, ..Head::new(key, route, arrived, deadline) };
        let result = match path {
            Ok(Path::Direct) if kind == Kind::Read => self.read(&view, term, head, &ask.request.options),
            Ok(Path::Direct) => self.write(&view, term, head, ask),
            Ok(Path::Queue { primary, needs }) => Ok(self.send_to_queue(head, ask, primary, needs)),
            Ok(Path::AwaitLinks) => Ok(self.await_links(head, ask)),
            Ok(Path::Sloppy) => return self.write_sloppy(PendingRequest { asker, ask, arrived, deadline }),
            Err(failure) => Err(failure),
        };
        match result {
            Ok(number) => match self.table.get(number) {
                Some(operation) => operation.head.asker = Some(asker),
                None => log::error!("operation {number} ended before it began"),
            },
            Err(failure) => self.conclude(asker, kind, Err(failure)),
        }
    }

    fn relaunch(&mut self, id: u64) {
        if let Some(pending) = self.table.withdraw(id) {
            self.launch(pending);
        }
    }

    fn ring_alarm(&mut self, id: u64, alarm: Alarm) {
        let Some(operation) = self.table.get(id) else { return };
        match (&mut operation.kind, alarm) {
            // When everything is late nobody else is quicker.
            (OperationKind::Read(_), Alarm::Hedge) if !self.turnstile.is_open() => {}
            (OperationKind::Read(machine), Alarm::Hedge) => {
                let actions = machine.on_slow();
                if !actions.is_empty() {
                    self.parts.stats.count(Counter::Hedges);
                }
                self.act_read(id, actions);
            }
            (OperationKind::Read(machine), Alarm::Deadline) => {
                let actions = machine.on_deadline();
                self.act_read(id, actions);
                self.table.remove(id);
            }
            (OperationKind::Write { machine, .. }, Alarm::Deadline) => {
                let actions = machine.on_deadline();
                self.act_write(id, actions);
                self.table.remove(id);
            }
            (OperationKind::Forward { .. } | OperationKind::Waiting { .. }, Alarm::Deadline) => {
                self.unminted_timed_out(id)
            }
            (OperationKind::Waiting { .. }, Alarm::Reconnected) => self.relaunch(id),
            (OperationKind::Queued { .. }, Alarm::Deadline) => self.on_queued_timeout(id),
            (OperationKind::Claim(_), _) => self.update_claim(id, |claim| claim.wait_for_all(false)),
            (OperationKind::WriteBack { .. }, Alarm::Deadline) => self.end_write_back(id, Verdict::Lost),
            (OperationKind::Backoff, Alarm::Deadline) => {
                self.queues.schedule(operation.head.key.clone());
                self.table.remove(id);
            }
            (OperationKind::Write { .. }, Alarm::Reconnected) => self.send_again(id),
            (_, Alarm::Hedge | Alarm::Reconnected) => {}
        }
    }

    fn on_own(&mut self, answer: OwnAnswer) {
        match answer {
            OwnAnswer::Minted { id, object, context, siblings, met } => {
                self.on_minted(id, object, (context, siblings), met)
            }
            OwnAnswer::Refused { id, failure } => self.finish(id, Err(failure)),
            OwnAnswer::Hints { .. } => {}
        }
    }

    fn on_answer(&mut self, from: StoreId, answer: ToCoordinator) {
        match answer {
            ToCoordinator::Stored { id, leased, met, result } => self.on_stored(id, from, result, leased, met),
            ToCoordinator::Fetched { id, leased, result } => self.on_fetched(id, from, result, leased),
            ToCoordinator::Forwarded { id, result: Err(Failure::Moved { epoch }) } => {
                self.on_failed(id, from, ReplicaError::Moved(epoch))
            }
            ToCoordinator::Forwarded { id, result: Err(refusal) } if refusal.may_succeed_elsewhere() => {
                self.forward_elsewhere(id, from, refusal)
            }
            // A drained peer may still refuse a request that has been sent elsewhere.
            ToCoordinator::Forwarded { .. } if self.peers.is_drained(from) => {}
            ToCoordinator::Forwarded { id, result } => self.finish(id, result),
            ToCoordinator::ClaimRefused { id, ballot } => self.update_claim(id, |claim| claim.on_refused(from, ballot)),
            ToCoordinator::Superseded { id } => self.on_superseded(id, from),
            ToCoordinator::Drained => self.on_drained(from),
            ToCoordinator::Failed { id, error } => self.on_failed(id, from, error),
            _ => log::debug!("store {from:?} answers what no operation asks"),
        }
    }

    /// `from` will not do what operation `id` asked of it.
    fn on_failed(&mut self, id: u64, from: StoreId, error: ReplicaError) {
        log::debug!("operation {id}: store {from:?}: {error}");
        if let ReplicaError::Moved(since) = error
            && self.on_moved(id, since)
        {
            return;
        }
        let Some(operation) = self.table.get(id) else { return };
        match &mut operation.kind {
            OperationKind::Read(machine) => {
                let actions = machine.on_failed(from);
                self.act_read(id, actions);
            }
            OperationKind::Write { .. } => self.on_not_stored(id, from, &error),
            // Only who says so has surely done nothing.
            OperationKind::Forward { to, .. } if *to == from && matches!(error, ReplicaError::Moved(_)) => {
                let refusal = unavailable(self.parts.ring.load().ring.node_of(from), &error);
                self.forward_elsewhere(id, from, refusal)
            }
            // `Late` is how a replica of frames version 3 or older refuses a claim.
            OperationKind::Claim(_) if matches!(error, ReplicaError::Late | ReplicaError::Moved(_)) => {
                self.update_claim(id, |claim| claim.on_refused(from, 0));
            }
            OperationKind::Claim(_) => self.update_claim(id, |claim| claim.on_failed(from)),
            OperationKind::WriteBack { .. } => self.on_written_back(id, from, Err(error)),
            OperationKind::Forward { .. }
            | OperationKind::Waiting { .. }
            | OperationKind::Queued { .. }
            | OperationKind::Backoff => {}
        }
    }

    /// Nothing is heard from `from`. Whatever else waits for it has others to hope for; a forwarded write has not.
    fn on_silent(&mut self, from: StoreId) {
        self.peers.disturb();
        self.table.ids().into_iter().for_each(|id| _ = self.give_up_forward(id, from, "does not answer"));
    }

    /// The link to `from` is gone: whoever waits for it waits in vain.
    fn on_lost(&mut self, from: StoreId) {
        self.peers.on_lost(from);
        for id in self.table.ids() {
            if !self.give_up_forward(id, from, "was lost before it answered") {
                self.on_failed(id, from, ReplicaError::Unreachable);
            }
        }
    }

    /// Answers an operation and ends it.
    fn finish(&mut self, id: u64, result: Result<Answer, Failure>) {
        self.answer(id, result);
        self.table.remove(id);
    }

    /// Answers an operation that may go on in the background.
    fn answer(&mut self, id: u64, result: Result<Answer, Failure>) {
        let Some(operation) = self.table.get(id) else { return };
        let Some(asker) = operation.head.asker.take() else { return };
        let is_write = matches!(operation.kind, OperationKind::Write { .. });
        if let Asker::Caller { id: request, .. } = asker {
            self.measure_end(id, request, &result);
        }
        let room = self.deliver(asker, result);
        // An internal write has no permit, but it too keeps its object while it waits for a slow replica.
        if room.is_some() || is_write {
            self.table.linger(id, room);
        }
    }

    /// Answers a request that is not in the table.
    fn conclude(&mut self, asker: Asker, kind: Kind, result: Result<Answer, Failure>) {
        if let Asker::Caller { .. } = asker {
            self.count_end(kind, &result);
        }
        self.deliver(asker, result);
    }

    /// Returns the memory reservation of the caller's permit, for an operation that continues in the background.
    fn deliver(&mut self, asker: Asker, result: Result<Answer, Failure>) -> Option<Room> {
        match asker {
            Asker::Caller { id, answers, permit } => {
                answers.answer(id, self.parts.ring.load().ring.epoch, result);
                Some(permit.answered())
            }
            Asker::Internal(continuation) => {
                self.continuations.push_back((continuation, result));
                None
            }
        }
    }

    /// Whom this arbiter can reach, itself included.
    fn live(&self) -> impl Fn(StoreId) -> bool + use<> {
        let (own, health) = (self.parts.store, self.parts.health.load_full());
        move |store| store == own || health.binary_search(&store).is_ok()
    }
}
