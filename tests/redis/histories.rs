//! Concurrent clients send random commands to one key; every history must be linearizable and free of errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use kv_checkers::linearizability::{Outcome, Record, check};
use kv_checkers::redis_model::{Kind, Mix, Operation};
use kv_test_support::nodes::Nodes;
use kv_test_support::numbers::number;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::{SOON, until_true, within};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

const CLIENTS: usize = 3;
const PARALLEL_KEYS: usize = 4;

/// Orders the invocations and completions of all clients.
static CLOCK: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy)]
struct Workload {
    name: &'static str,
    mix: Mix,
    /// Pipelines that each client sends to a key.
    rounds: usize,
    /// Operations per pipeline.
    depth: usize,
    /// The workload checks `KV_HISTORIES / divisor` histories.
    divisor: usize,
}

const WORKLOADS: [Workload; 5] = [
    Workload { name: "bits", mix: Mix::Bits, rounds: 4, depth: 1, divisor: 4 },
    Workload { name: "basic", mix: Mix::Basic, rounds: 4, depth: 1, divisor: 1 },
    Workload { name: "all", mix: Mix::All, rounds: 4, depth: 1, divisor: 1 },
    Workload { name: "pipelined", mix: Mix::All, rounds: 2, depth: 4, divisor: 2 },
    Workload { name: "hot", mix: Mix::All, rounds: 100, depth: 1, divisor: 25 },
];

/// Each type as a root alone, with about 5 kB in pages, and with about 120 kB.
fn collection_workloads() -> Vec<Workload> {
    let sizes =
        [("small", 2, 4, 1, 4), ("pipelined", 200, 2, 4, 10), ("hot", 200, 30, 1, 25), ("large", 5000, 4, 1, 25)];
    let workloads = |kind| {
        sizes.map(|(name, element_bytes, rounds, depth, divisor)| Workload {
            name,
            mix: Mix::Collection { kind, element_bytes },
            rounds,
            depth,
            divisor,
        })
    };
    Kind::ALL.into_iter().flat_map(workloads).collect()
}

impl Workload {
    /// Whether it needs Redis 7.4.
    fn is_newer(&self) -> bool {
        matches!(self.mix, Mix::Collection { kind: Kind::ExpiringHash, .. })
    }

    fn label(&self) -> String {
        match self.mix {
            Mix::Collection { kind, .. } => format!("{}-{kind:?}", self.name),
            _ => self.name.into(),
        }
    }
}

#[tokio::test]
async fn commands_are_linearizable() {
    let nodes = Nodes::start(3).await;
    Run::new(&nodes.addresses, WORKLOADS.into(), false).check().await;
    Run::new(&nodes.addresses, collection_workloads(), false).check().await;
}

#[tokio::test]
async fn commands_are_linearizable_during_graceful_restarts() {
    check_during_restarts(WORKLOADS.into()).await;
}

#[tokio::test]
async fn collections_are_linearizable_during_graceful_restarts() {
    check_during_restarts(collection_workloads().into_iter().filter(|workload| workload.depth > 1).collect()).await;
}

async fn check_during_restarts(workloads: Vec<Workload>) {
    let mut nodes = Nodes::start(3).await;
    let run = Run::new(&nodes.addresses[..2], workloads, true);
    let restart = async {
        let mut restarts = 0;
        while restarts < 3 || run.unfinished.load(Ordering::Relaxed) > 0 {
            run.wait_for_progress().await;
            assert!(nodes.cluster.stop(3).await.success());
            run.wait_for_progress().await;
            nodes.run_all().await;
            restarts += 1;
        }
        run.wait_for_progress().await;
        run.prolonged.store(false, Ordering::Relaxed);
        println!("{restarts} graceful restarts");
    };
    tokio::join!(run.check(), restart);
}

#[tokio::test]
async fn the_model_accepts_the_histories_of_redis() {
    let Some(redis) = RedisServer::start().await else { return };
    let workloads = WORKLOADS
        .map(|workload| if workload.mix == Mix::Bits { workload } else { Workload { mix: Mix::Redis7, ..workload } });
    let workloads =
        workloads.into_iter().chain(collection_workloads()).filter(|workload| !workload.is_newer()).collect();
    Run::new(std::slice::from_ref(&redis.address), workloads, false).check().await;
}

#[tokio::test]
async fn the_model_accepts_the_field_ttls_of_redis() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let workloads = collection_workloads().into_iter().filter(Workload::is_newer).collect();
    Run::new(std::slice::from_ref(&redis.address), workloads, false).check().await;
}

/// Workloads that run at the same time, each on [`PARALLEL_KEYS`] keys.
struct Run {
    addresses: Vec<String>,
    workloads: Vec<Workload>,
    /// While set, the workers continue beyond their number of histories.
    prolonged: AtomicBool,
    /// Workers that have not reached their number of histories.
    unfinished: AtomicUsize,
    histories: AtomicUsize,
}

#[derive(Default)]
struct Tally {
    histories: usize,
    operations: usize,
    violations: Vec<String>,
    errors: Vec<String>,
}

