//! Derives a plan from a seed and runs one simulation.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::LocalBoxFuture;
use kv::client::{Builder, Client};
use kv::config::Config;
use kv::core::id::NodeId;
use kv::core::ring::Ring;
use kv_checkers::history::{ClientId, Fault, History};
use kv_checkers::invariants::{self, Violation};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::alone::alone;
use crate::cluster::{COPY, LWW, SimCluster};
use crate::judge::{judge, wait_until_whole};
use crate::machine::Machine;
use crate::nemesis::{CLOCK_JUMP_MS, Kind, LATENCY_MAX, LATENCY_MIN, Nemesis, Temper};
use crate::operator::{Deed, Desk, Operator, OperatorHabits};
use crate::recorder::Recorder;
use crate::redis_workload::{self, Workload, scenarios};
use crate::restorer::restore_again_and_again;
use crate::shrink::Part;
use crate::slow_links::Links;
use crate::warden::{self, Papers};
use crate::workload::{Character, Habits, Worker};
use crate::zones::Zones;
use crate::{collection_workload, merge_workload, transaction_workload};

/// The wall time at which a run starts: 2026, so that clocks can be skewed in both directions.
pub const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The number of workload clients.
pub const CLIENTS: u32 = 4;
/// How long the operator may take to finish its current action after faults end.
const OPERATOR_PATIENCE: Duration = Duration::from_secs(120);

/// A client with checks of its own.
pub type Script = Rc<dyn Fn(Client) -> LocalBoxFuture<'static, Result<(), String>>>;

/// The parameters of a run, derived from a seed.
pub struct Plan {
    pub seed: u64,
    /// The parts of the plan to execute.
    pub part: Part,
    /// The number of nodes that initially own partitions.
    pub nodes: u32,
    /// The number of nodes that initially own none.
    pub guests: u32,
    pub temper: Temper,
    pub habits: Habits,
    pub skew_max_ms: i64,
    /// The session timeout.
    pub session_ms: u64,
    /// The Raft election timeout, which is also the timeout for a silent link.
    pub election_ms: u64,
    /// Whether an extra machine starts on a copy of the first node's drive while that node runs.
    pub copy: bool,
    /// The operator's ring changes.
    pub deeds: Vec<Deed>,
    pub operator: OperatorHabits,
    /// If set, a node is removed automatically after being down for this long.
    pub auto_remove_ms: Option<u64>,
    /// Overrides the tombstone grace period. If set, all tombstones must be reaped by the end.
    pub grace_ms: Option<u64>,
    /// The time in which anti-entropy compares each pair of primaries once. `None` disables it, and the final phase
    /// reads every key until read repair converges.
    pub repair_ms: Option<u64>,
    /// The maximum age of a backup when it is restored. `None` disables backups.
    pub restore_after: Option<Duration>,
    /// Whether all links use TLS, and users are added and removed during the run.
    pub is_locked: bool,
    /// Replaces the usual clients with the Redis workload.
    pub redis: Option<redis_workload::Settings>,
    /// Replaces the usual clients with the workload of collections and channels.
    pub collections: Option<collection_workload::Settings>,
    /// Replaces the usual clients with the workload of mergeable values.
    pub merging: Option<merge_workload::Settings>,
    /// Replaces the usual clients with the workload of a transactional bucket.
    pub transactions: Option<transaction_workload::Settings>,
    /// Slows the links between nodes, and replaces the nodes' short timeouts with the defaults.
    pub links: Option<Links>,
    /// Spreads the nodes over zones, and gives the ordinary buckets local quorums.
    pub zones: Option<Zones>,
    /// Whether most requests miss the cache and wait for a read.
    pub has_slow_reads: bool,
    /// Makes the last changes to each node's configuration.
    pub configure: fn(&mut Config),
    /// Runs beside the clients.
    pub script: Option<Script>,
}

