//! `kv-bench collections`: CPU time of Redis commands on small and large collections, in atomic and in merge mode, and
//! memory beyond the cache.
//!
//! All workloads use the same connections and alternate, so that background noise affects them equally. Each connection
//! has one command in flight on keys of its own, so commands never share a request to the replicas. The result is the
//! user and system CPU time of all nodes.

mod outcome;
mod workload;

use std::iter::once;
use std::time::{Duration, Instant};

use clap::Args;
use outcome::{MemorySample, Outcome};
use rand::Rng;
use rand::rngs::SmallRng;
use workload::{MERGE_DATABASE, Operation, Workload};

use crate::driver::{Command, run_scripts, words};
use crate::nodes::{Nodes, Sync};
use crate::setup::CommonArgs;
use crate::{BenchError, machine, report};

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
    #[command(flatten)]
    common: CommonArgs,
}

impl Collections {
    pub async fn execute(self) -> Result<(), BenchError> {
        // The memory phase comes first, because its nodes would inherit the single core of the load generator.
        let memory = if self.cache_mib == 0 { vec![] } else { self.measure_memory().await? };
        let (nodes, has_own_core) =
            machine::isolate_cores(|| Nodes::start(Sync::Never, toml::Table::new(), self.common.dir()));
        let rounds = self.measure_cpu(nodes?).await?;
        let outcome = Outcome::new(self.elements, &rounds, self.cache_mib, memory, has_own_core);
        report::show(&outcome, self.common.json, Outcome::text);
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
        let addresses = nodes.resp_addresses();
        for &workload in workloads.iter().filter(|workload| workload.operation.is_write()) {
            // One client at a time: each of these commands rewrites hundreds of pages, and several at once delay the
            // heartbeats of nodes that share a core.
            for (client, address) in (0..self.clients.into()).zip(addresses.chunks(1).cycle()) {
                let fill = || once(workload.select()).chain(workload.fill(client, FILL_BATCH));
                run_scripts(address, 1, &|_| unpipelined(fill())).await?;
            }
        }
        let cpu_us = || machine::processor_us(&nodes.process_ids());
        let mut rounds = vec![];
        for _ in 0..self.rounds {
            let mut round = vec![];
            for &workload in &workloads {
                let before = cpu_us()?;
                let end = Instant::now() + Duration::from_millis(self.turn_ms.into());
                let script = move |client| {
                    let mut rng = rand::make_rng::<SmallRng>();
                    let operations = std::iter::repeat_with(move || workload.commands(client, &mut rng));
                    let commands = operations.take_while(move |_| Instant::now() < end).flatten();
                    unpipelined(once(workload.select()).chain(commands))
                };
                let commands = run_scripts(&addresses, self.clients.into(), &script).await? - u64::from(self.clients);
                round.push((workload, (cpu_us()? - before) / commands.max(1) as f64));
            }
            rounds.push(round);
        }
        Ok(rounds)
    }

    /// Stores hashes of incompressible values, then reads all of them twice.
    async fn measure_memory(&self) -> Result<Vec<MemorySample>, BenchError> {
        let mut nodes = Nodes::start_with_cache(u64::from(self.cache_mib) << 20, self.common.dir())?;
        nodes.wait_until_ready().await?;
        let (cache_mib, clients) = (u64::from(self.cache_mib), usize::from(self.clients));
        let sample = |after, data_mib| MemorySample::new(after, data_mib, &nodes.memory_mib());
        let addresses = nodes.resp_addresses();
        let mut samples = vec![sample("start", 0)];
        for step in 0..CACHE_MULTIPLE {
            let hashes = move |client| (step * cache_mib..(step + 1) * cache_mib).skip(client).step_by(clients);
            run_scripts(&addresses, clients, &|client| unpipelined(hashes(client).flat_map(write_hash))).await?;
            samples.push(sample("writing", (step + 1) * cache_mib));
        }
        for _ in 0..2 {
            let hashes = move |client| (0..CACHE_MULTIPLE * cache_mib).skip(client).step_by(clients);
            let read = |hash| words(&format!("HGETALL bench-{hash}"));
            run_scripts(&addresses, clients, &|client| unpipelined(hashes(client).map(read))).await?;
            samples.push(sample("reading", CACHE_MULTIPLE * cache_mib));
        }
        Ok(samples)
    }
}

fn unpipelined(commands: impl Iterator<Item = Command> + 'static) -> Box<dyn Iterator<Item = Vec<Command>>> {
    Box::new(commands.map(|command| vec![command]))
}

fn write_hash(hash: u64) -> impl Iterator<Item = Command> {
    (0..MEMORY_FIELDS).step_by(FILL_BATCH as usize).map(move |start| {
        let mut rng = rand::make_rng::<SmallRng>();
        let fields = (start..MEMORY_FIELDS.min(start + u64::from(FILL_BATCH))).flat_map(|field| {
            let mut value = vec![0; MEMORY_FIELD_BYTES - 8];
            rng.fill_bytes(&mut value);
            [format!("{field:08}").into(), value]
        });
        ["HSET".into(), format!("bench-{hash}").into()].into_iter().chain(fields).collect()
    })
}
