//! A cluster of complete nodes on a simulated network. They use the same actors, frames, timeouts and coordination
//! service as a real process, on top of an instrumented drive.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kv_checkers::history::{Fault, What};
use kv_config::{Config, NodeEntry, SyncPolicy};
use kv_coordination::registry::{STORES, StoreRecord};
use kv_core::bucket::{BucketMap, BucketSettings, CollectionMode, Conflict, Locality};
use kv_core::id::{NodeId, StoreId};
use kv_node::cluster::bootstrap::Ending;
use kv_wire::tls::Tls;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::explore::census::Census;
use crate::explore::{cluster_clients, databases, fsync};
use crate::home::{Copy, Drive};
use crate::machine::{Machine, Options};
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::sessions::Sessions;

/// The last-write-wins bucket.
pub const LWW: &str = "lww";
/// The bucket with `collections = merge`: Redis database 1.
pub const MERGE: &str = "db1";
/// The Redis database whose bucket has `transactions = true`.
pub const TRANSACTIONAL_DATABASE: u32 = 2;

pub const NAME: &str = "simulation";
/// The native protocol's port.
pub const PORT: u16 = 8000;
/// The Redis protocol's port.
pub const RESP_PORT: u16 = 6380;
/// How long a node stays down after leaving the ring.
const AWAY: Duration = Duration::from_secs(1);
/// The address of the machine that runs on a copied drive.
pub const COPY: &str = "copy:8000";

impl Plan {
    /// `tls` is the nodes' certificate file, if TLS and authentication are required.
    fn config(&self, id: u32, tls: Option<PathBuf>) -> Config {
        let mut config = Config::default();
        config.cluster.name = NAME.into();
        config.cluster.partitions = 16;
        config.cluster.buckets = self.buckets();
        // A run must not depend on the memory of the machine.
        config.node.storage.cache_bytes = Some(if self.has_slow_reads { 0 } else { 128 << 20 });
        config.node.limits.is_value_limit_auto = false;
        config.node.resp.redirects = self.has_cluster_clients;
        if let Some(interval_ms) = self.fsync_interval_ms {
            config.node.storage.sync = SyncPolicy::Interval;
            config.node.storage.sync_interval_ms = interval_ms;
        }
        let entry = |id: u32| {
            let mut owner = NodeEntry::new(NodeId(id), format!("n{id}:{PORT}"));
            owner.zone = self.zones.map_or(owner.zone, |zones| format!("z{}", zones.of(id)));
            if id > self.nodes { NodeEntry { weight: 0, ..owner } } else { owner }
        };
        config.cluster.nodes = (1..=self.node_count()).map(entry).collect();
        if let Some(zones) = self.zones {
            (config.cluster.replication, config.cluster.partitions) = (zones.replication, 4);
        }
        if self.transactions.is_some() {
            // The bucket uses one partition, and the others only slow down a run.
            config.cluster.partitions = 8;
        }
        if let Some(exploration) = &self.exploration {
            config.cluster.partitions = exploration.partitions;
            config.cluster.replication = exploration.replication;
        }
        if self.has_databases {
            config.node.resp.databases = databases::ALL;
        }
        let coordination = &mut config.cluster.coordination;
        coordination.bootstrap = true;
        coordination.is_address_new = true;
        if self.links.is_none() {
            // Short timeouts, so that sessions expire and leaders are elected within a run.
            coordination.heartbeat_ms = 150;
            coordination.election_timeout_ms = self.election_ms;
            coordination.session_timeout_ms = self.session_ms;
            config.node.timing.request_timeout_ms = 2000;
        }
        coordination.snapshot_every = 100;
        coordination.auto_remove_after_ms = self.auto_remove_ms;
        coordination.replace_after_ms = Some(0);
        config.node.id = NodeId(id);
        config.node.listen = format!("0.0.0.0:{PORT}");
        config.node.advertise = format!("n{id}:{PORT}");
        config.node.timing.handoff_interval_ms = 500;
        config.node.transfer.sweep_interval_ms = 2000;
        // Transfers are unthrottled, so that partitions move while other events are happening.
        (config.node.transfer.busy_percent_max, config.node.transfer.page_bytes_max) = (100, 1 << 20);
        if let Some(grace_ms) = self.grace_ms {
            // Time out silent links early, so that the wait for in-flight messages does not far exceed the grace
            // period.
            (config.node.timing.peer_timeout_ms, config.node.timing.ping_interval_ms) = (200, 100);
            (config.node.reap.grace_ms, config.node.reap.interval_ms) = (grace_ms, 300);
            config.node.reap.context_entries_min = 1;
        }
        let has_redis_clients = self.is_locked
            || self.script.is_some()
            || self.exploration.is_some()
            || self.has_redis_workload()
            || self.habits.characters.iter().any(|character| character.is_of_redis());
        config.node.resp.listen = has_redis_clients.then(|| format!("0.0.0.0:{RESP_PORT}"));
        config.node.tls = tls.map(Tls::new);
        let repair = &mut config.node.anti_entropy;
        repair.enabled = self.repair_ms.is_some();
        repair.interval_ms = self.repair_ms.unwrap_or(repair.interval_ms);
        repair.verify_interval_ms = repair.interval_ms.saturating_mul(3);
        (self.configure)(&mut config);
        config
    }

