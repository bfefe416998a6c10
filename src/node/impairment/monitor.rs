//! The task that measures this node, exchanges health reports, and acts on the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kv_coordination::nookeeper::Nookeeper;
use kv_core::id::{NodeId, StoreId};
use kv_core::impairment::{Detector, Fitness, Impairment, ROUND, Ranking};
use kv_core::mutant;
use kv_core::recovery::BrokenLinks;
use kv_core::sync::lock;
use kv_storage::{Batch, Space};
use kv_wire::peer::{PeerMessage, PeerRequest};
use tokio::time::sleep_until;

use crate::actors::coordinator::messages::RankingChanged;
use crate::groups::Services;
use crate::runtime::env::now;
use crate::stats::Counter;

const TICKS_PER_ROUND: u32 = 4;
/// A timer on an idle event loop can be this late.
const TIMER_RESOLUTION: Duration = Duration::from_millis(2);
/// A healthy node reports to this many peers before and after it, in the order of their store IDs.
const NEIGHBOURS_PER_SIDE: usize = 2;
/// A group commit that takes this long counts as an fsync. A shorter one may only be large.
const HUNG_WRITE: Duration = Duration::from_secs(2);
/// The coordination leader resigns after this many rounds without trusted links to a majority of the voters.
const DISCONNECTED_ROUNDS_MAX: u32 = 5;
/// In [`Space::Meta`]. It is only ever removed.
const PROBE_KEY: &[u8] = b"fsync-probe";

pub(crate) struct Monitor {
    services: Arc<Services>,
    nookeeper: Option<Nookeeper>,
    detector: Detector,
    announced: Impairment,
    /// The peers that have been sent the announced fitness.
    informed: BTreeSet<StoreId>,
    /// What the Coordinators were last sent.
    applied: RankingChanged,
    copied_bytes: u64,
    disconnected_rounds: u32,
}

impl Monitor {
    pub fn new(services: Arc<Services>, nookeeper: Option<Nookeeper>) -> Monitor {
        Monitor {
            detector: Detector::new(services.store()),
            services,
            nookeeper,
            announced: Impairment::default(),
            informed: BTreeSet::new(),
            applied: RankingChanged::default(),
            copied_bytes: 0,
            disconnected_rounds: 0,
        }
    }

    pub async fn run(mut self) {
        loop {
            let round_end = now() + ROUND;
            let mut loop_delay = Duration::ZERO;
            while now() < round_end {
                self.update().await;
                let due = now() + ROUND / TICKS_PER_ROUND;
                sleep_until(due).await;
                loop_delay += due.elapsed().saturating_sub(TIMER_RESOLUTION) / TICKS_PER_ROUND;
                for (from, report) in std::mem::take(&mut *lock(&self.services.node.inner.impairments.inbox)) {
                    self.detector.on_report(from, report);
                }
            }
            self.end_round(loop_delay);
        }
    }

    fn end_round(&mut self, loop_delay: Duration) {
        let Services { node, disk, gate, .. } = &*self.services;
        let view = node.ring.load();
        let reachable = node.inner.health.load();
        let members = view.ring.members().iter().filter(|member| member.node != NodeId::NONE);
        let peers = members.map(|member| member.store).filter(|store| *store != node.start.store);
        let mut measurements = node.stats.delays.take(peers.clone(), &reachable);
        measurements.links = node.stats.links.take(peers);
        for store in self.nookeeper.iter().flat_map(Nookeeper::unreachable_stores) {
            measurements.links.entry(store).and_modify(|sample| sample.lacks_coordination_link = true);
        }
        measurements.loop_delay = loop_delay;
        measurements.fsync = measurements.fsync.max(Some(disk.delay()).filter(|delay| *delay >= HUNG_WRITE));
        let counters = [Counter::TransferBytes, Counter::DrainSentBytes, Counter::ExchangeBytes];
        let copied_bytes = counters.map(|counter| node.stats.counted(counter)).iter().sum::<u64>()
            + node.stats.copying.snapshot_bytes_sent();
        measurements.copied_bytes += copied_bytes - std::mem::replace(&mut self.copied_bytes, copied_bytes);
        self.detector.on_round(measurements, &view.ring);
        self.disconnected_rounds = if self.reaches_voters() { 0 } else { self.disconnected_rounds.saturating_add(1) };

        let mut broken = BrokenLinks::default();
        for (observer, peer, fault) in self.detector.link_faults() {
            broken.add(view.ring.node_of(observer), view.ring.node_of(peer), fault);
            if observer == node.start.store {
                // The other end may not see the fault.
                self.informed.remove(&peer);
            }
        }
        *lock(&node.inner.impairments.broken_links) = broken;

        if self.detector.needs_fsync() && gate.is_open() && disk.waiting_bytes() == 0 {
            let mut batch = Batch::default();
            batch.remove(Space::Meta, PROBE_KEY);
            drop(disk.submit_awaited(batch));
        }
        if self.detector.report(self.announced.clone()).concerns_all() {
            self.informed.clear();
        }
        for neighbour in neighbours(node.start.store, &reachable) {
            self.informed.remove(neighbour);
        }
    }

