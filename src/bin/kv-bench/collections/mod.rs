//! `kv-bench collections`: CPU time of Redis commands on small and large collections, in atomic and in merge mode, and
//! memory beyond the cache.
//!
//! All workloads use the same connections and alternate, so that background noise affects them equally. Each connection
//! has one command in flight on keys of its own, so commands never share a request to the replicas. The result is the
//! user and system CPU time of all nodes.

mod outcome;
mod workload;

use std::iter::once;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use outcome::{MemorySample, Outcome};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use tokio::task::JoinSet;
use workload::{Command, MERGE_DATABASE, Operation, Workload};

use crate::BenchError;
use crate::driver::{Interface, RespConnection};
use crate::machine;
use crate::nodes::{Nodes, Sync};

const SMALL_ELEMENTS: u32 = 10;
/// Elements per command while collections are filled.
const FILL_BATCH: u32 = 500;
/// The memory phase writes this many times the cache size, and takes a sample after each multiple.
const CACHE_MULTIPLE: u64 = 10;
/// The fields of each hash in the memory phase, which makes it 1 MiB.
const MEMORY_FIELDS: u64 = 4096;
const MEMORY_FIELD_BYTES: usize = 256;

#[derive(Args)]
pub struct Collections {
    /// Number of connections, spread over all nodes; each has its own collections
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u16).range(1..))]
    clients: u16,
    /// Elements of a large collection
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    elements: u32,
    /// Measurements per workload; the median is reported
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of one measurement in milliseconds
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(100..))]
    turn_ms: u32,
    /// `storage.cache_bytes` of the memory phase in MiB; it stores ten times as much. 0 skips the phase
    #[arg(long, default_value_t = 32)]
    cache_mib: u16,
    /// Data directory [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl Collections {
    pub async fn execute(self) -> Result<(), BenchError> {
        // The memory phase comes first, because its nodes would inherit the single core of the load generator.
        let memory = if self.cache_mib == 0 { vec![] } else { self.measure_memory().await? };
        let (nodes, has_own_core) =
            machine::isolate_cores(|| Nodes::start(Sync::Never, toml::Table::new(), self.dir.as_deref()));
        let rounds = self.measure_cpu(nodes?).await?;
        Outcome::new(self.elements, &rounds, self.cache_mib, memory, has_own_core).print(self.json);
        Ok(())
    }

    /// The CPU time per operation of each workload, for each round.
    async fn measure_cpu(&self, mut nodes: Nodes) -> Result<Vec<Vec<(Workload, f64)>>, BenchError> {
        nodes.wait_until_ready().await?;
        let client = nodes.client().connect().await?;
        client.set_bucket(&format!("db{MERGE_DATABASE}"), [("collections", "merge")]).await?;
        let sized = |operation| {
            let modes = move |elements| [false, true].map(|merges| Workload { operation, elements, merges });
            [SMALL_ELEMENTS, self.elements].into_iter().flat_map(modes)
        };
        let strings =
            [Operation::Set, Operation::Get].map(|operation| Workload { operation, elements: 1, merges: false });
        let workloads =
            Vec::from_iter(strings.into_iter().chain(Operation::ON_COLLECTIONS.into_iter().flat_map(sized)));
        for &workload in workloads.iter().filter(|workload| workload.operation.is_write()) {
            // One client at a time: each of these commands rewrites hundreds of pages, and several at once delay the
            // heartbeats of nodes that share a core.
            for only in 0..self.clients.into() {
                let fill = move |client| {
                    once(workload.select()).chain(workload.fill(client, FILL_BATCH)).take_while(move |_| client == only)
                };
                self.drive(&nodes, fill).await?;
            }
        }
        let cpu_time = || {
            let time = nodes.processor_time();
            time.ok_or_else(|| BenchError::Cluster("cannot read the nodes' CPU time from /proc".into()))
        };
        let mut rounds = vec![];
        for _ in 0..self.rounds {
            let mut round = vec![];
            for &workload in &workloads {
                let (before, end) = (cpu_time()?, Instant::now() + Duration::from_millis(self.turn_ms.into()));
                let commands = move |client| {
                    let mut rng = SmallRng::from_os_rng();
                    let operations = std::iter::repeat_with(move || workload.commands(client, &mut rng));
                    once(workload.select()).chain(operations.take_while(move |_| Instant::now() < end).flatten())
                };
                let commands = self.drive(&nodes, commands).await? - u64::from(self.clients);
                round.push((workload, (cpu_time()? - before).as_secs_f64() * 1e6 / commands.max(1) as f64));
            }
            rounds.push(round);
        }
        Ok(rounds)
    }

    /// Stores hashes of incompressible values, then reads all of them twice.
    async fn measure_memory(&self) -> Result<Vec<MemorySample>, BenchError> {
        let mut nodes = Nodes::start_with_cache(u64::from(self.cache_mib) << 20, self.dir.as_deref())?;
        nodes.wait_until_ready().await?;
        let (cache_mib, clients) = (u64::from(self.cache_mib), usize::from(self.clients));
        let sample = |after, data_mib| MemorySample::new(after, data_mib, &nodes.memory_mib());
        let mut samples = vec![sample("start", 0)];
        for step in 0..CACHE_MULTIPLE {
            let hashes = move |client| (step * cache_mib..(step + 1) * cache_mib).skip(client).step_by(clients);
            self.drive(&nodes, move |client| hashes(client).flat_map(write_hash)).await?;
            samples.push(sample("writing", (step + 1) * cache_mib));
        }
        for _ in 0..2 {
            let hashes = move |client| (0..CACHE_MULTIPLE * cache_mib).skip(client).step_by(clients);
            let read = |hash| vec!["HGETALL".into(), format!("bench-{hash}").into()];
            self.drive(&nodes, move |client| hashes(client).map(read)).await?;
            samples.push(sample("reading", CACHE_MULTIPLE * cache_mib));
        }
        Ok(samples)
    }

    /// Sends each client's commands one at a time, and returns their total number. Fails on an error or null reply.
    async fn drive<I>(&self, nodes: &Nodes, commands: impl Fn(usize) -> I) -> Result<u64, BenchError>
    where
        I: Iterator<Item = Command> + Send + 'static,
    {
        let mut clients = JoinSet::new();
        for (client, node) in (0..self.clients.into()).zip(nodes.addresses().iter().cycle()) {
            let mut connection = RespConnection::open(&nodes.address_for(Interface::Resp, node)).await?;
            let commands = commands(client);
            clients.spawn(async move {
                let mut count = 0;
                for command in commands {
                    connection.execute(&command).await?;
                    count += 1;
                }
                Ok(count)
            });
        }
        clients.join_all().await.into_iter().sum::<Result<u64, BenchError>>()
    }
}

fn write_hash(hash: u64) -> impl Iterator<Item = Command> {
    (0..MEMORY_FIELDS).step_by(FILL_BATCH as usize).map(move |start| {
        let mut rng = SmallRng::from_os_rng();
        let fields = (start..MEMORY_FIELDS.min(start + u64::from(FILL_BATCH))).flat_map(|field| {
            let mut value = vec![0; MEMORY_FIELD_BYTES - 8];
            rng.fill_bytes(&mut value);
            [format!("{field:08}").into(), value]
        });
        ["HSET".into(), format!("bench-{hash}").into()].into_iter().chain(fields).collect()
    })
}