    fn buckets(&self) -> BucketMap {
        let is_local = self.zones.is_some_and(|zones| zones.count > 1);
        let locality = if is_local { Locality::Zone } else { Locality::Cluster };
        let default = BucketSettings { locality, ..BucketSettings::default() };
        let mut buckets = BucketMap::new();
        buckets.insert(LWW.into(), BucketSettings { conflict: Conflict::Lww, ..BucketSettings::default() });
        if self.merging.is_some() {
            buckets.insert(MERGE.into(), BucketSettings { collections: CollectionMode::Merge, ..default.clone() });
        }
        buckets.insert("default".into(), default);
        if let Some(workload) = self.transactions {
            let bucket = BucketSettings {
                transactions: true,
                read_lease: workload.has_read_lease,
                shards: workload.shards.unwrap_or(1),
                ..BucketSettings::default()
            };
            buckets.insert(format!("db{TRANSACTIONAL_DATABASE}"), bucket);
        }
        if let Some(exploration) = &self.exploration {
            buckets.extend(exploration.buckets.clone());
        }
        if self.has_cluster_clients {
            buckets.insert("default".into(), cluster_clients::bucket());
        }
        if self.has_databases {
            buckets.insert("default".into(), databases::bucket(self.seed));
        }
        // In the other plans, the clients that need strict quorums ask for them.
        for bucket in buckets.values_mut() {
            bucket.resp_strict = self.has_strict_database;
        }
        buckets
    }

    fn machine_options(&self) -> Options {
        Options { has_clock_drift: self.has_clock_drift(), is_supervised: self.exploration.is_some() }
    }

    pub fn has_clock_drift(&self) -> bool {
        self.transactions.is_some_and(|transactions| transactions.has_clock_drift)
    }
}

/// A node, running or not.
pub struct SimNode {
    pub machine: Arc<Machine>,
    pub running: bool,
    /// Whether the node stays down even when faults end.
    pub is_dead: bool,
    /// Whether its drive was rolled back and the node has not learned that yet. Until then it must not be stopped: if
    /// it restarted often enough to pass its former start count without contacting its peers, the rollback would go
    /// undetected.
    pub is_rolled_back: bool,
    /// When it is started again after it has left the ring or stopped gracefully.
    returns: Option<Duration>,
    /// An earlier snapshot of its drive, and the store that the drive had then.
    copy: Option<(StoreId, Copy)>,
}

/// All nodes of a run. Their faults are recorded in the history.
pub struct SimCluster {
    pub nodes: Vec<SimNode>,
    pub recorder: Arc<Recorder>,
    pub census: Rc<Census>,
    sessions: Sessions,
    rolled_back: Vec<StoreId>,
    pub plan: Rc<Plan>,
    /// A machine that runs on a copy of another machine's drive.
    copy: Option<Arc<Machine>>,
}

