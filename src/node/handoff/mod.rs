//! Handoff: delivers to returned owners what fallbacks kept for them.
//!
//! At an interval it looks for targets that are reachable and have hints waiting here. For each it reads a page of hints from each
//! Replica in turn, sends the copies, and has the Replica drop each one that the target acknowledged as durable, provided
//! that it is still the same version. Whatever goes wrong, the hint stays and the next round tries again.
//!
//! How many bytes a second leave for all targets together is limited ([`Pace`]), so that what was kept over days does not crowd out
//! requests. A target that does not take what it is sent is left alone for a while that grows (`retry`). What could not be kept for
//! a target it is told when it is back (`notices`).
//!
//! A target may have lost its place of a key to others meanwhile, or be no member any more. Then the copy goes to all who have a
//! place of it now, and is dropped when all of them have acknowledged it. To find such hints, those of a target that is not
//! reachable are looked through once for each ring, and again when there are more than were seen to wait for their target alone.
//!
//! A store that leaves the cluster does not wait for an owner that is down: the others get the copy, and tell that one later that it missed
//! something.

mod delivery;
mod missed_writes;
mod report;
mod retry;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use self::delivery::{CompletedScan, Delivery, SentHint, around, is_down, recipients};
use self::missed_writes::PendingNotices;
use self::retry::Retry;
use super::env::{Env, Moment, now};
use super::periodic;
use super::replica::messages::{HeldHint, OwnAnswer, OwnQuestion};
use super::replica::{HintGauge, Missed, Replica};
use super::stats::{Counter, Stats};
use super::stores::{AskThrough, Origin, StoreEvent, Stores, millis};
use super::transfer::Watched;
use super::view::{SharedHealth, SharedRing};
use crate::config::Config;
use crate::core::id::{Partition, StoreId};
use crate::core::ring::StandIn;
use crate::core::transfer::Pace;
use crate::wire::message::{ToCoordinator, ToReplica};

pub use report::ReportHints;

/// Hints delivered at once to one target.
const PAGE: usize = 64;

/// What a Handoff is made of.
pub struct HandoffParts {
    /// This store.
    pub own: StoreId,
    /// Timing.
    pub config: Arc<Config>,
    /// The ring.
    pub ring: SharedRing,
    /// Who is reachable.
    pub health: SharedHealth,
    /// Who is live, as the coordination service has it.
    pub presence: Watched,
    /// What waits here.
    pub hints: Arc<HintGauge>,
    /// What could not be kept.
    pub missed: Arc<Missed>,
    /// Who holds it.
    pub replicas: Arc<Vec<Addr<Replica>>>,
    /// What it counts.
    pub stats: Arc<Stats>,
    /// Its surroundings.
    pub env: Env,
}

/// The actor.
pub struct Handoff {
    parts: HandoffParts,
    stores: Stores,
    deliveries: BTreeMap<StoreId, Delivery>,
    /// When all hints of a target were last looked through without leaving any that goes to others.
    completed_scans: BTreeMap<StoreId, CompletedScan>,
    /// The targets of the pages that are being read.
    scans: BTreeMap<u64, StoreId>,
    /// Targets that did not take what they were sent last.
    retries: BTreeMap<StoreId, Retry>,
    notices: PendingNotices,
    /// How fast all of them are served, by the time since this began.
    pace: Pace,
    began: Moment,
}

impl Handoff {
    /// Delivers nothing until it knows a pool.
    pub fn new(parts: HandoffParts) -> Handoff {
        let pace = Pace::new(parts.config.node.hints.bytes_per_s_max, Duration::ZERO);
        Handoff {
            stores: Stores::new(Origin::Handoff, parts.own, parts.replicas.clone()),
            parts,
            deliveries: BTreeMap::new(),
            completed_scans: BTreeMap::new(),
            scans: BTreeMap::new(),
            retries: BTreeMap::new(),
            notices: PendingNotices::new(),
            pace,
            began: now(),
        }
    }