impl Run {
    fn new(addresses: &[String], workloads: Vec<Workload>, prolonged: bool) -> Arc<Run> {
        let unfinished = (workloads.len() * PARALLEL_KEYS).into();
        Arc::new(Run {
            addresses: addresses.to_vec(),
            workloads,
            prolonged: prolonged.into(),
            unfinished,
            histories: 0.into(),
        })
    }

    async fn wait_for_progress(&self) {
        let goal = self.histories.load(Ordering::Relaxed) + 20;
        until_true("more histories complete", async || self.histories.load(Ordering::Relaxed) >= goal).await;
    }

    async fn check(self: &Arc<Run>) {
        let start = |workload: &Workload| {
            JoinSet::from_iter((0..PARALLEL_KEYS).map(|worker| self.clone().work(*workload, worker)))
        };
        let workers = Vec::from_iter(self.workloads.iter().map(start));
        let mut examples = vec![];
        for (workload, workers) in self.workloads.iter().zip(workers) {
            let tallies = workers.join_all().await;
            let sum = |count: fn(&Tally) -> usize| tallies.iter().map(count).sum::<usize>();
            println!(
                "{}: {} histories, {} operations, {} violations, {} errors",
                workload.label(),
                sum(|tally| tally.histories),
                sum(|tally| tally.operations),
                sum(|tally| tally.violations.len()),
                sum(|tally| tally.errors.len()),
            );
            examples.extend(tallies.iter().flat_map(|tally| &tally.violations).min_by_key(|text| text.len()).cloned());
            examples.extend(tallies.iter().filter_map(|tally| tally.errors.first()).cloned());
        }
        // Long elements are padded with underscores.
        let examples = examples.join("\n").replace("__", "");
        assert!(examples.is_empty(), "KV_SEED={}\n{examples}", crate::redis::seed());
    }

    /// Records and checks one history after another, each on a new key.
    async fn work(self: Arc<Run>, workload: Workload, worker: usize) -> Tally {
        let goal = (number("KV_HISTORIES").unwrap_or(100) as usize).div_ceil(workload.divisor * PARALLEL_KEYS).max(1);
        let mut rng =
            SmallRng::seed_from_u64(crate::redis::seed() << 16 | (workload.divisor * PARALLEL_KEYS + worker) as u64);
        let mut clients = vec![];
        for id in 0..CLIENTS {
            let mut connection = Redis::connect(&self.addresses[(worker + id) % self.addresses.len()]).await;
            connection.ask(&format!("HELLO {}", 2 + id % 2)).await;
            clients.push(Client { id, connection, rng: SmallRng::from_rng(&mut rng) });
        }
        let [a, b, c] = &mut clients[..] else { unreachable!() };
        let mut tally = Tally::default();
        while tally.histories < goal || self.prolonged.load(Ordering::Relaxed) {
            let key = format!("{}:{worker}:{}", workload.label(), tally.histories);
            let mut history = vec![];
            if (tally.histories + worker) % 2 == 1 {
                history.extend(a.send(&key, vec![Operation::fill(&mut rng, workload.mix)]).await);
            }
            let raced = tokio::join!(a.race(&key, workload), b.race(&key, workload), c.race(&key, workload));
            history.extend([raced.0, raced.1, raced.2].concat());
            history.extend(b.send(&key, Operation::read_all(workload.mix)).await);
            tally.add(&key, &history);
            self.histories.fetch_add(1, Ordering::Relaxed);
            if tally.histories == goal {
                self.unfinished.fetch_sub(1, Ordering::Relaxed);
            }
        }
        tally
    }
}

impl Tally {
    fn add(&mut self, key: &str, history: &[Record]) {
        self.histories += 1;
        self.operations += history.len();
        self.violations.extend(check(history).err().map(|error| format!("{key}: {error}")));
        for record in history {
            if let Outcome::Refused(error) | Outcome::Unknown(error) = &record.outcome {
                self.errors.push(format!("{key}: {} -> {error}", record.operation));
            }
        }
    }
}

struct Client {
    id: usize,
    connection: Redis,
    rng: SmallRng,
}

impl Client {
    async fn race(&mut self, key: &str, workload: Workload) -> Vec<Record> {
        let mut records = vec![];
        for _ in 0..workload.rounds {
            let pipeline = (0..workload.depth).map(|_| Operation::random(&mut self.rng, workload.mix)).collect();
            records.extend(self.send(key, pipeline).await);
        }
        records
    }

    async fn send(&mut self, key: &str, pipeline: Vec<Operation>) -> Vec<Record> {
        let commands = Vec::from_iter(pipeline.iter().map(|operation| operation.commands(key)));
        let bytes = Vec::from_iter(commands.iter().flatten().map(|command| encode(command))).concat();
        let start = CLOCK.fetch_add(pipeline.len(), Ordering::SeqCst);
        self.connection.send(&bytes).await;
        let mut records = vec![];
        for (index, operation) in pipeline.into_iter().enumerate() {
            let mut reply = None;
            for command in &commands[index] {
                reply = within(SOON, command, self.connection.reply()).await;
            }
            let (invoked, completed) = (start + index, CLOCK.fetch_add(1, Ordering::SeqCst));
            records.push(Record { client: self.id, operation, invoked, completed, outcome: Outcome::of(reply) });
        }
        records
    }
}
