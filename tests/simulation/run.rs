//! Runs one simulation.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::{FutureExt, join_all};
use kv::client::{Builder, Client};
use kv_checkers::history::{ClientId, Fault, History};
use kv_checkers::invariants::{self, Violation};
use kv_core::containment;
use kv_core::id::NodeId;
use kv_core::ring::Ring;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::alone::alone;
use crate::cluster::{COPY, LWW, SimCluster};
use crate::explore::archive::Archive;
use crate::explore::census::Census;
use crate::explore::recovery::Recovery;
use crate::explore::resharding::Resharder;
use crate::explore::{bulk, undo};
use crate::explore::{cluster_clients, databases, durability, indexes, large_values, lasting, moves, shared_pages};
use crate::judge::{judge, wait_until_whole};
use crate::machine::Machine;
use crate::nemesis::{CLOCK_JUMP_MS, CLOCK_STEP_MS_MAX, Kind, LATENCY_MAX, LATENCY_MIN, Nemesis};
use crate::operator::{Deed, Desk, Operator};
use crate::plan::Plan;
use crate::recorder::{Counts, Recorder};
use crate::redis_workload::{Workload, scenarios};
use crate::restorer::restore_again_and_again;
use crate::shrink::Part;
use crate::slow_links::Links;
use crate::warden::{self, Papers};
use crate::workload::{Habits, Worker};
use crate::{collection_workload, merge_workload, transaction_workload};

/// The wall time at which a run starts: 2026, so that clocks can be skewed in both directions.
pub const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The number of workload clients.
pub const CLIENTS: u32 = 4;
/// How long the operator may take to finish its current action after faults end.
const OPERATOR_PATIENCE: Duration = Duration::from_secs(120);

/// The result of a run.
pub struct Report {
    pub history: History,
    pub violations: Vec<Violation>,
    /// The number of faults that the nemesis scheduled.
    pub strikes: u64,
    pub counts: Counts,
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
    /// The verdict is in, and a minority gets faults that last.
    Lasting,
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
    durability: Option<durability::Workload>,
    moves: Option<moves::Workload>,
    archive: Option<Archive>,
    resharder: Option<Resharder>,
    census: Rc<Census>,
    recovery: Recovery,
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
    crate::logging::init();
    let report = run(plan);
    if std::env::var_os("KV_SIM_TRACE").is_some() {
        report.history.events().iter().for_each(|event| println!("{event}"));
    }
    assert!(report.passes(), "seed {seed}: {}", report.failure());
    report
}