    fn round(&mut self) {
        if !self.stores.can_ask() {
            return;
        }
        let late = self.deliveries.iter().filter(|(_, delivery)| delivery.deadline <= now());
        let late: Vec<StoreId> = late.map(|(target, _)| *target).collect();
        late.into_iter().for_each(|target| self.give_up(target, "delivery timed out".into()));
        let deliveries = &self.deliveries;
        self.scans.retain(|_, target| deliveries.contains_key(target));
        let (reachable, epoch) = (self.parts.health.load_full(), self.parts.ring.load().ring.epoch);
        let backlogs = self.parts.hints.backlogs();
        let targets: BTreeSet<StoreId> = backlogs.targets().map(|(target, _)| target).collect();
        self.completed_scans.retain(|target, _| targets.contains(target));
        self.retries.retain(|target, _| targets.contains(target));
        for (target, backlog) in backlogs.targets() {
            let look = self.completed_scans.get(&target);
            let is_due = reachable.binary_search(&target).is_ok()
                || look.is_none_or(|look| look.is_due_again(epoch, backlog.keys, now()));
            let may_be_tried = self.retries.get(&target).is_none_or(|retry| retry.at <= now());
            if is_due && may_be_tried && !self.deliveries.contains_key(&target) {
                self.deliveries.insert(target, Delivery::new(epoch, now(), self.deadline()));
                self.scan(target);
            }
        }
        self.send_notices(&reachable);
    }

    /// A target does not take what it is sent: it is left alone for a while.
    fn give_up(&mut self, target: StoreId, reason: String) {
        self.deliveries.remove(&target);
        let longest = Duration::from_millis(self.parts.config.node.hints.retry_max_ms);
        let retry = Retry::after(self.retries.get(&target), reason, now(), longest);
        self.retries.insert(target, retry);
    }

    /// Reads the next page for a target as soon as the pace allows it.
    fn advance(&mut self, target: StoreId, ctx: &mut Context<Self>) {
        let wait = self.pace.wait(self.began.elapsed());
        if wait.is_zero() {
            return self.scan(target);
        }
        let deadline = self.deadline() + wait;
        if let Some(delivery) = self.deliveries.get_mut(&target) {
            delivery.deadline = deadline;
            ctx.run_later(wait, move |this, ctx| this.advance(target, ctx));
        }
    }

    fn deadline(&self) -> Moment {
        now() + Duration::from_millis(self.parts.config.node.timing.request_timeout_ms)
    }

    /// Reads the next page for a target.
    fn scan(&mut self, target: StoreId) {
        let deadline = self.deadline();
        let Some(delivery) = self.deliveries.get_mut(&target) else { return };
        if delivery.arbiter >= self.stores.arbiters() {
            if let Some(look) = delivery.ended(now()) {
                self.completed_scans.insert(target, look);
            }
            self.deliveries.remove(&target);
            return;
        }
        delivery.deadline = deadline;
        let (id, after) = (self.stores.number(), delivery.after.clone());
        self.scans.insert(id, target);
        // Each arbiter has the partition of its own number.
        let partition = Partition(delivery.arbiter as u16);
        self.stores.ask_own(partition, OwnQuestion::ScanHints { id, target, after, limit: PAGE });
        self.stores.send();
    }

    fn deliver(&mut self, target: StoreId, hints: Vec<HeldHint>, next: Option<Bytes>, ctx: &mut Context<Self>) {
        let node = &self.parts.config.node;
        let deadline_ms = millis(node.reap.cut(node.timing.request_timeout()));
        let (view, reachable) = (self.parts.ring.load_full(), self.parts.health.load_full());
        let Some(delivery) = self.deliveries.get_mut(&target) else { return };
        if next.is_none() {
            delivery.arbiter += 1;
        }
        delivery.after = next;
        let mut settled = vec![];
        let presence = self.parts.presence.borrow().clone();
        let leaves = view.ring.stands_in(self.parts.own) != StandIn::InTurn;
        for HeldHint { key, object, clock } in hints {
            let (mut to, mut is_redirected) = recipients(&view, self.parts.own, target, &key);
            let mut missing = vec![];
            let is_away = |store: StoreId| is_down(store, &reachable, presence.as_deref());
            if leaves
                && to.iter().copied().any(is_away)
                && let Some(around) = around(&view, self.parts.own, &key, is_away)
            {
                ((to, missing), is_redirected) = (around, true);
            }
            if to.iter().any(|store| reachable.binary_search(store).is_err()) {
                // One whose target is merely down waits for that; one that goes to others is to be looked for again.
                delivery.leaves_some |= is_redirected || leaves;
                delivery.kept += u64::from(!is_redirected);
                continue;
            }
            let partition = view.ring.partition_of(&key);
            let epoch = view.ring.since(partition);
            let bytes = (key.name.len() + object.len()) as u64;
            self.pace.spend(bytes * to.len() as u64);
            let (id, waiting) = (self.stores.number(), SentHint { key, clock, bytes, to, is_redirected, missing });
            if waiting.to.is_empty() {
                settled.push(waiting);
                continue;
            }
            for store in &waiting.to {
                let (key, object) = (waiting.key.clone(), object.clone());
                let question = ToReplica::Store { id, epoch, deadline_ms, key, object, hint: None };
                self.stores.ask(*store, partition, question);
            }
            delivery.waiting.insert(id, waiting);
        }
        let is_empty = self.stores.is_empty();
        self.settle(target, settled);
        if is_empty {
            self.advance(target, ctx);
        }
    }