    async fn update(&mut self) {
        let Services { node, presence, gate, .. } = &*self.services;
        let cordoned = presence.borrow().as_ref().is_some_and(|presence| presence.is_cordoned(node.config.node.id));
        let rejects_writes = !gate.is_open();
        let own = Impairment { cordoned, rejects_writes, ..self.detector.impairment().clone() };
        let ranking = Arc::new(self.detector.ranking(&own));
        self.steer_coordination_service(&ranking);
        node.inner.impairments.ranking.store(ranking);

        let is_yielding = own.is_yielding();
        // The next primary's claims would leave a round that has skipped its own with an unknown outcome.
        let must_wait = is_yielding && !self.announced.is_yielding() && self.begin_yielding().await;
        if !must_wait {
            if own.fitness() != self.announced.fitness() {
                log_change(&own);
                self.informed.clear();
            } else if own.rejects_writes != self.announced.rejects_writes {
                self.informed.clear();
            }
            self.announced = own;
        }
        let change = RankingChanged { ranking: Arc::new(self.detector.ranking(&self.announced)), is_yielding };
        if change != self.applied {
            for coordinator in self.services.node.coordinators.iter() {
                coordinator.do_send(change.clone());
            }
            self.applied = change;
        }
        self.send_reports();
    }

    /// Makes all further rounds claim their keys. Returns whether any earlier one is still running.
    async fn begin_yielding(&mut self) -> bool {
        self.applied.is_yielding = true;
        let asked = self.services.node.coordinators.iter().map(|coordinator| coordinator.send(self.applied.clone()));
        join_all(asked).await.contains(&Ok(true)) && !mutant!(KeepClaimsWhileSlow)
    }

    fn send_reports(&mut self) {
        let node = &self.services.node;
        let reachable = node.inner.health.load();
        self.informed.retain(|peer| reachable.binary_search(peer).is_ok());
        for &peer in reachable.iter().filter(|peer| self.informed.insert(**peer)) {
            let request = PeerRequest::Health(Box::new(self.detector.report(self.announced.clone())));
            node.peer_caller(0).tell(peer, PeerMessage { id: 0, request });
        }
    }

    fn reaches_voters(&self) -> bool {
        let Some(nookeeper) = &self.nookeeper else { return true };
        let ranking = self.services.node.ranking();
        let is_trusted = |store| self.services.is_reachable(0, store) && ranking.fitness(store) != Fitness::Unreliable;
        let voters = nookeeper.voters();
        2 * voters.keys().filter(|voter| is_trusted(voter.store)).count() > voters.len()
    }

    /// The Raft replica leaves the leadership to a fitter voter, unless that election would need this node's slow vote.
    /// It also does so if the voters hear its heartbeats, but cannot send it requests or receive large appends.
    fn steer_coordination_service(&self, ranking: &Ranking) {
        let Some(nookeeper) = &self.nookeeper else { return };
        let own = self.services.store();
        let has_successor = || {
            let voters = nookeeper.voters();
            let view = self.services.node.ring.load();
            let is_voter = |node: NodeId| voters.values().any(|voter| voter.node == node.0);
            let rank = |store| self.detector.rank_voter(store, ranking, &view.ring, is_voter);
            let is_reachable = |store| self.services.is_reachable(0, store);
            let is_running = |store| is_reachable(store) || self.detector.is_reached_by_a_peer(store);
            let stores = || voters.keys().map(|voter| voter.store);
            let electors = stores().filter(|store| is_running(*store) && ranking.fitness(*store) != Fitness::Slow);
            2 * electors.count() > voters.len() && stores().any(|store| is_reachable(store) && rank(store) < rank(own))
        };
        let others_can_elect = || {
            let voters = nookeeper.voters();
            let others = voters.keys().filter(|voter| voter.store != own);
            2 * others.filter(|voter| ranking.fitness(voter.store) != Fitness::Isolated).count() > voters.len()
        };
        let is_disconnected = self.disconnected_rounds >= DISCONNECTED_ROUNDS_MAX && others_can_elect();
        nookeeper.avoid_leadership(is_disconnected || ranking.fitness(own) != Fitness::Healthy && has_successor());
    }
}

/// `peers` must be sorted. The result may have repetitions.
fn neighbours(own: StoreId, peers: &[StoreId]) -> impl Iterator<Item = &StoreId> {
    let (before, after) = peers.split_at(peers.partition_point(|peer| *peer < own));
    let circle = after.iter().chain(before);
    circle.clone().take(NEIGHBOURS_PER_SIDE).chain(circle.rev().take(NEIGHBOURS_PER_SIDE))
}

fn log_change(own: &Impairment) {
    const EFFECT: &str = "other nodes take over its leaderships and order its keys";
    if own.fitness() == Fitness::Isolated {
        log::warn!("this node's links to most nodes are one-way, cut or keep breaking; {EFFECT}");
    } else if let Some(slowness) = own.slow {
        log::warn!("this node is slow: {slowness}; {EFFECT}");
    } else if own.cordoned {
        log::info!("this node is cordoned; {EFFECT}");
    } else if let Some(peer) = own.bad_links.first() {
        log::warn!("this node's link to node {peer} is cut or slow; {EFFECT}");
    } else {
        log::info!("this node is healthy and not cordoned, and takes its share of the requests again");
    }
}
