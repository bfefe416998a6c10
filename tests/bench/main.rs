//! Benchmarks for a KV cluster.
//!
//! Absolute figures depend mostly on the machine, so results can be compared with a network-only baseline, the
//! [`floor`]. The benchmarks share the two generators in [`load`].

mod backup;
mod cluster;
mod collections;
mod driver;
mod exchange;
mod floor;
mod instructions;
mod join;
mod load;
mod machine;
mod measure;
mod nodes;
mod one_client;
mod overload;
mod peers;
mod plan;
mod protocols;
mod regions;
mod report;
mod run;
mod save;
mod scale;
mod setup;
mod shards;
mod single;
mod size;
mod start;
mod turns;
mod unauthenticated;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use futures_util::future::LocalBoxFuture;
use tokio::task::LocalSet;

const EXAMPLES: &str = "\
Examples:
  kv-bench cluster --dir .                     Standard suite on a temporary cluster, with data on this disk
  kv-bench run --in-flight 16 --w 3            Load the cluster of `make cluster`; leaves its keys there
  kv-bench run --read-percent 90 --floor       Mixed load, compared with the network-only baseline
  kv-bench floor                               The network-only baseline alone
  kv-bench join --rate 2000 --dir .            Latency while a fourth node joins
  kv-bench overload --times 2 --dir .          Twice the load that three nodes can sustain
  kv-bench protocols --dir .                   CPU time per operation for the native, Redis and HTTP protocols
  kv-bench protocols --tls --dir .             The overhead of TLS and authentication
  kv-bench collections --dir .                 CPU time and memory of hashes, sorted sets and lists by size
  kv-bench unauthenticated --dir .             Latency during a flood of handshakes and failed logins
  kv-bench instructions get set                Instructions per request, which repeat on a busy machine
  kv-bench single --dir .                      One node beside Redis and Kvrocks, measured with redis-benchmark
  kv-bench peers --dir .                       Comparison with Redis, Kvrocks and etcd, if they are installed
  kv-bench peers --transactions --dir .        A transactional bucket beside an ordinary one and those systems
  kv-bench peers --jobs --dir .                CPU time and written bytes of bitmaps, leaderboards and queues
  kv-bench cost --dir .                        Latency, CPU time and wake-ups of one request at a time
  kv-bench latency                             The round trips and fsyncs that a request waits for
  kv-bench size --dir .                        Latency, CPU time and memory with data far beyond the cache
  kv-bench backup --dir .                      Time of a backup, a restore, an RDB export and an RDB import
  kv-bench nodes 5x1 30x1 5x8                  Cost of a command by the number of nodes and event loops
  kv-bench shards 3x1 9x18 --dir .             The busiest node's CPU time per write, by nodes and shards
  kv-bench regions --dir .                     Local quorums in three zones that are 80 ms apart
  kv-bench exchange --different 0,1,100,10000  Cost of anti-entropy by the number of differing keys
  kv-bench plan --nodes 100 --zones 3          Time, memory, balance and data movement of partition placement";

