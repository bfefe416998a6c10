//! Anti-entropy: keeps what this store owns equal to what the other owners hold.
//!
//! It decides nothing by itself. [`Schedule`] says which pair of owners is compared next, from the ring, from who can be reached and from
//! the marks in [`needs_sync`](super::replica::needs_sync); the exchange says what it wants, and [`super::work`] executes that (`steps`).
//! What the actor adds is the clock: looks every second and whenever an exchange has ended, paces, keeps quiet hours, cuts off what
//! has become too old, and has partitions read again to find what rotted.
//!
//! When a marked partition was compared with all others its mark is taken away, on disk as well, and the coordination service is reported,
//! as it was of the mark.

mod job;
pub mod messages;
mod report;
mod run;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;

use self::job::{ExchangeId, Job};
use self::messages::{LookAgain, ReportAntiEntropy, StartRepair};
use self::run::Run;
use super::admission::Admission;
use super::disk::{Disk, Ticket};
use super::env::{Env, Moment, Purpose, now};
use super::periodic;
use super::replica::messages::{Flushed, OwnQuestion};
use super::replica::needs_sync::NeedsSync;
use super::replica::{HintGauge, Replica};
use super::stats::{Gauge, Stats};
use super::stores::{AskThrough, Origin, StoreEvent, Stores};
use super::transfer::{Reports, Watched};
use super::view::{SharedHealth, SharedRing};
use super::work::Works;
use crate::config::{AntiEntropyConfig, Config};
use crate::core::anti_entropy::{Cause, Look, Mark, Rounds, Schedule, Throttle};
use crate::core::id::{Partition, StoreId};
use crate::storage::{Batch, Engine};

/// How often it looks without being reported to.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How often it tells the coordination service again what is marked, in case that it was not reached.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// What an AntiEntropy is made of.
pub struct AntiEntropyParts {
    /// This store.
    pub own: StoreId,
    /// Limits and hours.
    pub config: Arc<Config>,
    /// Whether the last stop was not an orderly one.
    pub is_unclean: bool,
    /// The ring.
    pub ring: SharedRing,
    /// Who can be reached.
    pub health: SharedHealth,
    /// Whose data is gone.
    pub presence: Watched,
    /// The partitions of which this store may miss something.
    pub needs_sync: Arc<NeedsSync>,
    /// Where this store keeps things.
    pub engine: Arc<dyn Engine>,
    /// The way to write to it.
    pub disk: Disk,
    /// Keys that wait for others.
    pub hints: Arc<HintGauge>,
    /// Who holds what is compared.
    pub replicas: Arc<Vec<Addr<Replica>>>,
    /// Requests in flight.
    pub admission: Arc<Admission>,
    /// Who tells the others what is marked.
    pub reports: Arc<dyn Reports>,
    /// What it counts.
    pub stats: Arc<Stats>,
    /// Its surroundings.
    pub env: Env,
}

/// The actor.
pub struct AntiEntropy {
    parts: AntiEntropyParts,
    started: Moment,
    works: Works<ExchangeId, Job>,
    schedule: Schedule,
    throttle: Throttle,
    verifying: Rounds,
    run: Option<Run>,
    runs: u64,
    ticket: Ticket,
    /// What the coordination service was reported, and when.
    reported: (BTreeSet<Partition>, Duration),
    /// Whether it is going to look, after what it is doing.
    looks_soon: bool,
    alarm: Option<SpawnHandle>,
}

impl AntiEntropy {
    /// Compares nothing until it knows a pool.
    pub fn new(parts: AntiEntropyParts) -> AntiEntropy {
        let config = &parts.config.node.anti_entropy;
        let ms = Duration::from_millis;
        let offset = rand::Rng::random(&mut parts.env.rng(0, Purpose::Verify));
        AntiEntropy {
            started: now(),
            works: Works::new(Stores::new(Origin::AntiEntropy, parts.own, parts.replicas.clone())),
            schedule: Schedule::new(parts.own, ms(config.interval_ms), parts.is_unclean),
            throttle: Throttle::new(config.bytes_per_s_max, config.keys_per_s_max, Duration::ZERO),
            verifying: Rounds::new(ms(config.verify_interval_ms), offset),
            run: None,
            runs: 0,
            ticket: 0,
            reported: (BTreeSet::new(), Duration::ZERO),
            looks_soon: false,
            alarm: None,
            parts,
        }
    }

    fn config(&self) -> &AntiEntropyConfig {
        &self.parts.config.node.anti_entropy
    }

    /// Since it started.
    fn clock(&self) -> Duration {
        self.started.elapsed()
    }

    /// How urgent a comparison must be now.
    fn at_least(&self) -> Cause {
        let is_quiet = |hours: &crate::core::anti_entropy::QuietHours| hours.contain(self.parts.env.wall_ms());
        match self.config() {
            AntiEntropyConfig { enabled: false, .. } => Cause::Asked,
            config if config.quiet_hours.as_ref().is_some_and(is_quiet) => Cause::Marked,
            _ => Cause::Round,
        }
    }

    /// Looks at the ring, at who can be reached and at the marks, ends what has no sense any more, and goes on.
    fn look(&mut self, ctx: &mut Context<Self>) {
        if !self.works.stores.can_ask() {
            return;
        }
        let (clock, view) = (self.clock(), self.parts.ring.load_full());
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
        self.report_marks(clock);
        self.advance(ctx);
    }

    /// These partitions hold what the others hold, durably.
    fn clear(&mut self, in_sync: Vec<(Partition, Mark)>, ctx: &mut Context<Self>) {
        let cleared = in_sync.iter().filter_map(|(partition, mark)| {
            let change = self.parts.needs_sync.clear(*partition, *mark)?;
            log::info!("partition {partition} is repaired and in sync with its other primaries");
            Some(change)
        });
        let changes: Vec<_> = cleared.collect();
        if !changes.is_empty() {
            self.ticket += 1;
            self.parts.disk.submit(ctx.address().recipient(), self.ticket, Batch { changes });
        }
    }

    /// Tells the others which partitions are marked, if the coordination service says otherwise; again after a while.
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

    /// Has partitions read again whose turn it is.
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

    /// Every now and then.
    fn tick(&mut self, ctx: &mut Context<Self>) {
        self.look(ctx);
        self.verify();
    }

    /// Looks when all that was sent to it before is done.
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
        // What is under way would not be compared as it is asked for now.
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

/// A mark is off the disk, or is not: then the next start makes one exchange too many.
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
