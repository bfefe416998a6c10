//! `kv-bench join`: the effect of rebalancing on request latency.
//!
//! Three nodes serve a steady load while a fourth takes over a quarter of the replicas, in several weight increases.
//! Quiet periods alternate with the rebalances, so that background noise affects both. The ratio of their latencies is
//! the cost of the transfer.

mod outcome;
mod stretch;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use kv_client::{Client, ClientError};
use kv_core::id::NodeId;
use kv_core::ring::change::Action;
use kv_wire::change::{ChangeAnswer, ChangeReport, ChangeRequest};
use kv_wire::report::{Inspect, Inspection};
use outcome::{Copied, Outcome};
use stretch::Stretch;
use tokio::task::LocalSet;

use crate::BenchError;
use crate::load::{Load, Pace, Shape};
use crate::nodes::{Nodes, Sync};

/// Unmeasured pause in which the nodes finish background work from the initial load or the last rebalance.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// Weight of the existing nodes, and final weight of the new one.
const WEIGHT: u32 = 100;
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Long, because a progress report costs a node as much as a few hundred requests.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
pub struct Join {
    /// Requests per second, half of them reads; keep it well below the cluster's capacity
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Number of keys to load first
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 1_000)]
    value_bytes: u32,
    /// Override a `[transfer]` setting on all nodes, such as `busy_percent_max=25`; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = str::parse::<toml::Table>)]
    transfer: Vec<toml::Table>,
    /// Fsync policy of the nodes (`storage.sync`)
    #[arg(long, value_enum, default_value_t = Sync::Always)]
    sync: Sync,
    /// Data directory, on the disk to measure [default: the system's temporary directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Number of rebalances in which the node reaches its full weight
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    changes: u32,
    /// Seconds to measure the quiet cluster before each rebalance
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

impl Join {
    pub async fn execute(self) -> Result<(), BenchError> {
        LocalSet::new().run_until(self.run()).await
    }

    async fn run(self) -> Result<(), BenchError> {
        let transfer = self.transfer.into_iter().flatten().collect();
        let mut nodes = Nodes::start(self.sync, transfer, self.dir.as_deref())?;
        nodes.wait_until_ready().await?;
        let client = Client::connect(nodes.addresses().to_vec()).await.map_err(context("connect to the nodes"))?;
        let shape = Shape { keys: self.keys, value_bytes: self.value_bytes as usize };
        shape.fill(&client).await?;
        let node = NodeId(nodes.join()?);
        wait_until_member(&client, node).await?;

        let load = Load::start(std::slice::from_ref(&client), shape, Pace::Arrivals(self.rate));
        let (mut quiet, mut joining) = (Stretch::default(), Stretch::default());
        let (mut replicas, mut partitions, mut took) = (0, 0, Duration::ZERO);
        let progress = progress(self.changes);
        for change in 1..=self.changes {
            progress.set_message("quiet");
            tokio::time::sleep(SETTLE_TIME).await;
            quiet.observe(&load, tokio::time::sleep(Duration::from_secs(self.seconds.into()))).await;
            progress.set_message("rebalancing");
            let began = Instant::now();
            let moved = joining.observe(&load, async {
                if change == 1 {
                    stage(&client, Action::Join { node }).await?;
                }
                stage(&client, Action::Set { node, weight: Some(WEIGHT * change / self.changes), zone: None }).await?;
                let moved = commit(&client).await?;
                Ok::<_, BenchError>((moved, wait_until_rebalanced(&client).await?))
            });
            let (moved, report) = moved.await?;
            (replicas, partitions, took) = (replicas + moved, partitions + report.phases.done, took + began.elapsed());
            progress.inc(1);
        }
        progress.finish_and_clear();

        let counted = |name| counter(&client, node, name);
        let (keys, bytes) = (counted("transfer_keys").await?, counted("transfer_bytes").await?);
        let copied = Copied::new(partitions, replicas, keys, bytes, took);
        quiet.log("quiet");
        joining.log("joining");
        Outcome::new(quiet, joining, copied).print(self.json);
        Ok(())
    }
}

fn progress(changes: u32) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} rebalances, {elapsed}: {msg}");
    let progress = ProgressBar::new(changes.into()).with_style(style.expect("a constant template is valid"));
    progress.enable_steady_tick(Duration::from_secs(1));
    progress
}

fn context(what: &'static str) -> impl FnOnce(ClientError) -> BenchError {
    move |error| BenchError::Cluster(format!("{what}: {error}"))
}

async fn wait_until_member(client: &Client, node: NodeId) -> Result<(), BenchError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let shown = client.inspect(NodeId(1), Inspect::Cluster).await;
        match shown {
            Ok(Inspection::Cluster(report)) if report.members.iter().any(|m| m.node == node && m.up) => return Ok(()),
            _ if Instant::now() > deadline => {
                return Err(BenchError::Cluster(format!("node {node} did not become a member: {shown:?}")));
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn stage(client: &Client, action: Action) -> Result<(), BenchError> {
    change(client, ChangeRequest::Stage(action)).await.map(drop)
}

/// Commits the staged changes and returns the number of replicas to copy.
async fn commit(client: &Client) -> Result<u32, BenchError> {
    let ChangeAnswer::Plan(plan) = change(client, ChangeRequest::Plan).await? else { return Err(unexpected()) };
    let commit = ChangeRequest::Commit { version: plan.version, force: false };
    match change(client, commit).await? {
        ChangeAnswer::Committed { replicas, .. } => Ok(replicas),
        _ => Err(unexpected()),
    }
}

async fn wait_until_rebalanced(client: &Client) -> Result<ChangeReport, BenchError> {
    loop {
        match change(client, ChangeRequest::Progress).await? {
            ChangeAnswer::Change(Some(report)) if report.ended_ms.is_some() => return Ok(*report),
            ChangeAnswer::Change(Some(_)) => tokio::time::sleep(PROGRESS_INTERVAL).await,
            _ => return Err(unexpected()),
        }
    }
}

async fn change(client: &Client, request: ChangeRequest) -> Result<ChangeAnswer, BenchError> {
    client.change(request).await.map_err(context("rebalance"))
}

async fn counter(client: &Client, node: NodeId, name: &str) -> Result<u64, BenchError> {
    match client.inspect(node, Inspect::Stats).await.map_err(context("read the node's statistics"))? {
        Inspection::Stats(stats) => {
            let counted = stats.counters.iter().find(|(counter, _)| counter == name);
            counted.map(|(_, count)| *count).ok_or_else(unexpected)
        }
        _ => Err(unexpected()),
    }
}

fn unexpected() -> BenchError {
    BenchError::Cluster("unexpected response from a node".into())
}