/// Benchmark a KV cluster
#[derive(Parser)]
#[command(name = "kv-bench", version, after_help = EXAMPLES)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure the network-only baseline: replication traffic without storage or serialization
    Floor(floor::Floor),
    /// Measure throughput and latency of a running cluster
    Run(run::Run),
    /// Run the standard suite on a temporary three-node cluster
    Cluster(cluster::Cluster),
    /// Measure request latency and transfer rate while a fourth node joins
    Join(join::Join),
    /// Measure throughput, latency, memory and recovery under overload
    Overload(overload::Overload),
    /// Compare CPU time per operation across the native, Redis and HTTP protocols
    Protocols(protocols::Protocols),
    /// Compare CPU time per command on small and large Redis collections, and measure memory beyond the cache
    Collections(collections::Collections),
    /// Measure request latency while unauthenticated clients flood a TLS cluster with connections
    Unauthenticated(unauthenticated::Unauthenticated),
    /// Count the instructions that the nodes execute for one request; needs valgrind
    Instructions(instructions::Instructions),
    /// Compare kv-server redis with one Redis and one Kvrocks in the tests of redis-benchmark
    Single(single::Single),
    /// Compare KV with Redis, Kvrocks and etcd, each on three servers
    Peers(peers::Peers),
    /// Measure the latency, CPU time and thread wake-ups of one request at a time, beside Redis
    Cost(one_client::Cost),
    /// Count the round trips and fsyncs that a request waits for, by delaying both; needs a C compiler
    Latency(one_client::Latency),
    /// Measure latency, CPU time, memory and written bytes with far more data than the cache, beside Kvrocks
    Size(size::Size),
    /// Measure the time of kv-cli's backup, restore, RDB export and RDB import
    Backup(backup::Backup),
    /// Compare the cost of commands, and of idling, in clusters with more nodes or event loops
    Nodes(scale::Scale),
    /// Measure the busiest node's CPU time per write in transactional buckets with more nodes or shards
    Shards(shards::Shards),
    /// Measure local quorums in three distant zones: latency, concurrent writes, and recovery from a partition
    Regions(regions::Regions),
    /// Measure the traffic and time of an anti-entropy session, and the Merkle tree's cost per write
    Exchange(exchange::Exchange),
    /// Measure the start time of kv-server redis, and its memory and CPU time while idle
    Start(start::Start),
    /// Measure the latency and memory of kv-server redis during BGSAVE
    Save(save::Save),
    /// Measure partition placement for a large cluster, without starting one
    Plan(plan::Plan),
    /// Run one server process of the network-only baseline
    #[command(hide = true)]
    FloorNode(floor::node::FloorNode),
}

#[derive(Debug, thiserror::Error)]
enum BenchError {
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
    #[error("{0}")]
    Cluster(String),
    /// The reason for leaving another system out of a comparison.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Client(#[from] kv_client::ClientError),
    #[error(transparent)]
    InProcessCluster(#[from] Box<kv_testing::ClusterError>),
}

impl BenchError {
    /// For `map_err`: adds the failed action to an I/O error.
    fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> BenchError {
        move |source| BenchError::Io { what: what.into(), source }
    }
}

fn require(holds: bool, problem: impl FnOnce() -> String) -> Result<(), BenchError> {
    if holds { Ok(()) } else { Err(BenchError::Cluster(problem())) }
}

/// Single-threaded, because more threads would take CPU from the nodes under test.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    kv_termination::panics::install_hook();
    // In-process nodes are stopped while their peers still call them, which openraft logs as errors.
    env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("error,openraft=off")).init();
    let benchmark: LocalBoxFuture<_> = match Arguments::parse().command {
        Command::Floor(floor) => Box::pin(floor.execute()),
        Command::Run(run) => Box::pin(run.execute()),
        Command::Cluster(cluster) => Box::pin(cluster.execute()),
        Command::Join(join) => Box::pin(join.execute()),
        Command::Overload(overload) => Box::pin(overload.execute()),
        Command::Protocols(protocols) => Box::pin(protocols.execute()),
        Command::Collections(collections) => Box::pin(collections.execute()),
        Command::Unauthenticated(flood) => Box::pin(flood.execute()),
        Command::Instructions(instructions) => Box::pin(instructions.execute()),
        Command::Single(single) => Box::pin(single.execute()),
        Command::Peers(peers) => Box::pin(peers.execute()),
        Command::Cost(cost) => Box::pin(cost.execute()),
        Command::Latency(latency) => Box::pin(latency.execute()),
        Command::Size(size) => Box::pin(size.execute()),
        Command::Backup(backup) => Box::pin(backup.execute()),
        Command::Nodes(scale) => Box::pin(scale.execute()),
        Command::Shards(shards) => Box::pin(shards.execute()),
        Command::Regions(regions) => Box::pin(regions.execute()),
        Command::Exchange(exchange) => Box::pin(exchange.execute()),
        Command::Start(start) => Box::pin(async { start.execute() }),
        Command::Save(save) => Box::pin(save.execute()),
        Command::Plan(plan) => Box::pin(async { plan.execute() }),
        Command::FloorNode(node) => Box::pin(node.execute()),
    };
    match LocalSet::new().run_until(benchmark).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kv-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