    /// These are durable wherever they belong.
    fn settle(&mut self, target: StoreId, settled: Vec<SentHint>) {
        let view = self.parts.ring.load_full();
        for SentHint { key, clock, is_redirected, missing, .. } in settled {
            if is_redirected {
                self.parts.stats.count(Counter::HintsRedirected);
            }
            let partition = view.ring.partition_of(&key);
            missing.into_iter().for_each(|target| self.stores.ask_own(partition, OwnQuestion::Note { target }));
            self.stores.ask_own(partition, OwnQuestion::HandedOff { key, target, clock });
        }
        self.stores.send();
    }

    fn acknowledged(&mut self, from: StoreId, answers: Vec<ToCoordinator>, ctx: &mut Context<Self>) {
        let node = self.parts.ring.load().ring.node_of(from);
        let mut settled: BTreeMap<StoreId, Vec<SentHint>> = BTreeMap::new();
        let mut refused: BTreeMap<StoreId, String> = BTreeMap::new();
        for answer in answers {
            let (id, result) = match answer {
                ToCoordinator::Stored { id, result, .. } => (id, result),
                ToCoordinator::Failed { id, error } => (id, Err(error)),
                _ => continue,
            };
            if result.is_ok() && self.on_notice_acknowledged(id) {
                continue;
            }
            let Some((target, delivery)) = self.deliveries.iter_mut().find(|(_, d)| d.waiting.contains_key(&id)) else {
                continue;
            };
            let settled = settled.entry(*target).or_default();
            match result {
                Ok(()) => {
                    self.retries.remove(target);
                    settled.extend(delivery.acknowledged(id, from));
                }
                Err(error) => {
                    delivery.waiting.remove(&id);
                    delivery.leaves_some = true;
                    refused.insert(*target, format!("node {node} rejected a hint: {error}"));
                }
            }
        }
        for (target, settled) in settled {
            self.settle(target, settled);
            if let Some(reason) = refused.remove(&target) {
                log::info!("{reason}");
                self.give_up(target, reason);
            } else if self.deliveries.get(&target).is_some_and(|delivery| delivery.waiting.is_empty()) {
                self.advance(target, ctx);
            }
        }
    }
}

impl Actor for Handoff {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let interval = Duration::from_millis(self.parts.config.node.timing.handoff_interval_ms);
        periodic::repeat(ctx, interval, 50, |this, _| this.round());
    }
}

impl Handler<AskThrough> for Handoff {
    type Result = ();

    fn handle(&mut self, through: AskThrough, ctx: &mut Context<Self>) {
        self.stores.connect(through.0, ctx.address().recipient());
    }
}

impl Handler<StoreEvent> for Handoff {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, ctx: &mut Context<Self>) {
        match event {
            StoreEvent::Answers { from, answers } => self.acknowledged(from, answers, ctx),
            StoreEvent::Own(answers) => {
                for answer in answers {
                    if let OwnAnswer::Hints { id, hints, next } = answer
                        && let Some(target) = self.scans.remove(&id)
                    {
                        self.deliver(target, hints, next, ctx);
                    }
                }
            }
            StoreEvent::Silent { .. } => {}
            StoreEvent::Refused { from, .. } | StoreEvent::Lost { from } => {
                let node = self.parts.ring.load().ring.node_of(from);
                let cut = self.deliveries.iter().filter(|(_, delivery)| delivery.waits_for(from));
                let cut: Vec<StoreId> = cut.map(|(target, _)| *target).collect();
                cut.into_iter().for_each(|target| self.give_up(target, format!("lost the connection to node {node}")));
            }
        }
    }
}
