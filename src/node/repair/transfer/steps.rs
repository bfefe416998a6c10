//! Runs the steps of transfers and drains and handles their results.

use std::time::Duration;

use actix::prelude::*;
use kv_core::ring::StandIn;
use kv_core::transfer::{Checkpoint, Drain, Drained, Haste, Phase, Progress, TransferId, Whom};
use kv_wire::message::ReplicaError;

use super::Mover;
use super::task::{Job, TaskId};
use crate::actors::replica::messages::OwnQuestion;
use crate::repair::work::{AsWork, Landed, Outcome, Stepped, StoreLookup, Terms, node_name, weight};
use crate::stats::Counter;

/// A snapshot of a task's progress, for updating the metrics.
enum Tally {
    Transfer(Progress),
    Drain(Drained),
}

impl Tally {
    fn of(job: &Job) -> Tally {
        match job {
            Job::Transfer(transfer) => Tally::Transfer(transfer.progress()),
            Job::Drain(drain) => Tally::Drain(drain.drained()),
        }
    }
}

/// Drains get half the time share, because all old primaries drain at once and dropping keys is not urgent.
fn haste(id: TaskId) -> Haste {
    match id {
        TaskId::Transfer(_) => Haste::Full,
        TaskId::Drain(_) => Haste::Half,
    }
}

impl Mover {
    /// Starts as many steps as the limits allow, then sets a timer for the next opportunity.
    pub(super) fn advance(&mut self, ctx: &mut Context<Self>) {
        let at_once_max = self.parts.config.node.transfer.at_once_max as usize;
        let mut wait = self.wait();
        while wait.is_zero() {
            let Some(id) = self.works.turn(self.clock(), at_once_max) else { break };
            self.step(id, ctx);
            wait = self.wait();
        }
        self.works.set_alarm(self.clock(), wait, ctx, |this, ctx| {
            let landed = this.works.on_alarm(this.clock());
            this.landed(landed, ctx);
        });
    }

    /// How long the rate limit and the time share forbid starting a step.
    fn wait(&mut self) -> Duration {
        let clock = self.clock();
        self.pace.wait(clock).max(self.share.wait(clock))
    }

    fn step(&mut self, id: TaskId, ctx: &mut Context<Self>) {
        let terms = Terms {
            patience: self.parts.config.node.timing.request_timeout(),
            version_age_max: self.parts.config.node.reap.grace().version_age_max(),
            page_bytes_max: self.parts.config.node.transfer.page_bytes_max,
        };
        self.note_missed(id);
        let stepped = match self.copied(id) {
            Some(transfer) => self.works.check_readable(id, transfer.source, self.clock(), terms.patience),
            None => self.works.step(id, self.clock(), terms),
        };
        match stepped {
            Stepped::UnderWay => {}
            Stepped::Complete => self.complete(id, ctx),
            Stepped::Landed(landed) => self.on_step_finished(landed, ctx),
        }
    }

    /// The task's transfer, if all that remains is to ask the source whether it has skipped anything.
    fn copied(&self, id: TaskId) -> Option<TransferId> {
        match &self.works.tasks.get(&id)?.job {
            Job::Transfer(transfer) if transfer.phase() == Phase::Done => Some(transfer.id()),
            _ => None,
        }
    }

    /// Before keys are dropped, records a missed-write notice for each down primary that the drain skipped.
    fn note_missed(&mut self, id: TaskId) {
        let TaskId::Drain(aged) = id else { return };
        let drops = |job: &Job| matches!(job, Job::Drain(drain) if drain.is_dropping());
        let Some(to) = self.agenda.draining.get(&aged).filter(|to| !to.down.is_empty()) else { return };
        if self.works.tasks.get(&id).is_some_and(|task| drops(&task.job)) {
            let stores = &mut self.works.stores;
            to.down.iter().for_each(|target| stores.ask_own(aged.0, OwnQuestion::Note { target: *target }));
        }
    }

    /// Handles finished steps and starts the next ones.
    pub(super) fn landed(&mut self, landed: Vec<Landed<TaskId>>, ctx: &mut Context<Self>) {
        self.pace.spend(self.works.take_copied_bytes());
        landed.into_iter().for_each(|landed| self.on_step_finished(landed, ctx));
        self.advance(ctx);
    }

