//! `kv-bench peers`: the same workloads on KV, Redis, Kvrocks and etcd.
//!
//! A write completes when two of three servers have it; Redis and Kvrocks get one `WAIT 1` per batch of writes.
//! The systems alternate, so that background noise affects them equally. On a shared machine, CPU time per operation is
//! the most stable figure.

mod outcome;
mod servers;
mod transactions;

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use kv_core::request::Options;
use outcome::{Outcome, Turn};
pub use servers::Servers;

use crate::BenchError;
use crate::driver::{Commands, Data, Driver, Interface, Mix};
use crate::measure::Load;
use crate::nodes::{Nodes, Sync};

const CLIENTS: usize = 50;
const KEYS: usize = 10_000;

/// A workload's name, its requests, and how many of them a connection has in flight.
type Workload = (&'static str, Mix, usize);

/// A name in the report, the system, and the driver that sends to it.
type Target = (&'static str, Peer, Driver);

const WORKLOADS: [Workload; 9] = [
    ("writes", Mix::uniform(0, Commands::Strings), 1),
    ("writes", Mix::uniform(0, Commands::Strings), 16),
    ("reads", Mix::uniform(100, Commands::Strings), 1),
    ("reads", Mix::uniform(100, Commands::Strings), 16),
    ("reads r=1", Mix::uniform(100, Commands::StringsFromOneReplica), 1),
    ("skewed mix", Mix { is_skewed: true, ..Mix::uniform(50, Commands::Strings) }, 1),
    ("INCR", Mix::uniform(0, Commands::Incr), 1),
    ("HSET", Mix::uniform(0, Commands::Hset), 1),
    ("ZADD", Mix::uniform(0, Commands::Zadd), 1),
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
    /// Data directory, on the disk to measure [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    /// Compare a transactional bucket with an ordinary bucket and Redis, all with fsync
    #[arg(long)]
    transactions: bool,
    /// With --transactions, a program to run on each system instead of the workloads; the argument URL is replaced
    #[arg(last = true, requires = "transactions", conflicts_with = "json")]
    program: Vec<String>,
}

/// A system under test.
enum Peer {
    Kv(Rc<Nodes>),
    Other(Servers),
}

impl Peer {
    fn processor_time(&self) -> Option<Duration> {
        match self {
            Peer::Kv(nodes) => nodes.processor_time(),
            Peer::Other(servers) => servers.processor_time(),
        }
    }
}

impl Peers {
    pub async fn execute(self) -> Result<(), BenchError> {
        if self.transactions {
            return transactions::execute(&self).await;
        }
        let mut outcome = Outcome::default();
        for sync in [Sync::Never, Sync::Always] {
            let peers = self.start(sync, &mut outcome).await?;
            self.measure(sync, &peers, &WORKLOADS, &mut outcome).await?;
        }
        outcome.print(self.json);
        Ok(())
    }

    /// Loads the keys into every system, and runs the workloads.
    async fn measure(
        &self,
        sync: Sync,
        peers: &[Target],
        workloads: &[Workload],
        outcome: &mut Outcome,
    ) -> Result<(), BenchError> {
        for (_, _, driver) in peers {
            driver.load(CLIENTS).await?;
        }
        for &(operation, mix, in_flight) in workloads {
            let measured = Duration::from_millis(self.turn_ms.into());
            let load = Load { clients: CLIENTS, in_flight, warmup: Duration::ZERO, measured };
            let mut rounds = vec![];
            for _ in 0..self.rounds {
                let mut round = vec![];
                for (name, peer, driver) in peers {
                    if *name != "etcd" || mix.commands == Commands::Strings {
                        round.push(turn(name, peer, driver, &load, mix).await?);
                    }
                }
                rounds.push(round);
            }
            outcome.add(sync, operation, &load, &rounds);
        }
        Ok(())
    }

    fn data(&self) -> Data {
        Data { keys: KEYS, value_bytes: self.value_bytes as usize, options: Options::default() }
    }

    /// Starts KV with an ordinary bucket.
    async fn start_kv(&self, name: &'static str, sync: Sync) -> Result<Target, BenchError> {
        let mut nodes = Nodes::start(sync, toml::Table::new(), self.dir.as_deref())?;
        nodes.wait_until_ready().await?;
        let native = Driver::new(nodes.addresses(), nodes.credentials(), CLIENTS, self.data()).await?;
        let driver = native.through(Interface::Resp, |node| nodes.address_for(Interface::Resp, node));
        Ok((name, Peer::Kv(Rc::new(nodes)), driver))
    }

    /// Starts every installed system, KV first.
    async fn start(&self, sync: Sync, outcome: &mut Outcome) -> Result<Vec<Target>, BenchError> {
        let mut peers = vec![self.start_kv("KV", sync).await?];
        let others = [
            ("Redis", Interface::RedisWait, Servers::redis(sync, self.dir.as_deref()).await?),
            ("Kvrocks", Interface::RedisWait, Servers::kvrocks(sync, self.dir.as_deref()).await?),
            ("etcd", Interface::Etcd, Servers::etcd(sync, self.dir.as_deref()).await?),
        ];
        for (name, interface, servers) in others {
            match servers {
                Ok(servers) => {
                    let driver = Driver::to(interface, servers.addresses(), self.data());
                    peers.push((name, Peer::Other(servers), driver));
                }
                Err(reason) => outcome.missing(name, sync, reason),
            }
        }
        Ok(peers)
    }
}

async fn turn(name: &'static str, peer: &Peer, driver: &Driver, load: &Load, mix: Mix) -> Result<Turn, BenchError> {
    let processor = || {
        let time = peer.processor_time();
        time.ok_or_else(|| BenchError::Cluster("cannot read the servers' CPU time from /proc".into()))
    };
    let before = processor()?;
    let measured = driver.run_mix(load, mix).await?;
    let taken = processor()? - before;
    if let Some((kind, count)) = measured.errors.iter().next() {
        return Err(BenchError::Cluster(format!("{count} requests to {name} failed: {kind}")));
    }
    Ok(Turn {
        name,
        ops_per_s: measured.ops_per_s,
        p50_us: measured.p50_us as f64,
        p99_us: measured.p99_us as f64,
        processor_us: taken.as_secs_f64() * 1e6 / measured.ops.max(1) as f64,
    })
}
