//! `kv-bench join`: the effect of rebalancing on request latency.
//!
//! Three nodes serve a steady load while a fourth takes over a quarter of the replicas, in several weight increases.
//! Quiet periods alternate with the rebalances, so that background noise affects both. The ratio of their latencies is
//! the cost of the transfer.

mod outcome;
mod stretch;

use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use kv_client::Client;
use kv_core::id::NodeId;
use kv_core::ring::change::Action;
use kv_wire::change::{ChangeAnswer, ChangeReport, ChangeRequest};
use kv_wire::report::{Inspect, Inspection};
use outcome::{Copied, Outcome};
use stretch::Stretch;

use crate::load::library::Requests;
use crate::nodes::{Nodes, Sync};
use crate::setup::{CommonArgs, counter, unexpected_response};
use crate::{BenchError, report};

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
    /// Number of rebalances in which the node reaches its full weight
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    changes: u32,
    /// Seconds to measure the quiet cluster before each rebalance
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    #[command(flatten)]
    common: CommonArgs,
}

impl Join {
    pub async fn execute(self) -> Result<(), BenchError> {
        let transfer = self.transfer.into_iter().flatten().collect();
        let mut nodes = Nodes::start(self.sync, transfer, self.common.dir())?;
        nodes.wait_until_ready().await?;
        let client = nodes.client().connect().await?;
        let requests = Requests::prepare(vec![client.clone()], self.keys, self.value_bytes).await?;
        let node = NodeId(nodes.join()?);
        wait_until_member(&client, node).await?;

        let mut load = requests.at_rate(self.rate);
        let (mut quiet, mut joining) = (Stretch::default(), Stretch::default());
        let (mut replicas, mut partitions, mut took) = (0, 0, Duration::ZERO);
        let progress = progress(self.changes);
        for change in 1..=self.changes {
            progress.set_message("quiet");
            tokio::time::sleep(SETTLE_TIME).await;
            quiet.observe(&mut load, tokio::time::sleep(Duration::from_secs(self.seconds.into()))).await;
            progress.set_message("rebalancing");
            let began = Instant::now();
            let moved = joining.observe(&mut load, async {
                if change == 1 {
                    client.change(ChangeRequest::Stage(Action::Join { node })).await?;
                }
                let weight = Some(WEIGHT * change / self.changes);
                client.change(ChangeRequest::Stage(Action::Set { node, weight, zone: None })).await?;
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
        let outcome = Outcome::new(quiet, joining, copied);
        report::show(&outcome, self.common.json, Outcome::text);
        Ok(())
    }
}

fn progress(changes: u32) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} rebalances, {elapsed}: {msg}");
    let progress = ProgressBar::new(changes.into()).with_style(style.expect("a constant template is valid"));
    progress.enable_steady_tick(Duration::from_secs(1));
    progress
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

/// Commits the staged changes and returns the number of replicas to copy.
async fn commit(client: &Client) -> Result<u32, BenchError> {
    let ChangeAnswer::Plan(plan) = client.change(ChangeRequest::Plan).await? else { return Err(unexpected_response()) };
    let commit = ChangeRequest::Commit { version: plan.version, force: false };
    match client.change(commit).await? {
        ChangeAnswer::Committed { replicas, .. } => Ok(replicas),
        _ => Err(unexpected_response()),
    }
}

async fn wait_until_rebalanced(client: &Client) -> Result<ChangeReport, BenchError> {
    loop {
        match client.change(ChangeRequest::Progress).await? {
            ChangeAnswer::Change(Some(report)) if report.ended_ms.is_some() => return Ok(*report),
            ChangeAnswer::Change(Some(_)) => tokio::time::sleep(PROGRESS_INTERVAL).await,
            _ => return Err(unexpected_response()),
        }
    }
}
