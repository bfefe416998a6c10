//! `kv-bench run`: closed-loop workloads against a running cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use kv_client::servers::{self, BadServers};
use kv_core::bucket::QuorumSize;
use kv_core::request::{Options, ReplicaChoice};

use crate::BenchError;
use crate::driver::{Commands, Credentials, Data, Driver, Mix};
use crate::floor::{self, Direction};
use crate::measure::Load;
use crate::report::{self, Row};

/// Limit on each baseline measurement, which varies far less than the cluster's.
const FLOOR_SECONDS_MAX: u64 = 3;
/// The cluster of `make cluster`.
const LOCAL: &str = "localhost:8000,localhost:8001,localhost:8002";

#[derive(Args)]
pub struct Run {
    /// Nodes to fetch the ring from, as HOST:PORT,... or ID|HOST:PORT,...; one reachable node is enough
    #[arg(long, env = "KV_SERVERS", value_delimiter = ',', value_parser = address, default_value = LOCAL)]
    servers: Vec<String>,
    /// Number of connections, spread over all nodes
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Outstanding requests per connection
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Percentage of reads [default: one run of writes, then one of reads]
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=100))]
    read_percent: Option<u8>,
    /// Number of keys; each is written once first
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 100)]
    value_bytes: u32,
    /// Use only the first N primary replicas
    #[arg(long)]
    n: Option<u8>,
    /// Read quorum: a number, one, quorum or all
    #[arg(long)]
    r: Option<QuorumSize>,
    /// Write quorum: a number, one, quorum or all
    #[arg(long)]
    w: Option<QuorumSize>,
    /// Seconds to measure
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Seconds of warm-up
    #[arg(long, default_value_t = 2)]
    warmup: u32,
    /// Measure the network-only baseline before and after, and report each result as a fraction of it
    #[arg(long)]
    floor: bool,
    /// PEM file of an administrator, or of a user with read and write permission, for a cluster that requires TLS
    #[arg(long, value_name = "FILE", env = "KV_TLS")]
    tls: Option<PathBuf>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

/// Parses one entry of a server list.
fn address(entry: &str) -> Result<String, BadServers> {
    servers::parse(entry).map(|mut one| one.remove(0).address)
}

impl Run {
    pub async fn execute(self) -> Result<(), BenchError> {
        let replicas = self.n.map_or(ReplicaChoice::Bucket, ReplicaChoice::First);
        let options = Options { replicas, r: self.r, w: self.w, ..Options::default() };
        let data = Data { keys: self.keys as usize, value_bytes: self.value_bytes as usize, options };
        let load = Load {
            clients: self.clients.into(),
            in_flight: self.in_flight.into(),
            warmup: Duration::from_secs(self.warmup.into()),
            measured: Duration::from_secs(self.seconds.into()),
        };
        let driver = Driver::new(&self.servers, Credentials::new(self.tls, None), load.clients, data).await?;
        driver.load(load.clients).await?;
        let mut rows = Vec::new();
        for read_percent in self.read_percent.map_or(vec![0, 100], |mix| vec![mix]) {
            rows.push(step(&driver, &load, read_percent, self.floor).await?);
        }
        report::print(&rows, self.json);
        Ok(())
    }
}

/// Runs one workload. With `floor`, also measures the baseline before and after it.
pub async fn step(driver: &Driver, load: &Load, read_percent: u8, floor: bool) -> Result<Row, BenchError> {
    let value_bytes = driver.data.value_bytes as u32;
    let what = match read_percent {
        0 => "writes".to_string(),
        100 => "reads".to_string(),
        mix => format!("{mix} % reads"),
    };
    let before = if floor { Some(mixed_floor(load, read_percent, value_bytes).await?) } else { None };
    let measured = driver.run(load, Mix::uniform(read_percent, Commands::Strings)).await?;
    let row = Row::new(what, load.clients, load.in_flight, measured);
    let Some(before) = before else { return Ok(row) };
    let after = mixed_floor(load, read_percent, value_bytes).await?;
    Ok(row.against((before + after) / 2.0))
}

/// The baseline's throughput. For a mixed workload, this is the weighted harmonic mean of reads and writes.
async fn mixed_floor(load: &Load, read_percent: u8, value_bytes: u32) -> Result<f64, BenchError> {
    let reads = f64::from(read_percent) / 100.0;
    let measured = load.measured.min(Duration::from_secs(FLOOR_SECONDS_MAX));
    let load = Load { warmup: Duration::from_millis(500), measured, ..*load };
    let mut seconds_per_op = 0.0;
    for (direction, share) in [(Direction::Writes, 1.0 - reads), (Direction::Reads, reads)] {
        if share > 0.0 {
            seconds_per_op += share / floor::measure(direction, &load, value_bytes).await?.ops_per_s;
        }
    }
    Ok(1.0 / seconds_per_op)
}
