//! The anti-entropy actor: repairs this store's partitions by comparing Merkle trees with the other primaries.
//!
//! [`Schedule`] picks the next pair of primaries from the ring, reachability and the repair marks in
//! [`needs_sync`](crate::actors::replica::needs_sync). The exchange state machine decides each step, and
//! [`crate::repair::work`] executes it (`steps`). This actor adds timing. It checks the schedule every second and after
//! each exchange, applies the throttle and quiet hours, aborts exchanges whose data is too old, and has partitions
//! rescanned to detect bit rot.
//!
//! Once a marked partition has been compared with all its other primaries, the mark is cleared in memory, on disk and
//! in the coordination service.

mod job;
pub mod messages;
mod push;
mod report;
mod run;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use kv_config::{AntiEntropyConfig, Config};
use kv_core::anti_entropy::{Cause, Look, Mark, Rounds, Schedule, Throttle};
use kv_core::id::{Partition, StoreId};
use kv_storage::{Batch, Engine};

use self::job::{ExchangeId, Job};
use self::messages::{LookAgain, ReportAntiEntropy, StartRepair};
use self::push::Push;
use self::run::Run;
use crate::actors::replica::messages::{Flushed, OwnQuestion};
use crate::actors::replica::needs_sync::NeedsSync;
use crate::actors::replica::{HintGauge, Replica};
use crate::clients::admission::Admission;
use crate::cluster::view::{SharedHealth, SharedRing};
use crate::peers::stores::{AskThrough, Origin, StoreEvent, Stores};
use crate::repair::transfer::{Reports, Watched, anti_entropy_rate};
use crate::repair::work::Works;
use crate::runtime::env::{Env, Moment, Purpose, now};
use crate::runtime::periodic;
use crate::stats::{Gauge, Stats};
use crate::store::disk::Disk;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the marks are reported again while the coordination service disagrees.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub struct AntiEntropyParts {
    pub own: StoreId,
    pub config: Arc<Config>,
    /// Whether the previous shutdown was unclean.
    pub is_unclean: bool,
    pub ring: SharedRing,
    pub health: SharedHealth,
    pub presence: Watched,
    pub needs_sync: Arc<NeedsSync>,
    pub engine: Arc<dyn Engine>,
    pub disk: Disk,
    pub hints: Arc<HintGauge>,
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub admission: Arc<Admission>,
    pub reports: Arc<dyn Reports>,
    pub stats: Arc<Stats>,
    pub env: Env,
}

pub struct AntiEntropy {
    parts: AntiEntropyParts,
    started: Moment,
    works: Works<ExchangeId, Job>,
    schedule: Schedule,
    throttle: Throttle,
    verifying: Rounds,
    run: Option<Run>,
    runs: u64,
    push: Option<Push>,
    /// The marks last reported to the coordination service, and when.
    reported: (BTreeSet<Partition>, Duration),
    /// Whether a `LookAgain` is already queued.
    looks_soon: bool,
}

impl AntiEntropy {
    /// The actor is idle until `AskThrough` gives it a connection pool.
    pub fn new(parts: AntiEntropyParts) -> AntiEntropy {
        let config = &parts.config.node.anti_entropy;
        let ms = Duration::from_millis;
        let offset = rand::RngExt::random(&mut parts.env.rng(0, Purpose::Verify));
        AntiEntropy {
            started: now(),
            works: Works::new(Stores::new(Origin::AntiEntropy, parts.own, parts.replicas.clone())),
            schedule: Schedule::new(parts.own, ms(config.interval_ms), parts.is_unclean),
            throttle: Throttle::new(config.bytes_per_s_max, config.keys_per_s_max, Duration::ZERO),
            verifying: Rounds::new(ms(config.verify_interval_ms), offset),
            run: None,
            runs: 0,
            push: None,
            reported: (BTreeSet::new(), Duration::ZERO),
            looks_soon: false,
            parts,
        }
    }

    fn config(&self) -> &AntiEntropyConfig {
        &self.parts.config.node.anti_entropy
    }

    fn clock(&self) -> Duration {
        self.started.elapsed()
    }

    /// The least urgent cause for which an exchange may start now.
    fn at_least(&self) -> Cause {
        let is_quiet = |hours: &kv_core::anti_entropy::QuietHours| hours.contain(self.parts.env.wall_ms());
        match self.config() {
            AntiEntropyConfig { enabled: false, .. } => Cause::Asked,
            config if config.quiet_hours.as_ref().is_some_and(is_quiet) => Cause::Marked,
            _ => Cause::Round,
        }
    }