pub fn run(plan: Plan) -> Report {
    let _alone = alone();
    let plan = Rc::new(plan);
    let papers = plan.is_locked.then(|| Rc::new(Papers::new()));
    let tls = papers.as_deref().map(Papers::for_nodes);
    let jump_ms = if plan.temper.faults.contains(&Kind::ClockJump) { CLOCK_JUMP_MS } else { 0 };
    let step_ms = if plan.temper.faults.contains(&Kind::StepClocks) { CLOCK_STEP_MS_MAX } else { 0 };
    let skew_max_ms = (2 * plan.skew_max_ms + jump_ms + step_ms) as u64;
    let grace_us = plan.grace_ms.unwrap_or_default() * 1000;
    let recorder = Recorder::new(LWW, skew_max_ms * 1000, grace_us);
    let mut sim = kv_simulated_net::builder()
        .rng_seed(plan.seed)
        .epoch(UNIX_EPOCH + EPOCH)
        .simulation_duration(Duration::from_secs(600))
        .min_message_latency(LATENCY_MIN)
        .max_message_latency(LATENCY_MAX)
        // The cost of a step grows with the cube of the number of hosts.
        .tick_duration(Duration::from_millis(if plan.nodes > 10 || plan.is_destructive() { 5 } else { 1 }))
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
        durability: durability::Workload::new(&cluster),
        moves: plan.has_databases.then(|| moves::Workload::new(&plan, recorder.clone())),
        archive: plan.has_archive.then(|| Archive::new(plan.seed, plan.is_destructive(), recorder.clone())),
        resharder: plan.has_resharding.then(|| Resharder::new(&plan, recorder.clone())),
        census: cluster.census.clone(),
        recovery: Recovery::new(&cluster),
    });
    let clients = Vec::from_iter((0..CLIENTS).map(|id| format!("client{id}")));
    for (id, name) in (0..CLIENTS).zip(&clients) {
        stage.add_host(&mut sim, name, async move |stage| {
            run_workloads(stage, id).await;
            *stage.done.borrow_mut() += 1;
        });
    }
    stage.add_host(&mut sim, "operator", operating);
    if plan.has_resharding {
        stage.add_host(&mut sim, "resharder", async |stage| {
            let client = timeout(stage.plan.duration(), connect(&stage.servers, stage.plan.seed.rotate_left(40))).await;
            let Some((client, resharder)) = client.ok().zip(stage.resharder.as_ref()) else { return };
            tokio::select! {
                biased;
                _ = stage.reached(Phase::Settling) => {}
                () = resharder.run(&client) => {}
            }
        });
    }
    if plan.has_archive {
        stage.add_host(&mut sim, "archiver", async |stage| {
            let client = connect(&stage.servers, stage.plan.seed.rotate_left(32)).await;
            let archive = stage.archive.as_ref().expect("the plan has an archive");
            // The lasting faults are not for it.
            tokio::select! {
                biased;
                _ = stage.reached(Phase::Lasting) => {}
                () = archive.run(client) => {}
            }
        });
    }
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
            // In a destructive run, the nodes may all stay down until the workloads have ended.
            let result = match timeout(OPERATOR_PATIENCE, connect(&stage.servers, stage.plan.seed)).await {
                Ok(client) => script(client).await,
                Err(_) if stage.plan.is_destructive() => Ok(()),
                Err(_) => Err("the script cannot connect".into()),
            };
            *stage.script.borrow_mut() = Some(result);
        });
        cluster.nodes.iter().for_each(|node| sim.set_link_latency("script", node.machine.name.as_str(), LATENCY_MIN));
    }
    let machines = cluster.nodes.iter().map(|node| node.machine.clone()).collect();
    sim.client("judge", judging(stage.clone(), machines));

    let copied = plan.copy.then(|| Recorder::new(LWW, 0, 0));
    let (seed, temper, part) = (plan.seed, plan.temper.clone(), plan.part.clone());
    // Most Redis clients keep their network, so that they observe both sides of a partition.
    let exposed = if plan.has_redis_workload() { &clients[..1] } else { &clients[..] };
    let mut nemesis = Nemesis::new(seed, temper, part, exposed.to_vec());
    let success_percent_min = plan.redis.as_ref().map(|redis| redis.success_percent_min);
    let success_percent_min = success_percent_min.or(plan.collections.as_ref().map(|own| own.success_percent_min));
    let play = AssertUnwindSafe(|| play(&mut sim, &mut cluster, &stage, &clients, &mut nemesis, copied.clone()));
    let earlier_panics = containment::unplanted_panics();
    let mut trouble = catch_unwind(play).unwrap_or_else(|_| Err("panic: its message is above".into())).err();
    if containment::unplanted_panics() > earlier_panics {
        trouble = Some("a contained panic: its message is above".into());
    }
    let copy = copied.map(|copied| (copied.history(), cluster.copy().and_then(Machine::trouble)));
    drop((sim, cluster));
    let mut history = recorder.history();
    history.redis_success_percent_min = success_percent_min.unwrap_or(0);
    // An incomplete history is not checked, so only its failure is reported.
    let violations = match trouble {
        Some(_) => vec![],
        None if plan.is_destructive() => invariants::check_after_losses(&history),
        None => invariants::check(&history),
    };
    Report { history, violations, strikes: nemesis.strikes, counts: recorder.counts(), trouble, copy }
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
    if plan.exploration.is_some() {
        nemesis.relent(sim, cluster, false);
        stage.recovery.begin();
    } else {
        // The final reads need a ring that no longer changes.
        cluster.nodes.iter().for_each(|node| node.machine.set_damaged(false));
        nemesis.relent(sim, cluster, restarts_all);
    }
    stage.phase.send_replace(Phase::Settling);
    while stage.verdict.borrow().is_none() {
        stage.recovery.tick(sim, cluster)?;
        nemesis.obey(sim, cluster, &stage.desk, death);
        step(sim, cluster)?;
    }
    cluster.record_registry();
    if plan.has_lasting_faults || plan.has_undo || plan.has_bulk_load {
        stage.verdict.take().transpose()?;
        stage.phase.send_replace(Phase::Lasting);
        while stage.verdict.borrow().is_none() {
            step(sim, cluster)?;
        }
    }
    cluster.nodes.iter().for_each(|node| node.machine.audit_pages());
    stage.verdict.take().into_iter().chain(stage.script.take()).collect()
}

/// A client host's task: runs its share of all the plan's workloads.
async fn run_workloads(stage: &Stage, host: u32) {
    let Plan { seed, habits, part, .. } = &*stage.plan;
    // The nodes may all stay down until the workloads have ended.
    let client = || timeout(habits.duration, connect(&stage.servers, seed ^ u64::from(host)));
    let native = async {
        if let Ok(client) = client().await {
            Worker::new(ClientId(host), client, stage.recorder.clone(), *seed, *habits, part.clone()).run().await;
        }
    };
    let durability = async |workload: &durability::Workload| {
        if let Ok(client) = client().await {
            workload.run_host(host, &client).await;
        }
    };
    let workloads = [
        (!habits.characters.is_empty()).then(|| native.boxed_local()),
        stage.redis.clone().map(|workload| workload.run_host(host).boxed_local()),
        stage.collections.clone().map(|workload| workload.run_host(host).boxed_local()),
        stage.merging.clone().map(|workload| workload.run_host(host).boxed_local()),
        stage.transactions.clone().map(|workload| workload.run_host(host).boxed_local()),
        stage.durability.as_ref().map(|workload| durability(workload).boxed_local()),
        stage.moves.as_ref().map(|workload| workload.run_host(host).boxed_local()),
    ];
    join_all(workloads.into_iter().flatten()).await;
}

