//! Hinted handoff: delivers the writes that this node accepted as a fallback to their primaries.
//!
//! The actor periodically looks for reachable targets that have hints. For each target it reads pages of hints from
//! each local replica in turn and sends the objects. A hint is dropped once the target has persisted the object,
//! provided that the local version has not changed. After any failure the hint remains and a later round retries.
//!
//! One rate limit ([`Pace`]) covers all targets, so that a large backlog does not crowd out requests. A failing target
//! is retried with exponential backoff (`retry`). A target is also notified of writes for which no hint could be stored
//! (`missed_writes`).
//!
//! If a target is no longer a primary of the key, the object goes to all current primaries and is dropped when all have
//! acknowledged it. To find such hints, an unreachable target's hints are scanned once per ring, and again when their
//! number grows.
//!
//! A leaving store does not wait for a primary that is down. It sends the object to the other primaries, which later
//! notify the missing one.

mod delivery;
mod missed_writes;
mod report;
mod retry;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_config::Config;
use kv_core::id::{Partition, StoreId};
use kv_core::ring::StandIn;
use kv_core::transfer::Pace;
use kv_wire::message::{ToCoordinator, ToReplica};
pub use report::ReportHints;

use self::delivery::{CompletedScan, Delivery, SentHint, around, is_down, recipients};
use self::missed_writes::PendingNotices;
use self::retry::Retry;
use crate::actors::replica::messages::{HeldHint, OwnAnswer, OwnQuestion};
use crate::actors::replica::{HintGauge, Missed, Replica};
use crate::cluster::view::{SharedHealth, SharedRing};
use crate::peers::stores::{AskThrough, Origin, StoreEvent, Stores, copied_bytes, millis, store_from};
use crate::repair::transfer::Watched;
use crate::runtime::env::{Env, Moment, now};
use crate::runtime::periodic;
use crate::stats::{Counter, Stats};

/// Hints per page.
const PAGE: usize = 64;

pub struct HandoffParts {
    pub own: StoreId,
    pub config: Arc<Config>,
    pub ring: SharedRing,
    pub health: SharedHealth,
    pub presence: Watched,
    pub hints: Arc<HintGauge>,
    /// Writes for which no hint could be stored.
    pub missed: Arc<Missed>,
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub stats: Arc<Stats>,
    pub env: Env,
}

/// The hinted handoff actor.
pub struct Handoff {
    parts: HandoffParts,
    stores: Stores,
    deliveries: BTreeMap<StoreId, Delivery>,
    completed_scans: BTreeMap<StoreId, CompletedScan>,
    /// The target of each page being read, by request ID.
    scans: BTreeMap<u64, StoreId>,
    retries: BTreeMap<StoreId, Retry>,
    notices: PendingNotices,
    /// The rate limit for all targets, on a clock that starts at `began`.
    pace: Pace,
    began: Moment,
}

impl Handoff {
    /// The actor is idle until `AskThrough` gives it a connection pool.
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

    /// Abandons a target's delivery and backs off.
    fn give_up(&mut self, target: StoreId, reason: String) {
        self.deliveries.remove(&target);
        let longest = Duration::from_millis(self.parts.config.node.hints.retry_max_ms);
        let retry = Retry::after(self.retries.get(&target), reason, now(), longest);
        self.retries.insert(target, retry);
    }

    /// Continues a delivery once its page is acknowledged. Another zone may be far away, so it gets several at a time.
    fn proceed(&mut self, target: StoreId, ctx: &mut Context<Self>) {
        let Some(delivery) = self.deliveries.get_mut(&target).filter(|delivery| !delivery.is_scanning) else { return };
        let view = self.parts.ring.load();
        let zone = |store| view.ring.member(store).map(|member| &member.zone);
        let is_far = zone(target).is_some() && zone(target) != zone(self.parts.own);
        if delivery.waiting.is_empty() || is_far && delivery.arbiter < self.stores.arbiters() && delivery.has_room() {
            delivery.is_scanning = true;
            self.advance(target, ctx);
        }
    }

    /// Reads a target's next page as soon as the rate limit allows.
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
        // Partition `n` is pinned to arbiter `n`, so this addresses that arbiter's replica.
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
        (delivery.after, delivery.is_scanning) = (next, false);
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
                // A hint for a down target just waits. A redirected hint needs another pass.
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
                self.stores.ask(*store, partition, store_from(self.parts.own, question));
            }
            delivery.waiting.insert(id, waiting);
        }
        self.settle(target, settled);
        self.proceed(target, ctx);
    }

    /// Drops hints that all their recipients have persisted.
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
        self.pace.spend(copied_bytes(&answers));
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
            } else {
                self.proceed(target, ctx);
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