    /// Updates the schedule from the ring, reachability and marks, cancels obsolete exchanges and advances the rest.
    fn look(&mut self, ctx: &mut Context<Self>) {
        if !self.works.stores.can_ask() {
            return;
        }
        let (clock, view) = (self.clock(), self.parts.ring.load_full());
        self.throttle.set_rate(anti_entropy_rate(&self.parts.presence, &self.parts.config));
        let live = self.parts.health.load().iter().copied().collect();
        let marked = self.parts.needs_sync.list();
        let marks: BTreeMap<Partition, Mark> =
            marked.iter().map(|(partition, mark)| (*partition, mark.number)).collect();
        let lost = {
            let presence = self.parts.presence.borrow();
            let is_lost = |store: &StoreId| presence.as_ref().is_some_and(|presence| presence.is_lost(*store));
            view.ring.members().iter().map(|member| member.store).filter(is_lost).collect()
        };
        let in_sync = self.schedule.look(clock, &Look { ring: &view.ring, live: &live, lost: &lost, marks: &marks });
        self.clear(in_sync, ctx);
        let schedule = &self.schedule;
        self.works.retain(|_, task| schedule.stands(&task.job.due));
        if let Some(run) = &mut self.run {
            run.look(&self.schedule, clock);
        }
        self.check_push();
        self.report_marks(clock);
        self.advance(ctx);
    }

    /// Clears the marks of partitions that are durably in sync again.
    fn clear(&mut self, in_sync: Vec<(Partition, Mark)>, ctx: &mut Context<Self>) {
        let cleared = in_sync.iter().filter_map(|(partition, mark)| {
            let change = self.parts.needs_sync.clear(*partition, *mark)?;
            log::info!("partition {partition} is repaired and in sync with its other primaries");
            Some(change)
        });
        let changes: Vec<_> = cleared.collect();
        if !changes.is_empty() {
            self.parts.disk.submit(ctx.address().recipient(), Batch { changes });
        }
    }

    /// Reports the marked partitions if the coordination service has a different set.
    fn report_marks(&mut self, clock: Duration) {
        let marked: BTreeSet<Partition> = self.parts.needs_sync.list().keys().copied().collect();
        self.parts.stats.set(Gauge::NeedsSync, marked.len() as u64);
        let known = self.parts.presence.borrow().as_ref().map(|presence| presence.needs_sync(self.parts.own));
        let (reported, at) = &self.reported;
        let is_known = known.is_some_and(|known| known == marked);
        if !is_known && (*reported != marked || clock >= *at + REPORT_INTERVAL) {
            self.parts.reports.unsynced(marked.clone());
            self.reported = (marked, clock);
        }
    }

    /// Requests a rescan of the partitions that are due for verification.
    fn verify(&mut self) {
        let partitions = self.schedule.partitions();
        for number in self.verifying.due(self.clock(), partitions.len() as u64) {
            let partition = partitions[number as usize];
            if self.at_least() == Cause::Round {
                self.works.stores.ask_own(partition, OwnQuestion::Verify);
            }
        }
        self.works.stores.send();
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.look(ctx);
        self.verify();
    }

    fn look_soon(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.looks_soon, true) {
            ctx.notify(LookAgain);
        }
    }
}

impl Actor for AntiEntropy {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        periodic::repeat(ctx, LOOK_INTERVAL, 50, |this, ctx| this.tick(ctx));
    }
}

impl Handler<AskThrough> for AntiEntropy {
    type Result = ();

    fn handle(&mut self, through: AskThrough, ctx: &mut Context<Self>) {
        self.works.stores.connect(through.0, ctx.address().recipient());
        self.look(ctx);
    }
}

impl Handler<LookAgain> for AntiEntropy {
    type Result = ();

    fn handle(&mut self, _: LookAgain, ctx: &mut Context<Self>) {
        self.looks_soon = false;
        self.look(ctx);
    }
}

impl Handler<StartRepair> for AntiEntropy {
    type Result = u64;

    fn handle(&mut self, start: StartRepair, ctx: &mut Context<Self>) -> u64 {
        let clock = self.clock();
        let pairs = self.schedule.ask(clock, start.all);
        self.works.retain(|_, _| false);
        self.runs += 1;
        let asked = pairs.len() as u64;
        self.run = Some(Run::new(self.runs, start.bucket, pairs, clock));
        self.look_soon(ctx);
        asked
    }
}

impl Handler<ReportAntiEntropy> for AntiEntropy {
    type Result = MessageResult<ReportAntiEntropy>;

    fn handle(&mut self, _: ReportAntiEntropy, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.report())
    }
}

impl Handler<StoreEvent> for AntiEntropy {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, ctx: &mut Context<Self>) {
        let landed = self.works.heard(event);
        self.landed(landed, ctx);
    }
}

/// If clearing a mark was not persisted, the only cost is a redundant exchange after the next start.
impl Handler<Flushed> for AntiEntropy {
    type Result = ();

    fn handle(&mut self, flushed: Flushed, _: &mut Context<Self>) {
        if let Err(unwritten) = flushed.result {
            log::warn!(
                "cannot persist that a partition is repaired; it will be compared again after a restart: {}",
                unwritten.reason
            );
        }
    }
}