impl Plan {
    /// The base plan. The seed selects three or five nodes, the faults and the pace.
    pub fn of(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x706c_616e);
        let nodes = if rng.random_bool(0.4) { 3 } else { 5 };
        let forget = match rng.random_range(0..5) {
            0 => Some(Fault::Wipe),
            1 => Some(Fault::Rollback),
            _ => None,
        };
        // With fewer kinds of faults, a run tests each more thoroughly.
        let faults: Vec<Kind> = match rng.random_range(0..3) {
            0 => Kind::ALL.to_vec(),
            _ => (0..3).map(|_| Kind::ALL[rng.random_range(0..Kind::ALL.len())]).collect(),
        };
        let faults = match forget {
            Some(_) => [faults, vec![Kind::Kill, Kind::PowerLoss]].concat(),
            None => faults,
        };
        let temper = Temper {
            pause_max: Duration::from_millis(rng.random_range(500..4000)),
            fault_min: Duration::from_millis(50),
            fault_max: Duration::from_millis(rng.random_range(500..4000)),
            rest: None,
            faults,
            forget,
            bursts: None,
            jitter: false,
        };
        let habits = Habits {
            duration: Duration::from_secs(20),
            pause_max: Duration::from_millis(rng.random_range(20..300)),
            keys: rng.random_range(1..4),
            deletes: 10,
            characters: Character::USUAL,
            forgetful: forget.is_some(),
            quorums: None,
            names_quorums: false,
            apart: false,
            has_zones: false,
        };
        let skew_max_ms = if rng.random_bool(0.5) { 0 } else { 500 };
        let operator = OperatorHabits { pause_max: Duration::from_secs(3), returns: true, is_automatic: false };
        Plan {
            seed,
            part: Part::default(),
            nodes,
            guests: 0,
            temper,
            habits,
            skew_max_ms,
            session_ms: 2000,
            election_ms: 600,
            copy: false,
            deeds: vec![],
            operator,
            auto_remove_ms: None,
            grace_ms: None,
            repair_ms: Some(rng.random_range(1000..10_000)),
            restore_after: None,
            is_locked: false,
            redis: None,
            collections: None,
            merging: None,
            transactions: None,
            links: None,
            zones: None,
            has_slow_reads: false,
            configure: |_| {},
            script: None,
        }
    }

    /// Injects only these faults, so no store is wiped or rolled back.
    pub fn set_faults(&mut self, faults: &[Kind]) {
        self.temper.faults = faults.to_vec();
        self.temper.forget = None;
        self.habits.forgetful = false;
    }

    /// Includes the guests.
    pub fn node_count(&self) -> u32 {
        self.nodes + self.guests
    }

    /// How long the clients run.
    pub fn duration(&self) -> Duration {
        self.part.lasts(self.habits.duration)
    }

    pub fn has_redis_workload(&self) -> bool {
        self.redis.is_some() || self.collections.is_some() || self.merging.is_some() || self.transactions.is_some()
    }

    /// The base plan with many keys, many deletes, a short grace period, and faults that outlast it.
    pub fn reaping(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7265_6170);
        plan.grace_ms = Some(rng.random_range(2000..4000));
        plan.habits.duration = Duration::from_secs(20);
        plan.habits.keys = rng.random_range(5..15);
        plan.habits.deletes = 35;
        plan.temper.pause_max = Duration::from_secs(4);
        plan.temper.fault_max = Duration::from_secs(6);
        plan
    }

    /// Values expire and are reaped under clock skew. On odd seeds one clock also jumps far ahead.
    pub fn expiring(seed: u64) -> Plan {
        let mut plan = Plan::reaping(seed);
        (plan.temper.forget, plan.habits.forgetful) = (None, false);
        plan.skew_max_ms = 500;
        plan.temper.faults.push(Kind::SetClock);
        if seed % 2 == 1 {
            plan.temper.faults = vec![Kind::ClockJump, Kind::ClockJump, Kind::Kill, Kind::Lonely];
            plan.temper.pause_max = Duration::from_secs(2);
        }
        plan.habits.characters = &[Character::Expiring, Character::Expiring, Character::Expiring, Character::Context];
        plan
    }

    /// Combines ring changes, reaping, anti-entropy and every fault.
    pub fn all(seed: u64) -> Plan {
        let mut plan = Plan::moving(seed);
        plan.temper.faults = Kind::ALL.to_vec();
        plan.skew_max_ms = 100;
        plan.grace_ms = Some(3000);
        plan.repair_ms = Some(3000);
        plan.habits.deletes = 25;
        plan.habits.duration = Duration::from_secs(20);
        plan
    }

    /// A shorter reaping plan that restores backups up to twice as old as the grace period. A backup's age is measured
    /// by wall clocks, so there is no skew.
    pub fn restoring(seed: u64) -> Plan {
        let mut plan = Plan::reaping(seed);
        plan.skew_max_ms = 0;
        plan.restore_after = plan.grace_ms.map(|grace_ms| Duration::from_millis(2 * grace_ms));
        (plan.nodes, plan.habits.keys, plan.habits.duration) = (3, 6, Duration::from_secs(15));
        plan
    }

    /// Clients increment counters, each through its own node, under one-way partitions. Two nodes may then both act as
    /// a key's first live primary.
    pub fn counting(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.nodes = 3;
        plan.temper.faults.push(Kind::Deaf);
        (plan.temper.forget, plan.habits.forgetful) = (None, false);
        plan.habits.characters = &[Character::Counter];
        plan.habits.keys = 2;
        plan.habits.pause_max = Duration::from_millis(30);
        plan.habits.apart = true;
        plan
    }

    /// The counting plan with Redis clients that use transactions, scripts and locks.
    pub fn programs(seed: u64) -> Plan {
        let mut plan = Plan::counting(seed);
        plan.habits.characters = &[Character::Program, Character::Lock];
        plan
    }

    /// Clients write without contexts, each through its own node, under clock skew.
    pub fn plain(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.skew_max_ms = 500;
        plan.habits.characters = &[Character::Plain];
        plan.habits.apart = true;
        plan
    }

    /// Each of the other workloads in turn, on disks with slow reads.
    pub fn slow_reads(seed: u64) -> Plan {
        let plans = [Plan::of, Plan::redis_strict, Plan::collections, Plan::transactions, Plan::merging, Plan::all];
        Plan { has_slow_reads: true, ..plans[seed as usize % plans.len()](seed) }
    }

    /// Any number of stores are damaged and rebuilt, while partitions leave writes with W=1 on a single one. Without
    /// anti-entropy, only a rebuild passes those on.
    pub fn rebuilding(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.set_faults(&[Kind::DamageTable, Kind::Lonely, Kind::Lonely, Kind::Kill, Kind::PowerLoss]);
        plan.temper.pause_max = Duration::from_secs(3);
        plan.habits.apart = true;
        plan.habits.keys = 30;
        plan.repair_ms = None;
        plan
    }

    /// Requires TLS and authentication. Rollbacks are disabled, because a rolled-back disk restores its old users along
    /// with its old ring.
    pub fn locked(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        plan.is_locked = true;
        plan.temper.faults.push(Kind::Lonely);
        plan.temper.forget.take_if(|fault| *fault == Fault::Rollback);
        plan
    }

    /// The base plan with ring changes, three or four owners, and one or two guests.
    pub fn moving(seed: u64) -> Plan {
        let mut plan = Plan::of(seed);
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6d6f_7665);
        plan.nodes = rng.random_range(3..=4);
        plan.guests = rng.random_range(1..=5 - plan.nodes);
        plan.deeds = (0..rng.random_range(2..=5)).map(|_| Deed::ALL[rng.random_range(0..Deed::ALL.len())]).collect();
        plan.operator.pause_max = Duration::from_millis(rng.random_range(300..3000));
        plan.auto_remove_ms = rng.random_bool(0.3).then(|| rng.random_range(1500..6000));
        plan.operator.is_automatic = plan.auto_remove_ms.is_some();
        plan.habits.duration = Duration::from_secs(30);
        // A run loses at most one disk.
        if plan.temper.forget.is_none() && plan.deeds.contains(&Deed::Remove) && rng.random_bool(0.5) {
            let mut lost = false;
            plan.deeds.retain(|deed| *deed != Deed::Remove || !std::mem::replace(&mut lost, true));
            plan.operator.returns = false;
            plan.habits.forgetful = true;
        }
        plan
    }

    /// Makes the operator of any plan change the replication factor in both directions, among its other actions. Adds
    /// guests to reach five or six nodes.
    pub fn with_replication_changes(mut self) -> Plan {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x6661_6374_6f72);
        self.guests = self.guests.max(rng.random_range(5..=6_u32).saturating_sub(self.nodes));
        let others = std::mem::replace(&mut self.deeds, [Deed::RaiseReplication, Deed::LowerReplication].repeat(2));
        for deed in others.into_iter().take(2).chain([Deed::TurnBackReplication]) {
            self.deeds.insert(rng.random_range(1..=self.deeds.len()), deed);
        }
        self.operator.pause_max = self.operator.pause_max.min(Duration::from_secs(1));
        self.habits.duration = self.habits.duration.max(Duration::from_secs(25));
        self.habits.names_quorums = true;
        self
    }
}

