//! Moves partition data during a rebalance.
//!
//! Whenever the ring or node liveness changes, the [`Mover`] recomputes its [`agenda`]: the partitions to copy to this
//! store, and those to drain from it ([`crate::repair::drain`] finds the ones that the ring does not list). Each gets a
//! task with a [`kv_core::transfer::Work`] state machine, whose steps [`crate::repair::work`] executes at the
//! configured rate (`steps`). Copied objects are stored like any other write, so an acknowledgement means that they are
//! durable.
//!
//! A failed step is retried with backoff, and a blocked task reports its reason. Completed transfers and drains are
//! reported ([`Reports`]) repeatedly until the ring advances.
//!
//! After a restart a transfer resumes from its checkpoint, and comparing Merkle leaves verifies the data already
//! copied.

pub mod agenda;
mod checkpoints;
mod leave;
pub mod messages;
mod presence;
mod reports;
mod steps;
mod task;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use kv_config::Config;
use kv_core::id::{Partition, StoreId};
use kv_core::ring::Ring;
use kv_core::transfer::{Drain, Pace, Phase, Share, Transfer, TransferId};
use kv_storage::{Engine, StorageError};
use kv_wire::report::{TransferPhase, TransferReport, TransfersReport};
pub use presence::{Presence, RateLimit, anti_entropy_rate, transfer_rate};
pub use reports::{Reports, ToRegistry};
use tokio::sync::watch;

use self::agenda::{Aged, Agenda, ArrivalState};
use self::checkpoints::Checkpoints;
use self::messages::{LookAgain, ReportTransfers};
use self::task::{Job, TaskId};
use crate::actors::replica::messages::Flushed;
use crate::actors::replica::{HintGauge, Missed, Replica};
use crate::cluster::view::SharedRing;
use crate::peers::stores::{AskThrough, Origin, StoreEvent, Stores};
use crate::repair::drain::Sweep;
use crate::repair::work::{Task, Works};
use crate::runtime::env::{Moment, now};
use crate::runtime::periodic;
use crate::stats::{Counter, Stats};
use crate::store::disk::{Disk, Gate};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How often completed work is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The latest node liveness, or `None` until the coordination service has responded.
pub type Watched = watch::Receiver<Option<Arc<Presence>>>;

pub struct MoverParts {
    pub own: StoreId,
    pub config: Arc<Config>,
    pub ring: SharedRing,
    pub presence: Watched,
    pub engine: Arc<dyn Engine>,
    /// Used to write checkpoints.
    pub disk: Disk,
    /// Whether the store accepts writes.
    pub gate: Arc<Gate>,
    pub hints: Arc<HintGauge>,
    /// Missed-write notices that this store has yet to deliver.
    pub missed: Arc<Missed>,
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub reports: Arc<dyn Reports>,
    pub stats: Arc<Stats>,
}

/// The actor that runs partition transfers and drains.
pub struct Mover {
    parts: MoverParts,
    started: Moment,
    agenda: Agenda,
    works: Works<TaskId, Job>,
    pace: Pace,
    /// Limits the share of time spent on transfers while the node is serving requests.
    share: Share,
    checkpoints: Checkpoints,
    /// The completed sources of partitions that are still in the same ownership change.
    done: BTreeMap<Aged, BTreeSet<StoreId>>,
    /// The transfers that have ended, but whose source has skipped an unreadable range.
    partial: BTreeSet<TransferId>,
    /// The final reports of completed transfers.
    finished: BTreeMap<TransferId, TransferReport>,
    /// Completed drains that are still on the agenda.
    drained: BTreeSet<Aged>,
    /// Partitions in which the sweep found keys that do not belong here.
    found: BTreeSet<Partition>,
    /// Partitions whose last drain left unreadable records, and found all of those keys on the primaries.
    replicated: BTreeSet<Partition>,
    sweep: Sweep,
    is_checking_emptiness: bool,
    /// The completions reported since `last_full_report`.
    reported: BTreeSet<Aged>,
    last_full_report: Duration,
    /// Whether a `LookAgain` is already queued.
    looks_soon: bool,
}

impl Mover {
    /// Loads the checkpoints. The actor is idle until `AskThrough` gives it a connection pool.
    pub fn new(parts: MoverParts) -> Result<Mover, StorageError> {
        let checkpoints = Checkpoints::open(&parts.engine, parts.disk.clone())?;
        let transfer = &parts.config.node.transfer;
        let pace = Pace::new(transfer.bytes_per_s_max, Duration::ZERO);
        let share = Share::new(transfer.busy_percent_max, Duration::ZERO);
        let sweep = Sweep::new(Duration::from_millis(transfer.sweep_interval_ms));
        let works = Works::new(Stores::new(Origin::Transfer, parts.own, parts.replicas.clone()));
        Ok(Mover {
            parts,
            started: now(),
            agenda: Agenda::default(),
            works,
            pace,
            share,
            checkpoints,
            done: BTreeMap::new(),
            partial: BTreeSet::new(),
            finished: BTreeMap::new(),
            drained: BTreeSet::new(),
            found: BTreeSet::new(),
            replicated: BTreeSet::new(),
            sweep,
            is_checking_emptiness: false,
            reported: BTreeSet::new(),
            last_full_report: Duration::ZERO,
            looks_soon: false,
        })
    }

