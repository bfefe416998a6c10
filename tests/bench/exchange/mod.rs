//! `kv-bench exchange`: the cost of anti-entropy between two replicas.
//!
//! Two in-process nodes replicate all partitions, with automatic anti-entropy and hints disabled. For each measurement,
//! one node is stopped while some keys are written. After it restarts, the other compares all partitions with it.
//!
//! The benchmark also compares the cost of a Merkle tree update with the total CPU time of a put.

mod tree;

use std::time::{Duration, Instant};

use clap::Args;
use kv_client::{Client, Put};
use kv_config::SyncPolicy;
use kv_core::id::NodeId;
use kv_testing::Cluster;
use kv_wire::report::{Inspect, Inspection, RepairReport};

use crate::load::library::put_all;
use crate::setup::{counter, unexpected_response};
use crate::{BenchError, machine, require};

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

impl Exchange {
    pub async fn execute(self) -> Result<(), BenchError> {
        let builder = Cluster::builder().nodes(2).sync(SyncPolicy::Never).configure(|config| {
            let repair = &mut config.node.anti_entropy;
            (repair.enabled, repair.bytes_per_s_max, repair.keys_per_s_max) = (false, 1 << 40, 1 << 40);
        });
        let mut cluster = builder.start().await.map_err(Box::new)?;
        let client = cluster.client().await.map_err(Box::new)?;
        self.write(&client, self.keys, 1, 2).await?;
        // The Merkle trees are not built yet, so this excludes their cost.
        let cpu = self.put_cpu(&client).await?;
        compare(&client).await?;

        println!(
            "{:>10} {:>10} {:>10} {:>14} {:>14} {:>10}",
            "DIFFERENT", "PAIRS", "MOVED", "BYTES", "BYTES/PAIR", "TIME"
        );
        for &different in &self.different {
            self.diverge(&mut cluster, &client, different).await?;
        }
        let tree_update = tree::update_time(self.value_bytes as usize);
        let share = 100.0 * 2.0 * tree_update.as_secs_f64() / cpu.as_secs_f64();
        println!(
            "\nCPU time per put: {cpu:.1?} on both nodes together; Merkle tree update: {tree_update:.2?} on each ({share:.1} %)"
        );
        Ok(())
    }

    /// Writes keys while one node is stopped, then measures the repair and prints its row.
    async fn diverge(&self, cluster: &mut Cluster, client: &Client, different: u32) -> Result<(), BenchError> {
        cluster.stop(STALE_NODE).await.map_err(Box::new)?;
        let written = different.min(self.keys);
        self.write(client, written, self.keys / written.max(1), 1).await?;
        cluster.restart(STALE_NODE).await.map_err(Box::new)?;
        let before = counter(client, REPAIRING_NODE, "exchange_bytes").await?;
        let began = Instant::now();
        let run = compare(client).await?;
        let took = began.elapsed();
        let bytes = counter(client, REPAIRING_NODE, "exchange_bytes").await? - before;
        require(run.sent == u64::from(written), || format!("expected the repair to send {written} keys: {run:?}"))?;
        let moved = run.received + run.sent;
        let per_pair = bytes / run.pairs.max(1);
        println!("{different:>10} {:>10} {moved:>10} {bytes:>14} {per_pair:>14} {took:>10.1?}", run.pairs);
        Ok(())
    }

    /// Writes `count` keys whose numbers are `stride` apart.
    async fn write(&self, client: &Client, count: u32, stride: u32, w: u8) -> Result<(), BenchError> {
        let value = vec![b'v'; self.value_bytes as usize];
        let put = |number: u32| Put::new(format!("key{:08}", number * stride), value.clone()).w(w).sloppy(false);
        put_all(client, count, &put).await
    }

    /// CPU time of both nodes per put. This thread runs only the client.
    async fn put_cpu(&self, client: &Client) -> Result<Duration, BenchError> {
        let puts = self.keys.min(100_000);
        let before = machine::processor_time_of_other_threads();
        self.write(client, puts, 1, 2).await?;
        Ok(machine::processor_time_of_other_threads().saturating_sub(before) / puts)
    }
}

/// Runs a full repair and waits for it to finish.
async fn compare(client: &Client) -> Result<RepairReport, BenchError> {
    let mut before = None;
    loop {
        let Inspection::AntiEntropy(report) = client.inspect(REPAIRING_NODE, Inspect::AntiEntropy).await? else {
            return Err(unexpected_response());
        };
        // The restarted node may not be reachable yet.
        let number = report.run.as_ref().map_or(0, |run| run.number);
        match (before, report.run) {
            (None, _) => {
                before = Some(number);
                client.inspect(REPAIRING_NODE, Inspect::Repair { bucket: None, all: true }).await?;
            }
            (Some(before), Some(run)) if run.number > before && run.is_over => return Ok(run),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