/// The result of a run.
pub struct Report {
    pub history: History,
    pub violations: Vec<Violation>,
    /// The number of faults that the nemesis scheduled.
    pub strikes: u64,
    /// A failure outside the history, such as a cluster that never healed.
    pub trouble: Option<String>,
    /// The history of the machine on a copied drive, and why it exited.
    pub copy: Option<(History, Option<String>)>,
}

impl Report {
    pub fn passes(&self) -> bool {
        self.violations.is_empty() && self.trouble.is_none()
    }

    /// A readable summary of the failures.
    pub fn failure(&self) -> String {
        let mut lines: Vec<String> = self.violations.iter().take(5).map(Violation::to_string).collect();
        lines.extend(self.trouble.clone());
        lines.join("\n")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    /// The nodes form the cluster.
    Forming,
    /// Clients run and the nemesis injects faults.
    Working,
    /// All faults have ended.
    Settling,
}

/// State shared by the simulated hosts and the driver loop.
struct Stage {
    plan: Rc<Plan>,
    servers: Builder,
    recorder: Arc<Recorder>,
    phase: watch::Sender<Phase>,
    /// The number of clients that have finished.
    done: RefCell<u32>,
    /// The initial ring, or the reason that the cluster did not form.
    formed: RefCell<Option<Result<Ring, String>>>,
    verdict: RefCell<Option<Result<(), String>>>,
    /// The result of the script, or of writing large values over slow links; `None` until it is known.
    script: RefCell<Option<Result<(), String>>>,
    desk: Rc<Desk>,
    redis: Option<Rc<Workload>>,
    collections: Option<Rc<collection_workload::Workload>>,
    merging: Option<Rc<merge_workload::Workload>>,
    transactions: Option<Rc<transaction_workload::Workload>>,
}

impl Stage {
    async fn reached(&self, phase: Phase) -> turmoil::Result {
        self.phase.subscribe().wait_for(|now| *now >= phase).await?;
        Ok(())
    }