    fn clock(&self) -> Duration {
        self.started.elapsed()
    }

    /// Recomputes the agenda, and starts and cancels tasks to match.
    fn look(&mut self, ctx: &mut Context<Self>) {
        if !self.works.stores.can_ask() {
            return;
        }
        let view = self.parts.ring.load_full();
        self.pace.set_rate(transfer_rate(&self.parts.presence, &self.parts.config));
        let presence = self.parts.presence.borrow().clone();
        let begun = self.works.tasks.keys().filter_map(|id| match id {
            TaskId::Transfer(id) => Some((id.partition, id.since)),
            TaskId::Drain(_) => None,
        });
        let begun = begun.chain(self.done.keys().copied()).collect();
        let ordinary = view.buckets.configured().values().filter(|bucket| !bucket.transactions);
        self.agenda = Agenda::of(
            &view.ring,
            &agenda::AgendaInputs {
                own: self.parts.own,
                presence: presence.as_deref(),
                done: &self.done,
                begun: &begun,
                found: &self.found,
            },
            &self.partial,
            &ordinary.filter_map(|bucket| bucket.n).collect(),
        );
        self.end_tasks(ctx);
        self.begin_tasks(&view.ring);
        self.report();
        self.advance(ctx);
    }

    /// Drops the state that belongs to earlier ownership changes.
    fn end_tasks(&mut self, ctx: &mut Context<Self>) {
        let agenda = &self.agenda;
        self.works.retain(|id, task| match (id, &task.job) {
            (TaskId::Transfer(id), _) => agenda.arriving.contains_key(&(id.partition, id.since)),
            // If a primary is lost while the drain waits for it, the drain restarts without it.
            (TaskId::Drain(aged), Job::Drain(drain)) => {
                agenda.draining.get(aged).is_some_and(|to| drain.goes_to(&to.slice, &to.without()))
            }
            (TaskId::Drain(_), Job::Transfer(_)) => false,
        });
        self.done.retain(|aged, _| agenda.arriving.contains_key(aged));
        self.partial.retain(|id| agenda.arriving.contains_key(&(id.partition, id.since)));
        self.finished.retain(|id, _| agenda.arriving.contains_key(&(id.partition, id.since)));
        self.drained.retain(|aged| agenda.draining.contains_key(aged));
        // Until the coordination service responds, the ring may be a stale one from disk, so keep all checkpoints.
        if self.parts.presence.borrow().is_some() {
            let goes_on = |id: &TransferId| agenda.arriving.contains_key(&(id.partition, id.since));
            self.checkpoints.retain(goes_on, ctx.address().recipient());
        }
    }

    fn begin_tasks(&mut self, ring: &Ring) {
        let (now, own) = (self.clock(), self.parts.own);
        self.works.tasks.values_mut().for_each(|task| task.is_wanted = matches!(task.id, TaskId::Drain(_)));
        for (id, arrival) in self.agenda.transfers() {
            let checkpoints = &self.checkpoints;
            let begin = || {
                let transfer = Transfer::new(id, arrival.place, own, &arrival.owners, checkpoints.get(&id));
                let mut task = Task::new(TaskId::Transfer(id), Job::Transfer(transfer.into()), now);
                // A partition that only needs a comparison with a further source goes ahead of new ones.
                task.begun = self.done.contains_key(&(id.partition, id.since)).then_some(now);
                task
            };
            self.works.tasks.entry(TaskId::Transfer(id)).or_insert_with(begin).is_wanted = true;
        }
        for (aged, to) in self.agenda.draining.iter().filter(|(aged, _)| !self.drained.contains(aged)) {
            let drain = || Drain::new(aged.0, &to.slice, &to.without(), ring.partitions());
            let begin = || Task::new(TaskId::Drain(*aged), Job::Drain(drain().into()), now);
            self.works.tasks.entry(TaskId::Drain(*aged)).or_insert_with(begin);
        }
    }