impl SimCluster {
    /// Adds the nodes to a simulation. They start with it and form the cluster.
    pub fn start(sim: &mut turmoil::Sim, plan: Rc<Plan>, tls: Option<PathBuf>, recorder: Arc<Recorder>) -> SimCluster {
        let mut rng = StdRng::seed_from_u64(plan.seed);
        let machine = |id: u32| {
            let seed = plan.seed ^ (u64::from(id) << 48);
            let skew_ms = rng.random_range(-plan.skew_max_ms..=plan.skew_max_ms);
            Machine::start(
                sim,
                plan.config(id, tls.clone()),
                plan.machine_options(),
                Drive::new(),
                seed,
                skew_ms,
                recorder.clone(),
            )
        };
        let node = |machine| SimNode {
            machine,
            running: true,
            is_dead: false,
            is_rolled_back: false,
            returns: None,
            copy: None,
        };
        let machines = Vec::from_iter((1..=plan.node_count()).map(machine));
        let cluster = SimCluster {
            nodes: machines.iter().cloned().map(node).collect(),
            census: Rc::new(Census::new(plan.clone(), machines, recorder.clone())),
            sessions: Sessions::default(),
            rolled_back: vec![],
            plan,
            copy: None,
            recorder,
        };
        let names = || cluster.nodes.iter().map(|node| node.machine.name.as_str());
        names().for_each(|one| names().for_each(|other| cluster.delay_between_zones(sim, one, other)));
        cluster
    }

    /// Sets the latency of a link if it connects two zones.
    pub fn delay_between_zones(&self, sim: &turmoil::Sim, one: &str, other: &str) {
        let id = |host: &str| host.strip_prefix('n')?.parse().ok();
        if let Some(latency) = self.plan.zones.and_then(|zones| zones.latency(id(one)?, id(other)?)) {
            sim.set_link_latency(one, other, latency);
        }
    }

    /// The session timeout.
    pub fn session(&self) -> Duration {
        Duration::from_millis(self.nodes[0].machine.config.cluster.coordination.session_timeout_ms)
    }

    pub fn servers(&self) -> Vec<String> {
        self.nodes.iter().map(|node| format!("{}:{PORT}", node.machine.name)).collect()
    }

    /// Runs after each simulation step. Restarts nodes that stopped themselves, as `kv-server` does, and records
    /// session changes. A node that has left the ring is restarted after a delay, as an operator might do.
    pub fn tend(&mut self, sim: &mut turmoil::Sim) {
        for machine in self.nodes.iter().map(|node| &node.machine).chain(&self.copy) {
            let Some((ending, home)) = machine.take_ending() else { continue };
            // Crashing the host drops its tasks, and with them every other handle to the data directory.
            sim.crash(machine.name.as_str());
            if machine.store().is_some_and(|store| self.rolled_back.contains(&store)) {
                self.census.give_up_later_writes();
                machine.pass_new_disk();
            }
            if matches!(ending, Ending::Left { .. }) {
                machine.put_away(home);
            } else if let Err(trouble) = machine.make_ready(ending, home) {
                machine.complain(trouble);
            } else {
                sim.bounce(machine.name.as_str());
            }
        }
        for node in 0..self.nodes.len() {
            let SimNode { machine, running, is_rolled_back, returns, .. } = &mut self.nodes[node];
            *is_rolled_back &= machine.store().is_some_and(|store| self.rolled_back.contains(&store));
            if let Some(downtime) = machine.take_away().then_some(AWAY).or_else(|| machine.finish_shutdown(sim)) {
                (*running, *returns) = (false, Some(sim.elapsed() + downtime));
                self.sessions.stopped(&machine.name);
            }
            if returns.take_if(|returns| *returns <= sim.elapsed()).is_some() {
                self.restart(sim, node);
            }
        }
        for node in &self.nodes {
            let Some(nookeeper) = node.machine.applying_nookeeper() else { continue };
            self.sessions.look(&node.machine.name, &nookeeper, &self.recorder);
        }
    }

    /// Starts an extra machine, `copy`, on a copy of a running node's drive. Its events go to `recorder`.
    pub fn start_copy(&mut self, sim: &mut turmoil::Sim, node: usize, recorder: Arc<Recorder>) {
        let drive = Drive::new();
        drive.restore(&self.nodes[node].machine.drive.copy());
        let mut config = self.nodes[node].machine.config.clone();
        config.node.advertise = COPY.into();
        self.copy = Some(Machine::start(sim, config, self.plan.machine_options(), drive, !self.plan.seed, 0, recorder));
    }

    pub fn copy(&self) -> Option<&Machine> {
        self.copy.as_deref()
    }

    /// Records the final registry state of each store that was rolled back.
    pub fn record_registry(&self) {
        for store in &self.rolled_back {
            let by = self.record_of(*store).and_then(|record| record.replaced_by);
            self.recorder.record(What::Replaced { store: *store, by });
        }
    }

