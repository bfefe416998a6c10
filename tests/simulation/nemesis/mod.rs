//! The nemesis: schedules and injects faults.
//!
//! Each fault has its own number and RNG, so omitting one ([`Part`]) does not change the others.

mod destruction;
mod impairment;
mod jitter;
mod kind;
mod network;
mod strike;

use std::time::Duration;

use destruction::Snapshots;
use jitter::Jitter;
use kv_checkers::history::{Fault, What};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::cluster::SimCluster;
use crate::hosts::{Pair, pairs, repair};
use crate::operator::Desk;
use crate::shrink::Part;
pub use impairment::Impairment;
pub use kind::{CLOCK_JUMP_MS, CLOCK_STEP_MS_MAX, Kind, LeaderFault};
pub use network::{Directions, NetworkFault};

/// The shortest pause between two faults.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// Before this time, the shards have written no checkpoint.
const DESTRUCTION_START: Duration = Duration::from_secs(5);
const SNAPSHOT_GAP_MAX: Duration = Duration::from_millis(600);
/// The number of Raft voters. They are the first nodes.
pub const VOTERS: usize = 3;
/// The minimum message latency in a healthy network.
pub const LATENCY_MIN: Duration = Duration::from_millis(1);
/// The maximum message latency in a healthy network.
pub const LATENCY_MAX: Duration = Duration::from_millis(10);
/// The maximum message latency on a slow link.
const LATE_MAX: Duration = Duration::from_millis(400);

/// Which faults the nemesis injects, and how often.
#[derive(Clone, Debug)]
pub struct Temper {
    /// The longest pause between two faults.
    pub pause_max: Duration,
    /// The minimum duration of a fault.
    pub fault_min: Duration,
    /// The maximum duration of a fault.
    pub fault_max: Duration,
    /// If set, faults occur one at a time, each followed by this fault-free period.
    pub rest: Option<Duration>,
    /// The faults to draw from. Repeating an entry increases its weight.
    pub faults: Vec<Kind>,
    /// A wipe or rollback to apply once, to one store. That is the most that a write quorum of two tolerates.
    pub forget: Option<Fault>,
    /// How often faults of [`Kind::DESTRUCTIVE`] may occur.
    pub destructive_max: usize,
    pub bursts: Option<Bursts>,
    /// Whether the latency between nodes keeps changing. Not for plans with faults that set a link's latency.
    pub jitter: bool,
}

/// Groups faults into bursts, each preceded by a period without faults. Failed disks are repaired before that period.
#[derive(Clone, Copy, Debug)]
pub struct Bursts {
    /// Faults per burst.
    pub size: u64,
    pub calm: Duration,
}

/// The action that ends a fault.
#[derive(Debug)]
enum Ending {
    Never,
    /// Takes the next snapshot, or restores them all.
    Snapshots(Snapshots),
    Restart(Vec<usize>),
    Repair(Vec<Pair>),
    /// Repairs the links, except that to the transactional bucket's leader.
    RepairFollowers(Vec<Pair>),
    Release(Vec<Pair>),
    ClearNetworkFaults,
    /// Turns a slow link into a partition.
    Silence(String, String),
    /// Restores a link with normal latency.
    Quicken(String, String),
    QuickenAll(String, Vec<String>),
    /// Stops a node, and restores the latency of its links to these hosts.
    PowerLoss(usize, Vec<String>),
    Majority(Box<Ending>),
    /// Steps the wall clocks of these nodes by this many milliseconds.
    StepClocks(Vec<usize>, i64),
    Resume(usize),
    HealthyDisk(usize),
    /// Restarts the node, because a replica whose disk has failed accepts no writes until then.
    RepairDisk(usize),
}

/// Injects faults deterministically from a seed.
pub struct Nemesis {
    temper: Temper,
    part: Part,
    seed: u64,
    /// The RNG of the latest fault.
    rng: StdRng,
    /// The number of faults so far, including omitted ones.
    pub strikes: u64,
    clients: Vec<String>,
    next: Duration,
    endings: Vec<(Duration, Ending)>,
    forgotten: bool,
    lost_disks: usize,
    remembered: Option<usize>,
    jitter: Option<Jitter>,
    starved: Option<usize>,
    next_clock_step: Duration,
    /// The index of the transactional bucket's latest known leader.
    pub bucket_leader: Option<usize>,
}

impl Nemesis {
    pub fn new(seed: u64, temper: Temper, part: Part, clients: Vec<String>) -> Nemesis {
        let seed = seed ^ 0x6e65_6d65_7369_7300;
        let (rng, next) = (StdRng::seed_from_u64(seed), Duration::MAX);
        let (strikes, endings) = (0, vec![]);
        let jitter = temper.jitter.then(|| Jitter::new(seed));
        Nemesis {
            temper,
            part,
            seed,
            rng,
            strikes,
            clients,
            next,
            endings,
            forgotten: false,
            lost_disks: 0,
            remembered: None,
            jitter,
            starved: None,
            next_clock_step: Duration::ZERO,
            bucket_leader: None,
        }
    }

