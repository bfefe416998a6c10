//! `kv-bench overload`: behavior under more load than the cluster can sustain.
//!
//! A closed loop first finds the peak throughput. Requests then arrive at a fixed rate: half the peak, a multiple of
//! it, and half again. Only load shedding in the nodes and the client library keeps the backlog bounded.
//!
//! The load generator needs as much CPU as a node, so it is pinned to its own core if there are several.

mod outcome;

use std::time::{Duration, Instant};

use clap::Args;
use outcome::{Offered, Outcome};
use tokio::time::sleep;

use crate::load::closed;
use crate::load::library::Requests;
use crate::measure::Load;
use crate::nodes::{Nodes, Sync};
use crate::setup::CommonArgs;
use crate::{BenchError, machine, report};

/// Concurrency levels tried to find the peak throughput.
const CALLERS: [usize; 3] = [64, 256, 1024];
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
    #[command(flatten)]
    common: CommonArgs,
}

impl Overload {
    pub async fn execute(self) -> Result<(), BenchError> {
        let start = || Nodes::start(self.sync, toml::Table::new(), self.common.dir());
        let (nodes, has_own_core) = machine::isolate_cores(start);
        let mut nodes = nodes?;
        nodes.wait_until_ready().await?;
        let timeout = Duration::from_millis(self.timeout_ms.into());
        let mut clients = vec![];
        for _ in 0..self.clients {
            clients.push(nodes.client().timeout(timeout).connect().await?);
        }
        let requests = Requests::prepare(clients, self.keys, self.value_bytes).await?;

        let best = match self.best {
            Some(rate) => f64::from(rate),
            None => best(&requests).await,
        };
        let half = (best / 2.0).max(1.0) as u32;
        let many = (best * self.times).max(1.0) as u32;
        let mut load = requests.at_rate(half);
        sleep(WARM_UP).await;
        load.take();
        sleep(QUIET).await;
        let quiet = load.take();
        let memory_before = nodes.memory_mib();

        let (began, processor) = (Instant::now(), machine::processor_time());
        load = requests.at_rate(many);
        sleep(Duration::from_secs(self.seconds.into())).await;
        let overloaded = load.take();
        let load_busy = (machine::processor_time() - processor).as_secs_f64() / began.elapsed().as_secs_f64();

        load = requests.at_rate(half);
        let mut slices = vec![];
        for _ in 0..(2 * QUIET).as_millis() / SLICE.as_millis() {
            sleep(SLICE).await;
            slices.push(load.take());
        }
        drop(load);
        // Let the requests still in flight reach their deadline.
        sleep(timeout + SLICE).await;
        let overloaded = overloaded.borrow();
        let behind_s = overloaded.behind.as_secs_f64();
        let p99_since_sent_us = overloaded.since_sent_us.value_at_quantile(0.99);
        let offered = Offered { best_per_s: best, per_s: many, behind_s, p99_since_sent_us, load_busy, has_own_core };
        let memory = memory_before.into_iter().zip(nodes.memory_mib()).collect();
        let outcome = Outcome::new(offered, quiet.borrow().measured(), overloaded.measured(), &slices, SLICE, memory);
        report::show(&outcome, self.common.json, Outcome::text);
        Ok(())
    }
}

/// Finds the peak throughput over all concurrency levels.
async fn best(requests: &Requests) -> f64 {
    let mut best = 0.0f64;
    for clients in CALLERS {
        let mut callers = Vec::from_iter((0..clients as u64).map(|seed| requests.with_seed(seed)));
        let load = Load { clients, in_flight: 1, warmup: WARM_UP, measured: PROBE_TIME };
        let measured = closed::run(&mut callers, &load).await;
        log::info!("{clients} callers: {measured:?}");
        best = best.max(measured.ops_per_s);
    }
    best
}