    /// Reports new completions, and periodically all of them in case a report was lost.
    fn report(&mut self) {
        let (own, clock) = (self.parts.own, self.clock());
        if clock >= self.last_full_report + REPORT_INTERVAL {
            self.reported.clear();
            self.last_full_report = clock;
        }
        let is_named = |aged: &Aged| self.agenda.draining.get(aged).is_some_and(|to| to.slice.draining.contains(&own));
        let arrived: Vec<Aged> = self.agenda.arrived().filter(|aged| !self.reported.contains(aged)).collect();
        let drained = self.drained.iter().filter(|aged| is_named(aged) && !self.reported.contains(aged));
        let drained: Vec<Aged> = drained.copied().collect();
        self.reported.extend(arrived.iter().chain(&drained));
        if !arrived.is_empty() {
            self.parts.reports.arrived(arrived);
        }
        if !drained.is_empty() {
            self.parts.reports.drained(drained);
        }
    }

    /// Queues one `LookAgain`, so that the results of many tasks are handled together.
    fn look_soon(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.looks_soon, true) {
            ctx.notify(LookAgain);
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let view = self.parts.ring.load_full();
        let due = if self.is_leaving() { Duration::MAX } else { LOOK_INTERVAL };
        let found = self.sweep.look(due, &view.ring, self.parts.own, &*self.parts.engine, &self.parts.hints);
        for partition in &found {
            self.drained.retain(|(drained, _)| drained != partition);
        }
        self.found.extend(found);
        self.look(ctx);
        self.report_if_empty(ctx);
        self.measure_progress();
    }

    fn measure_progress(&self) {
        let running = self.works.tasks.values().filter_map(|task| match &task.job {
            Job::Transfer(transfer) if transfer.phase() != Phase::Freeze => Some(transfer.progress()),
            _ => None,
        });
        let finished = self.finished.values().map(|report| report.bytes_expected);
        let sizes = Vec::from_iter(running.clone().map(|progress| progress.bytes_expected).chain(finished));
        let (stats, mean) = (&self.parts.stats, sizes.iter().sum::<u64>() / sizes.len().max(1) as u64);
        let partial = running.map(|progress| progress.bytes).sum();
        stats.copying.sample(self.clock(), stats.counted(Counter::TransferBytes), mean, partial);
    }

    fn transfers(&self) -> TransfersReport {
        let view = self.parts.ring.load();
        let (now, mut report) = (self.clock(), TransfersReport::default());
        let turn = format!("queued behind {} other transfers", self.parts.config.node.transfer.at_once_max);
        let is_full = self.works.under_way() >= self.parts.config.node.transfer.at_once_max as usize;
        let otherwise = is_full.then_some(turn.as_str());
        report.arriving.extend(self.finished.values().cloned());
        for task in self.works.tasks.values() {
            if let TaskId::Transfer(id) = task.id {
                report.arriving.extend(task.report_transfer(view.ring.node_of(id.source), now, otherwise));
            }
            report.draining.extend(task.report_drain(otherwise));
        }
        for ((partition, _), arrival) in &self.agenda.arriving {
            if let ArrivalState::Waits(reason) = &arrival.state {
                report.arriving.push(waiting(*partition, reason.clone()));
            }
        }
        report
    }
}

/// The report for a partition that cannot be copied yet.
fn waiting(partition: Partition, reason: String) -> TransferReport {
    TransferReport {
        partition,
        from: None,
        phase: TransferPhase::Waiting,
        keys: 0,
        keys_expected: 0,
        bytes: 0,
        bytes_before: 0,
        bytes_expected: 0,
        bytes_per_s: 0,
        unreadable: 0,
        waiting: Some(reason),
    }
}

impl Actor for Mover {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        periodic::repeat(ctx, LOOK_INTERVAL, 50, |this, ctx| this.tick(ctx));
        let (mut presence, own) = (self.parts.presence.clone(), ctx.address());
        ctx.spawn(actix::fut::wrap_future(async move {
            while presence.changed().await.is_ok() {
                own.do_send(LookAgain);
            }
        }));
    }
}

impl Handler<AskThrough> for Mover {
    type Result = ();

    fn handle(&mut self, through: AskThrough, ctx: &mut Context<Self>) {
        self.works.stores.connect(through.0, ctx.address().recipient());
        self.look(ctx);
    }
}

impl Handler<LookAgain> for Mover {
    type Result = ();

    fn handle(&mut self, _: LookAgain, ctx: &mut Context<Self>) {
        self.looks_soon = false;
        self.look(ctx);
    }
}

impl Handler<ReportTransfers> for Mover {
    type Result = MessageResult<ReportTransfers>;

    fn handle(&mut self, _: ReportTransfers, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.transfers())
    }
}

impl Handler<StoreEvent> for Mover {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, ctx: &mut Context<Self>) {
        let landed = self.works.heard(event);
        self.landed(landed, ctx);
    }
}

/// If a checkpoint was not persisted, the only cost is more copying after a crash.
impl Handler<Flushed> for Mover {
    type Result = ();

    fn handle(&mut self, flushed: Flushed, _: &mut Context<Self>) {
        if let Err(unwritten) = flushed.result {
            log::warn!("cannot persist a transfer checkpoint: {}", unwritten.reason);
        }
    }
}