    /// A store's registry record, from the most up-to-date replica of the coordination service.
    fn record_of(&self, store: StoreId) -> Option<StoreRecord> {
        let path = format!("{STORES}/{store}").parse().expect("a path");
        let replicas = self.nodes.iter().filter_map(|node| node.machine.nookeeper());
        let latest = replicas.max_by_key(|replica| replica.with_state(|state| state.tree().revision()))?;
        serde_json::from_slice(&latest.with_state(|state| state.tree().get(&path).ok())?.data).ok()
    }

    /// The node that considers itself the Raft leader in the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leads = |index: usize| {
            let status = self.nodes[index].machine.nookeeper()?.status();
            (status.leader == Some(status.own)).then_some((status.term, index))
        };
        (0..self.nodes.len()).filter_map(leads).max().map(|(_, index)| index)
    }

    /// An unexpected failure of any node.
    pub fn trouble(&self) -> Option<String> {
        self.nodes.iter().find_map(|node| node.machine.trouble())
    }

    /// The nodes that the nemesis may stop.
    pub fn may_stop(&self) -> Vec<usize> {
        let may_stop = |node: &usize| self.nodes[*node].running && !self.nodes[*node].is_rolled_back;
        let is_exposed = |node: &usize| self.plan.zones.is_none_or(|zones| !zones.spares(*node as u32 + 1));
        (0..self.nodes.len()).filter(may_stop).filter(is_exposed).collect()
    }

    /// Kills a node's process. A power loss also discards unsynced data.
    pub fn stop(&mut self, sim: &mut turmoil::Sim, node: usize, mut fault: Fault, rng: &mut StdRng) {
        let SimNode { machine, running, .. } = &self.nodes[node];
        if !*running {
            return;
        }
        match fault {
            _ if self.plan.fsync_interval_ms.is_some() => fault = fsync::stop_drive(self, machine, fault, rng),
            Fault::PowerLoss => machine.drive.power_loss(rng),
            _ => machine.drive.crash(),
        }
        let SimNode { machine, running, .. } = &mut self.nodes[node];
        machine.stopped();
        self.sessions.stopped(&machine.name);
        sim.crash(machine.name.as_str());
        *running = false;
        if let Some(store) = machine.store() {
            self.recorder.fault(store, fault);
        }
    }

    /// Wipes or rolls back the drive of a stopped node. Returns whether it did.
    ///
    /// A rollback is detectable only if the coordination service knows of a later start, and that knowledge survives
    /// only if all other replicas have it: a rolled-back voter and a voter that never saw the start form a majority.
    /// Otherwise the rollback is skipped.
    pub fn forget(&mut self, node: usize, fault: Fault) -> bool {
        let SimNode { machine, copy, .. } = &self.nodes[node];
        let Some(store) = machine.store() else { return false };
        match (fault, copy) {
            (Fault::Rollback, Some((of, copy))) => {
                let others = self.nodes.iter().filter(|other| !other.is_dead && other.machine.name != machine.name);
                let start = machine.drive.start();
                let all_know =
                    others.map(|other| &other.machine.name).all(|name| self.sessions.knows(name, store, start));
                if *of != store || !all_know {
                    return false;
                }
                // The invariants of these runs allow no old copy to return, so the operator gives it up.
                self.census.give_up(store);
                machine.drive.restore(copy);
                self.rolled_back.push(store);
            }
            _ => self.census.destroy(&[node], || machine.wipe()),
        }
        self.nodes[node].is_rolled_back = fault == Fault::Rollback;
        self.recorder.count(format!("fault: {fault:?}"));
        self.recorder.fault(store, fault);
        true
    }

    /// Snapshots the drive of a stopped node for a later rollback.
    pub fn remember(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.copy = node.machine.store().map(|store| (store, node.machine.drive.copy()));
    }

    /// Starts a node that is down, unless it is dead.
    pub fn restart(&mut self, sim: &mut turmoil::Sim, node: usize) {
        let node = &mut self.nodes[node];
        if node.running || node.is_dead {
            return;
        }
        node.returns = None;
        node.machine.drive.disk().heal();
        sim.bounce(node.machine.name.as_str());
        node.running = true;
    }
}