    fn on_step_finished(&mut self, landed: Landed<TaskId>, ctx: &mut Context<Self>) {
        let (Landed { task: id, whom, began, outcome }, clock) = (landed, self.clock());
        self.share.served(self.parts.stats.counted(Counter::ReplicaRequests), clock);
        // A failed step kept no store busy, and its task backs off anyway.
        if !matches!(outcome, Outcome::Failed(_)) {
            self.share.spend(whom, began, clock, haste(id));
        }
        let view = self.parts.ring.load_full();
        let who = node_name(whom, &view.ring);
        match (self.copied(id), &outcome) {
            (Some(_), Outcome::Answered(_)) => return self.complete(id, ctx),
            (Some(transfer), Outcome::Failed(ReplicaError::Unreadable(_))) => {
                log::warn!("the copy of partition {} lacks a key range that {who} cannot read", transfer.partition);
                self.partial.insert(transfer);
                self.works.tasks.remove(&id);
                return self.look_soon(ctx);
            }
            _ => {}
        }
        let Some(task) = self.works.tasks.get_mut(&id) else { return };
        match outcome {
            Outcome::Answered(answer) => {
                self.pace.spend(weight(whom, &answer));
                let before = Tally::of(&task.job);
                let lookup = StoreLookup { view: &view, hints: &self.parts.hints, engine: &*self.parts.engine };
                let checkpoint = task.job.work().answered(answer, &lookup);
                task.ends_step(clock);
                let after = Tally::of(&task.job);
                self.count(before, after);
                self.keep(id, checkpoint, ctx);
            }
            Outcome::Building(keys) => {
                task.asks_again(clock, format!("{who} is building its Merkle tree, {keys} keys so far"))
            }
            Outcome::Failed(error) => {
                log::debug!("{id:?}: {who}: {error}");
                match (&mut task.job, whom, &error) {
                    // The source of a collection's pages may have lost them, or be gone.
                    (Job::Transfer(transfer), Whom::Own, ReplicaError::Unreadable(_)) => transfer.restart(),
                    (job, ..) => job.work().failed(),
                }
                task.repeats_step(clock, format!("{who}: {error}"));
            }
        }
    }

    fn keep(&mut self, id: TaskId, checkpoint: Option<Checkpoint>, ctx: &mut Context<Self>) {
        if let (TaskId::Transfer(id), Some(checkpoint)) = (id, checkpoint) {
            self.checkpoints.keep(id, checkpoint, ctx.address().recipient());
        }
    }

    /// Updates the metrics. Bytes sent count against the rate limit like bytes received.
    fn count(&mut self, before: Tally, after: Tally) {
        let stats = &self.parts.stats;
        match (before, after) {
            (Tally::Transfer(before), Tally::Transfer(after)) => {
                stats.add(Counter::TransferKeys, after.keys - before.keys);
                stats.add(Counter::TransferBytes, after.bytes - before.bytes);
                stats.add(Counter::TransferUnreadable, after.unreadable - before.unreadable);
            }
            (Tally::Drain(before), Tally::Drain(after)) => {
                stats.add(Counter::DrainDropped, after.dropped - before.dropped);
                stats.add(Counter::DrainSentBytes, after.sent_bytes - before.sent_bytes);
                self.pace.spend(after.sent_bytes - before.sent_bytes);
            }
            _ => {}
        }
    }

    fn complete(&mut self, id: TaskId, ctx: &mut Context<Self>) {
        let clock = self.clock();
        let Some(task) = self.works.tasks.get(&id) else { return };
        match (id, &task.job) {
            (TaskId::Transfer(id), Job::Transfer(transfer)) => {
                let from = self.parts.ring.load().ring.node_of(id.source);
                self.finished.extend(task.report_transfer(from, clock, None).map(|report| (id, report)));
                let Progress { keys, bytes, unreadable, .. } = transfer.progress();
                log::info!("received partition {} from store {}: {keys} keys, {bytes} bytes", id.partition, id.source);
                if unreadable > 0 {
                    log::error!("partition {}: {unreadable} keys have no readable copy on any primary", id.partition);
                }
                self.parts.stats.count(Counter::Transfers);
                self.done.entry((id.partition, id.since)).or_default().insert(id.source);
            }
            (TaskId::Drain(aged), Job::Drain(drain)) => {
                let drained = drain.drained();
                let to = self.agenda.draining.get(&aged);
                let unreplicated = drain.unreplicated();
                // Unreadable records stay on the disk, but a store that leaves gives up its disk.
                let leaves = self.parts.ring.load().ring.stands_in(self.parts.own) != StandIn::InTurn;
                match drained.unreadable > 0 && unreplicated == 0 {
                    true => self.replicated.insert(aged.0),
                    false => self.replicated.remove(&aged.0),
                };
                if (!drained.is_empty() || leaves && unreplicated > 0)
                    && let Some(to) = to
                {
                    let Drained { hinted, changed, orphaned, .. } = drained;
                    let reason = match orphaned {
                        0 if drained.is_empty() => format!(
                            "{unreplicated} unreadable keys have no copy on a primary; restore them from a backup, or \
                             stop and forget this node once all other partitions have moved"
                        ),
                        0 => format!("{hinted} keys await hinted handoff, {changed} changed"),
                        _ => format!("{orphaned} keys have no surviving primary to receive them"),
                    };
                    let again = Job::Drain(
                        Drain::new(aged.0, &to.slice, &to.without(), self.parts.ring.load().ring.partitions()).into(),
                    );
                    if let Some(task) = self.works.tasks.get_mut(&id) {
                        task.begins_again(again, clock, reason);
                    }
                    return;
                }
                if drained.unreadable > 0 {
                    log::error!("partition {}: {} unreadable keys remain on this node", aged.0, drained.unreadable);
                }
                self.found.remove(&aged.0);
                self.drained.insert(aged);
            }
            _ => {}
        }
        self.works.tasks.remove(&id);
        self.look_soon(ctx);
    }
}
