//! `kv-cli cluster grow`: turns one node and those that have joined it into a replicated cluster.

use std::num::NonZeroU8;
use std::time::Duration;

use clap::Args;
use kv_admin::members::cluster_report;
use kv_cli_runtime::{CliError, Exit};
use kv_client::Client;
use kv_core::id::NodeId;
use kv_core::ring::change::{Action, Standing};
use kv_wire::change::ChangeRequest;
use kv_wire::report::{ClusterReport, ServiceReport};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::commit::Commit;
use super::voters::Voters;
use super::watch::Watch;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;

const REPLICATION: NonZeroU8 = NonZeroU8::new(3).unwrap();
const NODES_MIN: usize = REPLICATION.get() as usize;
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const AFTER_HELP: &str = "\
Start the new nodes first, so that at least three are up. This command gives partitions to those that have none, \
raises the replication factor to 3, waits until the data is copied, and makes three nodes voters. Clients can go on \
meanwhile. If it is interrupted, run it again. With --json, each step prints its documents, and the last line has \
the result.

Examples:
  kv-cli --node-dir /var/lib/redis cluster grow";

/// Replicate the data to the nodes that have joined, in one step
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Grow {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Grow {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let report = wait_for_nodes(&changes.client).await?;
        let joining = live_nodes(&report, Standing::Guest);
        let plan = changes.plan().await?;
        let mut actions = Vec::from_iter(joining.into_iter().map(|node| Action::Join { node }));
        if changes.client.ring().ring.replication < REPLICATION.get() {
            actions.push(Action::Replication(REPLICATION));
        }
        let commits = plan.running.is_none() && !actions.is_empty();
        if commits {
            if let Some(other) = plan.actions.iter().find(|staged| !actions.contains(staged)) {
                return Err(CliError::Usage(format!(
                    "nothing was changed, because another change is staged: {other}. Commit it, or run `kv-cli{} \
                     cluster clear`",
                    changes.cluster
                )));
            }
            for action in actions {
                changes.stage(ChangeRequest::Stage(action)).await?;
            }
            let exit = Commit::checked(self.yes).run(connection.clone(), output).await?;
            if exit != Exit::Done {
                return Ok(exit);
            }
        }
        if commits || plan.running.is_some() {
            let exit = Watch {}.run(connection.clone(), output).await?;
            if exit != Exit::Done {
                return Ok(exit);
            }
        }
        let report = cluster_report(&changes.client, None).await?;
        let owners = live_nodes(&report, Standing::Owner);
        if matches!(&report.service, Some(ServiceReport::Nookeeper(service)) if service.voters.len() < NODES_MIN) {
            let nodes = owners.iter().take(NODES_MIN).map(|node| node.0).collect();
            Voters { nodes }.run(connection.clone(), output).await?;
        }
        let replication = connection.connect(None).await?.ring().ring.replication;
        if replication < REPLICATION.get() {
            return Err(CliError::Usage("another rebalance was running, and has ended; run this command again".into()));
        }
        match output.is_json() {
            true => output.json_line(&json!({ "nodes": owners, "replication": replication })),
            false => output.line(format_args!("{} nodes hold {replication} copies of the data", owners.len())),
        }
        Ok(Exit::Done)
    }
}

/// A node can accept clients before the others have seen it join.
async fn wait_for_nodes(client: &Client) -> Result<ClusterReport, CliError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let report = cluster_report(client, None).await?;
        let count = live_nodes(&report, Standing::Guest).len() + live_nodes(&report, Standing::Owner).len();
        if count >= NODES_MIN {
            return Ok(report);
        }
        if Instant::now() >= deadline {
            return Err(CliError::Usage(format!(
                "nothing was changed: {count} of the {NODES_MIN} nodes that this needs are up. Start the others with \
                 --kv-join, or with --join"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn live_nodes(report: &ClusterReport, standing: Standing) -> Vec<NodeId> {
    let members = report.members.iter().filter(|member| member.up && member.standing == standing);
    members.map(|member| member.node).collect()
}