    /// Schedules the first fault a second, or one calm period, after `now`.
    pub fn begin(&mut self, now: Duration) {
        self.next = now + self.temper.bursts.map_or(Duration::from_secs(1), |bursts| bursts.calm);
    }

    /// The simulated time at which the next fault is due.
    pub fn next_fault(&self) -> Duration {
        self.next
    }

    /// Whether every fault that it has injected has ended.
    pub fn is_idle(&self) -> bool {
        self.endings.is_empty()
    }

    /// Ends and starts the faults that are due.
    pub fn tick(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster) {
        let now = sim.elapsed();
        if let Some(jitter) = &mut self.jitter {
            jitter.tick(sim, cluster);
        }
        self.starve(cluster, now);
        let (due, later) = self.endings.drain(..).partition(|(at, _)| *at <= now);
        self.endings = later;
        for (_, ending) in due {
            if let Some(next) = self.end(sim, cluster, ending) {
                let lasts = match next {
                    // The partition lasts long enough for the node's session to expire.
                    Ending::Quicken(..) => cluster.session().mul_f64(1.5),
                    _ => self.snapshot_gap(&next).unwrap_or_else(|| self.lasting()),
                };
                self.endings.push((now + lasts, next));
            }
        }
        if let Some(bursts) = self.completed_burst()
            && (!self.endings.is_empty() || cluster.nodes.iter().any(|node| node.machine.is_restarting()))
        {
            self.next = now + bursts.calm;
        }
        if now < self.next {
            return;
        }
        self.strikes += 1;
        self.rng = StdRng::seed_from_u64(self.seed ^ (self.strikes << 32));
        let pause = self.between(PAUSE_MIN, self.temper.pause_max);
        let ends = now + self.lasting();
        self.next = self.temper.rest.map_or(now + pause, |rest| ends + rest);
        if let Some(bursts) = self.completed_burst() {
            self.next = now + bursts.calm;
        }
        let name = format!("strike{}", self.strikes);
        let Some(&kind) = self.temper.faults.choose(&mut self.rng).filter(|_| self.part.has(&name)) else { return };
        let is_destructive = Kind::DESTRUCTIVE.contains(&kind) || Kind::METADATA_ROLLBACKS.contains(&kind);
        if is_destructive && (self.temper.destructive_max == 0 || now < DESTRUCTION_START) {
            return;
        }
        let ending = self.strike(sim, cluster, kind);
        self.temper.destructive_max -= usize::from(is_destructive && ending.is_some());
        cluster.recorder.record(What::Struck(format!("{name}: {kind:?} {}", describe(&ending))));
        if ending.is_some() || kind.is_instant() && !cluster.may_stop().is_empty() {
            cluster.recorder.count(kind.label());
        }
        if let Some(ending) = ending {
            let ends = self.snapshot_gap(&ending).map_or(ends, |gap| now + gap);
            self.endings.push((ends, ending));
        }
    }

    /// The time until the next node's snapshot, if `ending` takes one.
    fn snapshot_gap(&mut self, ending: &Ending) -> Option<Duration> {
        let is_due = matches!(ending, Ending::Snapshots(snapshots) if !snapshots.is_complete());
        is_due.then(|| self.between(Duration::ZERO, SNAPSHOT_GAP_MAX))
    }

    /// The burst settings, if the latest fault was the last of its burst.
    fn completed_burst(&self) -> Option<Bursts> {
        self.temper.bursts.filter(|bursts| self.strikes.is_multiple_of(bursts.size))
    }

    /// Carries out the operator's requests to kill a node and keep it down, or to revive one.
    pub fn obey(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster, desk: &Desk, fault: Fault) {
        for id in desk.doomed.take() {
            let node = id.0 as usize - 1;
            // Restart first, so that the fault is also recorded for a node that is already down.
            cluster.restart(sim, node);
            cluster.stop(sim, node, fault, &mut self.rng);
            cluster.nodes[node].is_dead = true;
            desk.dead.borrow_mut().insert(id);
            if let Some(store) = cluster.nodes[node].machine.store().filter(|_| fault == Fault::Gone) {
                cluster.census.give_up(store);
            }
        }
        for id in desk.revived.take() {
            let node = id.0 as usize - 1;
            cluster.nodes[node].is_dead = false;
            cluster.restart(sim, node);
            desk.dead.borrow_mut().remove(&id);
        }
    }

