//! `kv-bench overload`: behavior under more load than the cluster can sustain.
//!
//! A closed loop first finds the peak throughput. Requests then arrive at a fixed rate: half the peak, a multiple of
//! it, and half again. Only load shedding in the nodes and the client library keeps the backlog bounded.
//!
//! The load generator needs as much CPU as a node, so it is pinned to its own core if there are several.

mod outcome;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use kv_client::Client;
use outcome::{Offered, Outcome};
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::BenchError;
use crate::load::{Load, Pace, Shape, Window};
use crate::machine;
use crate::nodes::{Nodes, Sync};

/// Concurrency levels tried to find the peak throughput.
const CALLERS: [u32; 3] = [64, 256, 1024];
/// Measurement time per concurrency level.
const PROBE_TIME: Duration = Duration::from_secs(2);
const WARM_UP: Duration = Duration::from_millis(500);
/// Duration of the measurement before the overload. Recovery is observed for twice as long, in steps of `SLICE`.
const QUIET: Duration = Duration::from_secs(5);
const SLICE: Duration = Duration::from_millis(250);

#[derive(Args)]
pub struct Overload {
    /// Offered load as a multiple of the peak throughput
    #[arg(long, default_value_t = 2.0)]
    times: f64,
    /// Peak throughput in requests per second [default: measured]
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..=1_000_000))]
    best: Option<u32>,
    /// Seconds of overload
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Number of clients, each with a connection to every node
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=300))]
    clients: u16,
    /// Deadline of a request in milliseconds, including retries
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    timeout_ms: u32,
    /// Number of keys; each is written once first
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 100)]
    value_bytes: u32,
    /// Fsync policy of the nodes (`storage.sync`)
    #[arg(long, value_enum, default_value_t = Sync::Always)]
    sync: Sync,
    /// Data directory, on the disk to measure [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl Overload {
    pub async fn execute(self) -> Result<(), BenchError> {
        LocalSet::new().run_until(self.run()).await
    }

    async fn run(self) -> Result<(), BenchError> {
        let start = || Nodes::start(self.sync, toml::Table::new(), self.dir.as_deref());
        let (nodes, has_own_core) = machine::isolate_cores(start);
        let mut nodes = nodes?;
        nodes.wait_until_ready().await?;
        let clients = self.connect(&nodes).await?;
        let shape = Shape { keys: self.keys, value_bytes: self.value_bytes as usize };
        shape.fill(&clients[0]).await?;

        let best = match self.best {
            Some(rate) => f64::from(rate),
            None => best(&clients, shape).await,
        };
        let (half, many) = (Pace::Arrivals((best / 2.0).max(1.0) as u32), (best * self.times).max(1.0) as u32);
        let quiet = during(&Load::start(&clients, shape, half), QUIET).await;
        let memory_before = nodes.memory_mib();

        let (began, processor) = (Instant::now(), machine::processor_time());
        let overload = Load::start(&clients, shape, Pace::Arrivals(many));
        sleep(Duration::from_secs(self.seconds.into())).await;
        let overloaded = overload.take();
        drop(overload);
        let load_busy = (machine::processor_time() - processor).as_secs_f64() / began.elapsed().as_secs_f64();

        let load = Load::start(&clients, shape, half);
        let mut slices: Vec<Window> = vec![];
        for _ in 0..(2 * QUIET).as_millis() / SLICE.as_millis() {
            sleep(SLICE).await;
            slices.push(load.take());
        }
        drop(load);
        // Let the requests still in flight reach their deadline.
        sleep(Duration::from_millis(self.timeout_ms.into()) + SLICE).await;
        let (behind_s, p99_since_sent_us) = (overloaded.behind().as_secs_f64(), overloaded.p99_since_sent_us());
        let offered = Offered { best_per_s: best, per_s: many, behind_s, p99_since_sent_us, load_busy, has_own_core };
        let memory = memory_before.into_iter().zip(nodes.memory_mib()).collect();
        Outcome::new(offered, quiet.measured(), overloaded.measured(), &slices, SLICE, memory).print(self.json);
        Ok(())
    }

    async fn connect(&self, nodes: &Nodes) -> Result<Vec<Client>, BenchError> {
        let mut clients = vec![];
        for _ in 0..self.clients {
            let timeout = Duration::from_millis(self.timeout_ms.into());
            let connecting = nodes.client().timeout(timeout).connect();
            clients
                .push(connecting.await.map_err(|error| BenchError::Cluster(format!("connect to the nodes: {error}")))?);
        }
        Ok(clients)
    }
}

/// Measures `load` for `time` after a warm-up.
async fn during(load: &Load, time: Duration) -> Window {
    sleep(WARM_UP).await;
    load.take();
    sleep(time).await;
    load.take()
}

/// Finds the peak throughput over all concurrency levels.
async fn best(clients: &[Client], shape: Shape) -> f64 {
    let mut best = 0.0f64;
    for callers in CALLERS {
        let measured = during(&Load::start(clients, shape, Pace::Callers(callers)), PROBE_TIME).await.measured();
        log::info!("{callers} callers: {measured:?}");
        best = best.max(measured.ops_per_s);
    }
    best
}
