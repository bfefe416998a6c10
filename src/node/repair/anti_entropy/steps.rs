//! Starts anti-entropy exchanges, runs their steps and handles the results.

use std::collections::BTreeSet;

use actix::prelude::*;
use kv_core::anti_entropy::{Cause, Due, Exchange, Exchanged, PairId};

use super::AntiEntropy;
use super::job::{ExchangeId, Job, Scope};
use super::push::PushLookup;
use crate::repair::work::{AsWork, Landed, Outcome, Stepped, StoreLookup, Task, Terms, node_name, weight};
use crate::stats::Counter;

/// Bytes of objects per request.
const PAGE_BYTES_MAX: u32 = 1 << 20;

impl AntiEntropy {
    /// Starts as many steps as the limits allow, then sets a timer for the next opportunity.
    pub(super) fn advance(&mut self, ctx: &mut Context<Self>) {
        let at_once_max = self.config().at_once_max as usize;
        let mut wait = self.throttle.wait(self.clock());
        while wait.is_zero() {
            self.begin(at_once_max);
            let Some(id) = self.works.turn(self.clock(), at_once_max) else { break };
            self.step(id, ctx);
            wait = self.throttle.wait(self.clock());
        }
        self.works.set_alarm(self.clock(), wait, ctx, |this, ctx| {
            let landed = this.works.on_alarm(this.clock());
            this.landed(landed, ctx);
        });
    }

    fn begin(&mut self, at_once_max: usize) {
        while self.works.tasks.len() < at_once_max {
            let busy: BTreeSet<PairId> = self.works.tasks.keys().map(|id| (id.partition, id.peer)).collect();
            let Some(job) = self.next_push(&busy).or_else(|| self.next_scheduled(&busy)) else { return };
            let id = ExchangeId::of(&job.due);
            self.works.tasks.insert(id, Task::new(id, job, self.clock()));
        }
    }

    fn next_scheduled(&self, busy: &BTreeSet<PairId>) -> Option<Job> {
        let due = self.schedule.next(self.clock(), self.at_least(), busy)?;
        let asked = self.run.as_ref().filter(|_| due.cause == Cause::Asked);
        let bucket = asked.and_then(|run| run.bucket.clone());
        let scope = if bucket.is_some() { Scope::Bucket } else { Scope::Partition };
        Some(Job { exchange: Box::new(Exchange::new(due.id.1, due.pair.place, bucket)), due, scope })
    }

    /// Runs an exchange's next step, or postpones the exchange if the objects it has read are too old to store.
    fn step(&mut self, id: ExchangeId, ctx: &mut Context<Self>) {
        let clock = self.clock();
        let patience = self.parts.config.node.timing.request_timeout();
        let version_age_max = self.parts.config.node.reap.grace().version_age_max();
        let stale = self.works.tasks.get(&id).filter(|task| task.is_stale(clock, version_age_max));
        if let Some(due) = stale.map(|task| task.job.due) {
            log::info!(
                "anti-entropy for partition {} will restart: the data it read is too old to store safely",
                id.partition
            );
            return self.put_off(id, &due);
        }
        let terms = Terms { patience, version_age_max, page_bytes_max: PAGE_BYTES_MAX };
        match self.works.step(id, clock, terms) {
            Stepped::UnderWay => {}
            Stepped::Complete => self.complete(id, ctx),
            Stepped::Landed(landed) => self.on_step_finished(landed),
        }
    }

    /// Handles finished steps and starts the next ones.
    pub(super) fn landed(&mut self, landed: Vec<Landed<ExchangeId>>, ctx: &mut Context<Self>) {
        if let bytes @ 1.. = self.works.take_copied_bytes() {
            self.throttle.spend(0, bytes, self.busy_percent());
            self.parts.stats.add(Counter::ExchangeBytes, bytes);
        }
        landed.into_iter().for_each(|landed| self.on_step_finished(landed));
        self.advance(ctx);
    }