    /// Adds a host that starts its work once the cluster has formed.
    fn add_host(self: &Rc<Self>, sim: &mut turmoil::Sim, name: &str, work: impl AsyncFnOnce(&Stage) + 'static) {
        let stage = self.clone();
        sim.client(name, async move {
            stage.reached(Phase::Working).await?;
            work(&stage).await;
            Ok(())
        });
    }
}

/// Like [`run`], but panics unless the run passes.
pub fn run_checked(plan: Plan) -> Report {
    let seed = plan.seed;
    let report = run(plan);
    assert!(report.passes(), "seed {seed}: {}", report.failure());
    report
}

pub fn run(plan: Plan) -> Report {
    let _alone = alone();
    let plan = Rc::new(plan);
    let papers = plan.is_locked.then(|| Rc::new(Papers::new()));
    let tls = papers.as_deref().map(Papers::for_nodes);
    let jump_ms = if plan.temper.faults.contains(&Kind::ClockJump) { CLOCK_JUMP_MS } else { 0 };
    let skew_max_ms = (2 * plan.skew_max_ms + jump_ms) as u64;
    let recorder = Recorder::new(LWW, skew_max_ms * 1000, plan.grace_ms.unwrap_or_default() * 1000);
    let mut sim = kv_simulated_net::builder()
        .rng_seed(plan.seed)
        .epoch(UNIX_EPOCH + EPOCH)
        .simulation_duration(Duration::from_secs(600))
        .min_message_latency(LATENCY_MIN)
        .max_message_latency(LATENCY_MAX)
        // The cost of a step grows with the cube of the number of hosts.
        .tick_duration(Duration::from_millis(if plan.nodes > 10 { 5 } else { 1 }))
        .tcp_capacity(4096)
        .enable_random_order()
        .build();
    let mut cluster = SimCluster::start(&mut sim, plan.clone(), tls, recorder.clone());
    let mut servers = Client::builder().servers(cluster.servers());
    if let Some(papers) = &papers {
        servers = servers.tls(papers.for_admins());
    }
    let stage = Rc::new(Stage {
        plan: plan.clone(),
        servers,
        recorder: recorder.clone(),
        phase: watch::channel(Phase::Forming).0,
        done: RefCell::default(),
        formed: RefCell::default(),
        verdict: RefCell::default(),
        script: RefCell::new((plan.links.is_none() && plan.script.is_none()).then_some(Ok(()))),
        desk: Rc::default(),
        redis: Workload::new(&plan, recorder.clone()),
        collections: collection_workload::Workload::new(&plan, recorder.clone()),
        merging: merge_workload::Workload::new(&plan, recorder.clone()),
        transactions: transaction_workload::Workload::new(&plan, recorder.clone()),
    });
    let clients = Vec::from_iter((0..CLIENTS).map(|id| format!("client{id}")));
    for (id, name) in (0..CLIENTS).zip(&clients) {
        stage.add_host(&mut sim, name, async move |stage| {
            if let Some(redis) = stage.redis.clone() {
                redis.run_host(id).await;
            } else if let Some(collections) = stage.collections.clone() {
                collections.run_host(id).await;
            } else if let Some(merging) = stage.merging.clone() {
                merging.run_host(id).await;
            } else if let Some(transactions) = stage.transactions.clone() {
                transactions.run_host(id).await;
            } else {
                let Plan { seed, habits, part, .. } = &*stage.plan;
                let client = connect(&stage.servers, seed ^ id as u64).await;
                Worker::new(ClientId(id), client, stage.recorder.clone(), *seed, *habits, part.clone()).run().await;
            }
            *stage.done.borrow_mut() += 1;
        });
    }
    stage.add_host(&mut sim, "operator", operating);
    if let Some(papers) = papers.clone() {
        stage.add_host(&mut sim, "warden", async move |stage| {
            let client = connect(&stage.servers, stage.plan.seed.rotate_left(24)).await;
            warden::keep(client, papers, stage.recorder.clone(), stage.plan.seed, &stage.desk.closing).await;
        });
    }
    if let Some(links) = plan.links {
        links.apply(&sim, &cluster);
        // The first certificate would expire while distant nodes are still forming the cluster.
        papers.iter().for_each(|papers| papers.renew_for_nodes());
        stage.add_host(&mut sim, "loader", async move |stage| {
            let servers = stage.servers.clone().seed(stage.plan.seed);
            let written = links.write_large_values(servers, stage.plan.node_count(), &stage.recorder).await;
            *stage.script.borrow_mut() = Some(written);
        });
    }
    if let Some(script) = plan.script.clone() {
        stage.add_host(&mut sim, "script", async move |stage| {
            let result = script(connect(&stage.servers, stage.plan.seed).await).await;
            *stage.script.borrow_mut() = Some(result);
        });
        cluster.nodes.iter().for_each(|node| sim.set_link_latency("script", node.machine.name.as_str(), LATENCY_MIN));
    }
    sim.client("judge", judging(stage.clone()));

    let copied = plan.copy.then(|| Recorder::new(LWW, 0, 0));
    let (seed, temper, part) = (plan.seed, plan.temper.clone(), plan.part.clone());
    // Most Redis clients keep their network, so that they observe both sides of a partition.
    let exposed = if plan.has_redis_workload() { &clients[..1] } else { &clients[..] };
    let mut nemesis = Nemesis::new(seed, temper, part, exposed.to_vec());
    let success_percent_min = plan.redis.as_ref().map(|redis| redis.success_percent_min);
    let success_percent_min = success_percent_min.or(plan.collections.as_ref().map(|own| own.success_percent_min));
    let trouble = play(&mut sim, &mut cluster, &stage, &clients, &mut nemesis, copied.clone()).err();
    let copy = copied.map(|copied| (copied.history(), cluster.copy().and_then(Machine::trouble)));
    drop((sim, cluster));
    let mut history = recorder.history();
    history.redis_success_percent_min = success_percent_min.unwrap_or(0);
    // An incomplete history is not checked, so only its failure is reported.
    let violations = if trouble.is_none() { invariants::check(&history) } else { vec![] };
    Report { history, violations, strikes: nemesis.strikes, trouble, copy }
}

/// Drives the simulation through its phases. Returns any failure outside the history.
fn play(
    sim: &mut turmoil::Sim,
    cluster: &mut SimCluster,
    stage: &Stage,
    clients: &[String],
    nemesis: &mut Nemesis,
    copied: Option<Arc<Recorder>>,
) -> Result<(), String> {
    let plan = &stage.plan;
    let step = |sim: &mut turmoil::Sim, cluster: &mut SimCluster| {
        sim.step().expect("no host fails");
        cluster.tend(sim);
        cluster.trouble().map_or(Ok(()), Err)
    };
    while stage.formed.borrow().is_none() {
        step(sim, cluster)?;
    }
    stage.formed.take().transpose()?;
    stage.phase.send_replace(Phase::Working);
    if let Some(copied) = copied {
        cluster.start_copy(sim, 0, copied.clone());
        sim.client("stray", stray(plan.seed, copied, plan.habits));
        // Keep this client from reaching the other nodes, which it learns about from the ring.
        cluster.nodes.iter().for_each(|node| sim.partition("stray", node.machine.name.as_str()));
    }
    if plan.habits.apart {
        for (i, client) in clients.iter().enumerate() {
            let own = (plan.seed as usize + i) % cluster.nodes.len();
            let others = cluster.nodes.iter().enumerate().filter(|(node, _)| *node != own);
            others.for_each(|(_, other)| sim.partition(client.as_str(), other.machine.name.as_str()));
        }
    }
    if plan.has_redis_workload() {
        // A stale reply shows only if clients are faster than replication.
        for (client, node) in clients.iter().flat_map(|client| cluster.nodes.iter().map(move |node| (client, node))) {
            sim.set_link_latency(client.as_str(), node.machine.name.as_str(), LATENCY_MIN);
        }
    }
    nemesis.begin(sim.elapsed());
    let death = if plan.operator.returns { Fault::Crash } else { Fault::Gone };
    let (began, mut scripted) = (sim.elapsed(), plan.redis.iter().flat_map(|redis| redis.scenario).peekable());
    while *stage.done.borrow() < CLIENTS || stage.script.borrow().is_none() {
        while let Some((_, action)) = scripted.next_if(|(ms, _)| began + Duration::from_millis(*ms) <= sim.elapsed()) {
            scenarios::inject(*action, sim, cluster);
        }
        if let Some(transactions) = &stage.transactions {
            nemesis.bucket_leader = transactions.leader().map(|id| id as usize - 1);
        }
        nemesis.tick(sim, cluster);
        if let Some(redis) = &stage.redis {
            redis.next_fault.set(nemesis.next_fault());
        }
        if let Some(collections) = &stage.collections {
            let are_up = cluster.may_stop().len() == cluster.nodes.len();
            collections.set_healthy(nemesis.is_idle() && are_up);
        }
        nemesis.obey(sim, cluster, &stage.desk, death);
        step(sim, cluster)?;
    }
    stage.desk.closing.set(true);
    if plan.links.is_some_and(|links| links.large_values > 0) {
        Links::FAST.apply(sim, cluster);
    }
    let restarts_all = plan.nodes < 10 && plan.transactions.is_none_or(|settings| settings.ends_with_restart);
    // The final reads need a ring that no longer changes.
    cluster.nodes.iter().for_each(|node| node.machine.set_damaged(false));
    nemesis.relent(sim, cluster, restarts_all);
    stage.phase.send_replace(Phase::Settling);
    while stage.verdict.borrow().is_none() {
        nemesis.obey(sim, cluster, &stage.desk, death);
        step(sim, cluster)?;
    }
    cluster.record_registry();
    cluster.nodes.iter().for_each(|node| node.machine.audit_pages());
    stage.verdict.take().into_iter().chain(stage.script.take()).collect()
}

/// The operator host's task: runs the planned restores and ring changes.
async fn operating(Stage { plan, servers, recorder, desk, .. }: &Stage) {
    let deeds = plan.deeds.iter().enumerate().filter(|(number, _)| plan.part.has(&format!("deed{number}")));
    let deeds: Vec<Deed> = deeds.map(|(_, deed)| *deed).collect();
    if let Some(age_max) = plan.restore_after {
        let client = connect(servers, plan.seed.rotate_left(16)).await;
        restore_again_and_again(client, recorder, desk, plan.seed, age_max).await;
    }
    if !deeds.is_empty() {
        let client = connect(servers, plan.seed.rotate_left(8)).await;
        Operator::new(client, recorder.clone(), desk.clone(), plan.seed, plan.operator).run(deeds).await;
    }
    desk.closed.set(true);
}

async fn judging(stage: Rc<Stage>) -> turmoil::Result {
    let Stage { plan, servers, recorder, desk, .. } = &*stage;
    let client = connect(servers, plan.seed).await;
    let live = || Vec::from_iter((1..=plan.node_count()).map(NodeId).filter(|node| !desk.dead.borrow().contains(node)));
    let mut formed = wait_until_whole(&client, live).await;
    if let Some(transactions) = stage.transactions.as_ref().filter(|_| formed.is_ok()) {
        formed = transactions.wait_until_writable(&live()).await.and(formed);
    }
    *stage.formed.borrow_mut() = Some(formed);
    stage.reached(Phase::Settling).await?;
    let until = Instant::now() + OPERATOR_PATIENCE;
    while !stage.desk.closed.get() && Instant::now() < until {
        sleep(Duration::from_millis(100)).await;
    }
    let mut verdict = judge(client.clone(), live, recorder, plan).await;
    if let Some(redis) = stage.redis.as_ref().filter(|_| verdict.is_ok()) {
        for node in live() {
            verdict = verdict.and(redis.read_all(node.0).await);
        }
    }
    if let Some(collections) = stage.collections.as_ref().filter(|_| verdict.is_ok()) {
        verdict = collections.read_all(&live()).await;
    }
    if let Some(merging) = stage.merging.as_ref().filter(|_| verdict.is_ok()) {
        verdict = merging.read_all(&live()).await;
    }
    if let Some(transactions) = stage.transactions.as_ref().filter(|_| verdict.is_ok()) {
        verdict = transactions.finish(&client, &live()).await;
    }
    *stage.verdict.borrow_mut() = Some(verdict);
    Ok(())
}

/// A client that connects only to the machine on the copied drive.
async fn stray(seed: u64, recorder: Arc<Recorder>, habits: Habits) -> turmoil::Result {
    let client = connect(&Client::builder().servers([COPY]), !seed).await;
    Worker::new(ClientId(0), client, recorder, !seed, habits, Part::default()).run().await;
    Ok(())
}

/// Retries until connected, because nodes may be down when a client starts.
async fn connect(servers: &Builder, seed: u64) -> Client {
    loop {
        let builder = servers.clone().timeout(Duration::from_secs(2)).seed(seed);
        match builder.connect().await {
            Ok(client) => return client,
            Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}