/// The operator host's task: runs the planned restores and ring changes.
async fn operating(Stage { plan, servers, recorder, desk, census, .. }: &Stage) {
    let deeds = plan.deeds.iter().enumerate().filter(|(number, _)| plan.part.has(&format!("deed{number}")));
    let deeds: Vec<Deed> = deeds.map(|(_, deed)| *deed).collect();
    if let Some(age_max) = plan.restore_after {
        let client = connect(servers, plan.seed.rotate_left(16)).await;
        restore_again_and_again(client, recorder, desk, plan.seed, age_max).await;
    }
    if !deeds.is_empty() {
        let client = connect(servers, plan.seed.rotate_left(8)).await;
        Operator::new(client, recorder.clone(), desk.clone(), census.clone(), plan.seed, plan.operator)
            .run(deeds)
            .await;
    }
    desk.closed.set(true);
}

async fn judging(stage: Rc<Stage>, machines: Vec<Arc<Machine>>) -> turmoil::Result {
    judge_workloads(&stage).await?;
    stage.reached(Phase::Lasting).await?;
    let client = connect(&stage.servers, stage.plan.seed).await;
    let verdict = if stage.plan.has_undo {
        let nodes = (1..=stage.plan.node_count()).map(NodeId).filter(|node| !stage.desk.dead.borrow().contains(node));
        undo::run(&client, &Vec::from_iter(nodes), &machines, &stage.recorder, stage.plan.seed).await
    } else if stage.plan.has_bulk_load {
        bulk::run(&client, &machines, &stage.recorder, stage.plan.seed).await
    } else {
        lasting::run(&client, &stage.recorder, &machines, stage.plan.seed).await
    };
    *stage.verdict.borrow_mut() = Some(verdict);
    Ok(())
}

async fn finish_resharding(stage: &Stage) -> Result<(), String> {
    let Some(resharder) = &stage.resharder else { return Ok(()) };
    resharder.finish(&connect(&stage.servers, stage.plan.seed.rotate_left(48)).await).await
}

async fn judge_workloads(stage: &Stage) -> turmoil::Result {
    let Stage { plan, servers, recorder, desk, .. } = stage;
    let client = connect(servers, plan.seed).await;
    let live = || Vec::from_iter((1..=plan.node_count()).map(NodeId).filter(|node| !desk.dead.borrow().contains(node)));
    let mut formed = wait_until_whole(&client, live).await;
    if let Some(transactions) = stage.transactions.as_ref().filter(|_| formed.is_ok()) {
        formed = transactions.wait_until_writable(&live()).await.and(formed);
    }
    if let Some(durability) = stage.durability.as_ref().filter(|_| formed.is_ok()) {
        formed = durability.wait_until_writable(&client).await.and(formed);
    }
    *stage.formed.borrow_mut() = Some(formed);
    stage.reached(Phase::Settling).await?;
    if let Some(durability) = &stage.durability {
        let mut verdict = stage.recovery.run(desk, durability).await;
        if verdict.is_ok() {
            verdict = finish_resharding(stage).await;
        }
        if plan.has_indexes && verdict.is_ok() {
            verdict = indexes::finish(plan, recorder).await;
        }
        if plan.has_large_values && verdict.is_ok() {
            verdict = large_values::finish(plan, recorder).await;
        }
        if plan.has_shared_pages && verdict.is_ok() {
            verdict = shared_pages::finish(plan, recorder).await;
        }
        if let Some(archive) = &stage.archive
            && verdict.is_ok()
        {
            verdict = archive.finish().await;
        }
        if verdict.is_err() || plan.is_destructive() {
            *stage.verdict.borrow_mut() = Some(verdict);
            return Ok(());
        }
    }
    let until = Instant::now() + OPERATOR_PATIENCE;
    while !stage.desk.closed.get() && Instant::now() < until {
        sleep(Duration::from_millis(100)).await;
    }
    let mut verdict = judge(client.clone(), live, recorder, plan).await;
    if verdict.is_ok() {
        verdict = finish_resharding(stage).await;
    }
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
    if plan.has_cluster_clients && verdict.is_ok() {
        verdict = cluster_clients::finish(&client, &live()).await;
    }
    if let Some(moves) = &stage.moves
        && verdict.is_ok()
    {
        verdict = moves.finish(&live()).await;
    }
    if plan.has_databases && verdict.is_ok() {
        verdict = databases::finish(&live()).await;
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