    /// Ends every fault. Disks that fail outside [`Bursts`] recover only with `restart_all`. A destructive run
    /// leaves stopped nodes and failed disks to the operator.
    pub fn relent(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster, restart_all: bool) {
        for (_, ending) in std::mem::take(&mut self.endings) {
            let mut ending = Some(ending);
            while let Some(this) = ending {
                if cluster.plan.is_destructive() && matches!(this, Ending::Restart(_) | Ending::RepairDisk(_)) {
                    break;
                }
                ending = self.end(sim, cluster, this);
            }
        }
        let hosts = self.hosts(cluster);
        for (a, b) in pairs(&hosts) {
            sim.repair(a.as_str(), b.as_str());
            sim.release(a.as_str(), b.as_str());
        }
        // A replica whose disk has failed accepts no writes until it restarts.
        for node in 0..cluster.nodes.len() {
            if restart_all && cluster.may_stop().contains(&node) {
                cluster.stop(sim, node, Fault::Crash, &mut self.rng);
            }
            cluster.nodes[node].machine.slow_disk(1);
            if !cluster.plan.is_destructive() {
                cluster.restart(sim, node);
            }
        }
    }

    /// Ends a fault, or advances it to its next stage and returns the ending of that stage.
    fn end(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster, ending: Ending) -> Option<Ending> {
        match ending {
            Ending::Never => {}
            Ending::ClearNetworkFaults => kv_simulated_net::clear_faults(),
            Ending::Snapshots(snapshots) => return Some(self.advance_snapshots(sim, cluster, snapshots)),
            Ending::Silence(a, b) => {
                sim.partition(a.as_str(), b.as_str());
                return Some(Ending::Quicken(a, b));
            }
            Ending::Quicken(a, b) => {
                sim.set_link_latency(a.as_str(), b.as_str(), LATENCY_MIN);
                sim.set_link_max_message_latency(a.as_str(), b.as_str(), LATENCY_MAX);
                cluster.delay_between_zones(sim, &a, &b);
                sim.repair(a.as_str(), b.as_str());
            }
            Ending::QuickenAll(host, peers) => {
                for peer in peers {
                    self.end(sim, cluster, Ending::Quicken(host.clone(), peer));
                }
            }
            Ending::PowerLoss(node, peers) => {
                cluster.stop(sim, node, Fault::PowerLoss, &mut self.rng);
                self.end(sim, cluster, Ending::QuickenAll(cluster.nodes[node].machine.name.clone(), peers));
                return Some(Ending::Restart(vec![node]));
            }
            Ending::Majority(ending) => {
                cluster.recorder.record(What::MajorityBack);
                return self.end(sim, cluster, *ending);
            }
            Ending::Restart(nodes) => nodes.into_iter().for_each(|node| cluster.restart(sim, node)),
            Ending::Repair(cut) => repair(sim, &cut),
            Ending::RepairFollowers(cut) => {
                let leader = self.bucket_leader.map(|node| &cluster.nodes[node].machine.name);
                let (later, now) = cut.into_iter().partition(|(_, peer)| Some(peer) == leader);
                self.end(sim, cluster, Ending::Repair(now));
                return Some(Ending::Repair(later));
            }
            Ending::Release(held) => held.iter().for_each(|(a, b)| sim.release(a.as_str(), b.as_str())),
            Ending::StepClocks(nodes, step_ms) => {
                for node in nodes {
                    cluster.nodes[node].machine.step_clock(sim, step_ms);
                }
            }
            Ending::Resume(node) => {
                self.starved = None;
                cluster.nodes[node].machine.set_paused(false);
            }
            Ending::HealthyDisk(node) => cluster.nodes[node].machine.slow_disk(1),
            Ending::RepairDisk(node) => self.reboot(sim, cluster, node, Fault::Crash),
        }
        None
    }

    fn reboot(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster, node: usize, fault: Fault) {
        if cluster.may_stop().contains(&node) {
            cluster.stop(sim, node, fault, &mut self.rng);
            cluster.restart(sim, node);
        }
    }

    /// Draws a fault's duration.
    fn lasting(&mut self) -> Duration {
        self.between(self.temper.fault_min, self.temper.fault_max)
    }

    fn between(&mut self, least: Duration, most: Duration) -> Duration {
        Duration::from_millis(self.rng.random_range(least.as_millis() as u64..=most.as_millis() as u64))
    }

    fn hosts(&self, cluster: &SimCluster) -> Vec<String> {
        cluster.nodes.iter().map(|node| node.machine.name.clone()).chain(self.clients.iter().cloned()).collect()
    }
}

fn describe(ending: &Option<Ending>) -> String {
    ending.as_ref().map_or("at once".into(), |ending| format!("until {ending:?}"))
}