    fn on_step_finished(&mut self, landed: Landed<ExchangeId>) {
        let (Landed { task: id, whom, outcome, .. }, clock) = (landed, self.clock());
        let view = self.parts.ring.load_full();
        let who = node_name(whom, &view.ring);
        let busy = self.busy_percent();
        let Some(task) = self.works.tasks.get_mut(&id) else { return };
        match outcome {
            Outcome::Answered(answer) => {
                let (came, before) = (weight(whom, &answer), task.job.exchange.exchanged());
                let lookup = StoreLookup { view: &view, hints: &self.parts.hints, engine: &*self.parts.engine };
                if task.job.scope == Scope::Push {
                    task.job.work().answered(answer, &PushLookup { store: lookup, peer: id.peer });
                } else {
                    task.job.work().answered(answer, &lookup);
                }
                task.ends_step(clock);
                let after = task.job.exchange.exchanged();
                let bytes = came + after.sent_bytes - before.sent_bytes;
                self.throttle.spend(after.keys - before.keys, bytes, busy);
                self.count(before, after, bytes);
            }
            Outcome::Building(keys) => {
                task.asks_again(clock, format!("{who} is building its Merkle tree, {keys} keys so far"))
            }
            Outcome::Failed(error) => {
                log::debug!("{id:?}: {who}: {error}");
                task.job.work().failed();
                task.repeats_step(clock, format!("{who}: {error}"));
                if task.is_hopeless() {
                    let due = task.job.due;
                    self.put_off(id, &due);
                }
            }
        }
    }

    fn put_off(&mut self, id: ExchangeId, due: &Due) {
        self.parts.stats.count(Counter::ExchangesFailed);
        if self.works.tasks.get(&id).is_some_and(|task| task.job.scope == Scope::Push) {
            self.on_pushed(due.id, false);
        }
        self.works.retain(|other, _| *other != id);
        self.schedule.failed(self.clock(), due.id);
    }

    fn count(&self, before: Exchanged, after: Exchanged, bytes: u64) {
        let stats = &self.parts.stats;
        stats.add(Counter::ExchangeKeys, after.keys - before.keys);
        stats.add(Counter::ExchangeReceived, after.received - before.received);
        stats.add(Counter::ExchangeSent, after.sent - before.sent);
        stats.add(Counter::ExchangeUnreadable, after.unreadable - before.unreadable);
        stats.add(Counter::ExchangeBytes, bytes);
    }

    fn complete(&mut self, id: ExchangeId, ctx: &mut Context<Self>) {
        let (clock, Some(task)) = (self.clock(), self.works.tasks.remove(&id)) else { return };
        let Job { exchange, due, .. } = &task.job;
        let exchanged = exchange.exchanged();
        let Exchanged { received, sent, mended, unreadable, skipped, .. } = exchanged;
        let with = self.parts.ring.load().ring.node_of(id.peer);
        if received + sent + mended > 0 {
            log::info!(
                "repaired partition {} with node {with}: {received} objects received, {sent} sent",
                id.partition
            );
        }
        if unreadable + skipped > 0 {
            let partition = id.partition;
            log::error!(
                "partition {partition}: {unreadable} keys have no readable copy here or on node {with}, and {skipped} \
                 could not be stored"
            );
        }
        self.parts.stats.count(Counter::Exchanges);
        if task.job.scope == Scope::Push {
            self.on_pushed(due.id, skipped == 0);
            return self.look_soon(ctx);
        }
        self.schedule.done(clock, due, task.job.ended());
        if let Some(run) = &mut self.run
            && !self.schedule.is_asked(&due.id)
        {
            run.compared(&due.id, exchanged, clock);
        }
        self.look_soon(ctx);
    }

    /// The node's load: the fuller of the request limit and the disk queue, in percent.
    fn busy_percent(&self) -> u8 {
        let limits = &self.parts.config.node.limits;
        let part = |of: u64, all: u64| (of.saturating_mul(100) / all.max(1)).min(100) as u8;
        let calls = part(self.parts.admission.taken().into(), limits.calls_in_flight_max.into());
        calls.max(part(self.parts.disk.waiting_bytes() as u64, limits.disk_queue_bytes_max))
    }
}
