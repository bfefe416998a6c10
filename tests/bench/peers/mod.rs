//! `kv-bench peers`: the same workloads on KV, Redis, Kvrocks and etcd.
//!
//! A write completes when two of three servers have it; Redis and Kvrocks get one `WAIT 1` per batch of writes.
//! The systems alternate, so that background noise affects them equally. On a shared machine, CPU time per operation is
//! the most stable figure.

mod jobs;
mod outcome;
mod servers;
mod transactions;

use std::time::Duration;

use clap::Args;
use kv_core::request::Options;
use outcome::Outcome;
pub use servers::Servers;
pub use transactions::Leadership;

use crate::driver::{Commands, Data, Driver, Interface, Mix};
use crate::measure::Load;
use crate::nodes::{Nodes, Sync};
use crate::setup::CommonArgs;
use crate::turns::{self, Target};
use crate::{BenchError, report};

const CLIENTS: usize = 50;
const KEYS: usize = 10_000;

/// A workload's name, its requests, and how many of them a connection has in flight.
type Workload = (&'static str, Mix, usize);

const WORKLOADS: [Workload; 7] = [
    ("writes", Mix::uniform(0, Commands::Strings), 1),
    ("writes", Mix::uniform(0, Commands::Strings), 16),
    ("reads", Mix::uniform(100, Commands::Strings), 1),
    ("reads", Mix::uniform(100, Commands::Strings), 16),
    ("reads r=1", Mix::uniform(100, Commands::StringsFromOneReplica), 1),
    ("skewed mix", Mix { is_skewed: true, ..Mix::uniform(50, Commands::Strings) }, 1),
    ("INCR", Mix::uniform(0, Commands::Incr), 1),
];

#[derive(Args)]
pub struct Peers {
    /// Value size in bytes
    #[arg(long, default_value_t = 100)]
    value_bytes: u32,
    /// Measurements per system; the median is reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of one measurement in milliseconds
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(100..))]
    turn_ms: u32,
    #[command(flatten)]
    common: CommonArgs,
    /// Compare a transactional bucket with an ordinary bucket and the other systems, all with fsync
    #[arg(long)]
    transactions: bool,
    /// Compare the cost of bitmaps, leaderboards, queues and other jobs, or of those whose names contain TEXT
    #[arg(long, value_name = "TEXT", num_args = 0..=1, default_missing_value = "")]
    #[arg(conflicts_with_all = ["transactions", "value_bytes"])]
    jobs: Option<String>,
    /// With --transactions, a program to run on each system instead of the workloads; the argument URL is replaced
    #[arg(last = true, requires = "transactions", conflicts_with = "json")]
    program: Vec<String>,
}

impl Peers {
    pub async fn execute(self) -> Result<(), BenchError> {
        if let Some(filter) = &self.jobs {
            return jobs::execute(&self, filter).await;
        }
        if self.transactions {
            return transactions::execute(&self).await;
        }
        let mut outcome = Outcome::default();
        for sync in [Sync::Never, Sync::Always] {
            let (_nodes, kv) = self.start_kv("KV", sync).await?;
            let mut peers = vec![kv];
            let _others = self.start_others(sync, &mut peers, &mut outcome).await?;
            self.measure(sync, &peers, &WORKLOADS, &mut outcome).await?;
        }
        report::show(&outcome, self.common.json, Outcome::text);
        Ok(())
    }

    /// Starts the other systems that are installed, and adds them to `peers`.
    async fn start_others(
        &self,
        sync: Sync,
        peers: &mut Vec<Target>,
        outcome: &mut Outcome,
    ) -> Result<Vec<Servers>, BenchError> {
        let others = [
            ("Redis", Interface::RedisWait, Servers::redis(sync, self.common.dir()).await),
            ("Kvrocks", Interface::RedisWait, Servers::kvrocks(sync, self.common.dir()).await),
            ("etcd", Interface::Etcd, Servers::etcd(sync, self.common.dir()).await),
        ];
        let mut running = vec![];
        for (name, interface, started) in others {
            match started {
                Ok(servers) => {
                    peers.push(self.target(name, interface, &servers.addresses, servers.process_ids()));
                    running.push(servers);
                }
                Err(BenchError::Unavailable(reason)) => outcome.missing(name, sync, reason),
                Err(error) => return Err(error),
            }
        }
        Ok(running)
    }

    /// Loads the keys into every system, and runs the workloads.
    async fn measure(
        &self,
        sync: Sync,
        peers: &[Target],
        workloads: &[Workload],
        outcome: &mut Outcome,
    ) -> Result<(), BenchError> {
        for peer in peers {
            peer.driver.load(CLIENTS).await?;
        }
        for &(operation, mix, in_flight) in workloads {
            let measured = Duration::from_millis(self.turn_ms.into());
            let load = Load { clients: CLIENTS, in_flight, warmup: Duration::ZERO, measured };
            outcome.add(sync, operation, &load, &turns::run(peers, &load, mix, self.rounds).await?);
        }
        Ok(())
    }

    fn data(&self) -> Data {
        Data { keys: KEYS, value_bytes: self.value_bytes as usize, options: Options::default() }
    }

    /// Starts KV with an ordinary bucket.
    async fn start_kv(&self, name: &'static str, sync: Sync) -> Result<(Nodes, Target), BenchError> {
        let mut nodes = Nodes::start(sync, toml::Table::new(), self.common.dir())?;
        nodes.wait_until_ready().await?;
        let native = Driver::new(nodes.addresses(), nodes.credentials(), CLIENTS, self.data()).await?;
        let driver = native.through(Interface::Resp, |node| nodes.address_for(Interface::Resp, node));
        let target = Target { name, processes: nodes.process_ids(), driver };
        Ok((nodes, target))
    }

    fn target(&self, name: &'static str, interface: Interface, addresses: &[String], processes: Vec<u32>) -> Target {
        Target { name, processes, driver: Driver::to(interface, addresses, self.data()) }
    }
}
