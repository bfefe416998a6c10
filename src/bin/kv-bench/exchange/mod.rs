//! `kv-bench exchange`: the cost of anti-entropy between two replicas.
//!
//! Two in-process nodes replicate all partitions, with automatic anti-entropy and hints disabled. For each measurement,
//! one node is stopped while some keys are written. After it restarts, the other compares all partitions with it.
//!
//! The benchmark also compares the cost of a Merkle tree update with the total CPU time of a put.

mod tree;

use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use kv_client::{Client, ClientError, Put};
use kv_config::SyncPolicy;
use kv_core::id::NodeId;
use kv_testing::{Cluster, ClusterError};
use kv_wire::report::{Inspect, Inspection, RepairReport};

use crate::BenchError;

const BATCH_KEYS: u32 = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REPAIRING_NODE: NodeId = NodeId(1);
const STALE_NODE: NodeId = NodeId(2);

#[derive(Args)]
pub struct Exchange {
    /// Number of keys on both replicas
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Numbers of differing keys, one measurement for each
    #[arg(long, value_delimiter = ',', default_value = "0,1,100,10000")]
    different: Vec<u32>,
    /// Value size in bytes
    #[arg(long, default_value_t = 100)]
    value_bytes: u32,
}

struct Compared {
    different: u32,
    run: RepairReport,
    /// Hashes, versions and objects transferred.
    bytes: u64,
    took: Duration,
}

impl Exchange {
    pub async fn execute(self) -> Result<(), BenchError> {
        let builder = Cluster::builder().nodes(2).sync(SyncPolicy::Never).configure(|config| {
            let repair = &mut config.node.anti_entropy;
            (repair.enabled, repair.bytes_per_s_max, repair.keys_per_s_max) = (false, 1 << 40, 1 << 40);
        });
        let mut cluster = builder.start().await.map_err(cluster_error)?;
        let client = cluster.client().await.map_err(cluster_error)?;
        self.write(&client, 0..self.keys, 2, "loading").await?;
        // The Merkle trees are not built yet, so this excludes their cost.
        let cpu = self.put_cpu(&client).await?;
        compare(&client).await?;

        println!(
            "{:>10} {:>10} {:>10} {:>14} {:>14} {:>10}",
            "DIFFERENT", "PAIRS", "MOVED", "BYTES", "BYTES/PAIR", "TIME"
        );
        for different in &self.different {
            let Compared { different, run, bytes, took } = self.diverge(&mut cluster, &client, *different).await?;
            let (moved, each) = (run.received + run.sent, bytes / run.pairs.max(1));
            println!("{different:>10} {:>10} {moved:>10} {bytes:>14} {each:>14} {:>10.1?}", run.pairs, took);
        }
        let tree_update = tree::update_time(self.value_bytes as usize);
        let share = 100.0 * 2.0 * tree_update.as_secs_f64() / cpu.as_secs_f64();
        println!(
            "\nCPU time per put: {cpu:.1?} on both nodes together; Merkle tree update: {tree_update:.2?} on each ({share:.1} %)"
        );
        Ok(())
    }

    /// Writes keys while one node is stopped, then measures the repair.
    async fn diverge(&self, cluster: &mut Cluster, client: &Client, different: u32) -> Result<Compared, BenchError> {
        cluster.stop(STALE_NODE).await.map_err(cluster_error)?;
        let stride = self.keys / different.max(1);
        self.write(client, (0..different.min(self.keys)).map(|i| i * stride), 1, "diverging").await?;
        cluster.restart(STALE_NODE).await.map_err(cluster_error)?;
        let before = counter(client, "exchange_bytes").await?;
        let began = Instant::now();
        let run = compare(client).await?;
        let (took, bytes) = (began.elapsed(), counter(client, "exchange_bytes").await? - before);
        if run.sent != u64::from(different.min(self.keys)) {
            return Err(BenchError::Cluster(format!("expected the repair to send {different} keys: {run:?}")));
        }
        Ok(Compared { different, run, bytes, took })
    }

    async fn write(
        &self,
        client: &Client,
        keys: impl ExactSizeIterator<Item = u32>,
        w: u32,
        what: &'static str,
    ) -> Result<(), BenchError> {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {human_pos}/{human_len} keys, {eta} left");
        let progress = ProgressBar::new(keys.len() as u64).with_style(style.expect("a constant template is valid"));
        let (value, keys) = (vec![b'v'; self.value_bytes as usize], keys.collect::<Vec<u32>>());
        progress.set_message(what);
        for some in keys.chunks(BATCH_KEYS as usize) {
            let puts = some.iter().map(|key| Put::new(format!("key{key:08}"), value.clone()).w(w as u8).sloppy(false));
            for written in client.multi_put(puts).await {
                written.map_err(context("write a key"))?;
            }
            progress.inc(some.len() as u64);
        }
        progress.finish_and_clear();
        Ok(())
    }

    /// CPU time of both nodes per put.
    async fn put_cpu(&self, client: &Client) -> Result<Duration, BenchError> {
        let puts = self.keys.min(100_000);
        let before = tree::nodes_cpu();
        self.write(client, 0..puts, 2, "putting").await?;
        Ok(tree::nodes_cpu().saturating_sub(before) / puts)
    }
}

/// Runs a full repair and waits for it to finish.
async fn compare(client: &Client) -> Result<RepairReport, BenchError> {
    let mut before = None;
    loop {
        let Inspection::AntiEntropy(report) = inspect(client, Inspect::AntiEntropy).await? else {
            return Err(unexpected_report());
        };
        // The restarted node may not be reachable yet.
        let number = report.run.as_ref().map_or(0, |run| run.number);
        match (before, report.run) {
            (None, _) => {
                before = Some(number);
                inspect(client, Inspect::Repair { bucket: None, all: true }).await?;
            }
            (Some(before), Some(run)) if run.number > before && run.is_over => return Ok(run),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn inspect(client: &Client, what: Inspect) -> Result<Inspection, BenchError> {
    client.inspect(REPAIRING_NODE, what).await.map_err(context("query the repairing node"))
}

async fn counter(client: &Client, name: &str) -> Result<u64, BenchError> {
    let Inspection::Stats(stats) = inspect(client, Inspect::Stats).await? else { return Err(unexpected_report()) };
    stats
        .counters
        .into_iter()
        .find(|(counter, _)| counter == name)
        .map(|(_, value)| value)
        .ok_or_else(unexpected_report)
}

fn cluster_error(error: ClusterError) -> BenchError {
    BenchError::Cluster(error.to_string())
}

fn context(what: &'static str) -> impl FnOnce(ClientError) -> BenchError {
    move |error| BenchError::Cluster(format!("{what}: {error}"))
}

fn unexpected_report() -> BenchError {
    BenchError::Cluster("unexpected report from the node".into())
}
