//! `kv-cli cluster voters`: chooses the voters of the coordination service.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use kv_admin::members::cluster_report;
use kv_cli_runtime::{CliError, Exit, note};
use kv_client::Client;
use kv_coordination::registry::{CLUSTER, ClusterRecord, VOTERS_MIN};
use kv_core::id::NodeId;
use kv_core::ring::change::Standing;
use kv_diagnostics::redundancy::of_coordination;
use kv_wire::report::{ClusterReport, ServiceReport};
use kv_wire::tree::{TreeAnswer, TreeRequest};
use serde_json::json;
use tokio::time::sleep;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::table::list;

const PROMOTION_TIMEOUT: Duration = Duration::from_secs(5);
const PROMOTION_POLL: Duration = Duration::from_millis(100);

const AFTER_HELP: &str = "\
Membership changes and strict requests need a majority of the voters. To survive the loss of any zone, choose voters \
in at least three zones. The change needs no commit: the cluster replaces one voter at a time, and `kv-cli cluster \
status` shows the current ones.

Examples:
  kv-cli cluster voters 1 4 7";

/// Choose the nodes that vote in the coordination service
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Voters {
    /// IDs of 3 or 5 nodes that are up, or of one if fewer than three nodes have partitions
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<u32>,
}

impl Voters {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let voters = Vec::from_iter(BTreeSet::from_iter(self.nodes).into_iter().map(NodeId));
        let client = connection.connect(None).await?;
        let TreeAnswer::Node(stored) = client.tree(TreeRequest::Get { path: CLUSTER.into(), sync: true }).await? else {
            return Err(CliError::unexpected_response());
        };
        let report = cluster_report(&client, None).await?;
        check(&voters, &report).map_err(|reason| CliError::Usage(format!("the voters are unchanged: {reason}")))?;
        let record = serde_json::from_slice(&stored.data).map_err(|_| CliError::unexpected_response())?;
        let data = json!(ClusterRecord { voters: voters.clone(), ..record }).to_string().into();
        client.tree(TreeRequest::Set { path: CLUSTER.into(), data, expected: Some(stored.stat.version) }).await?;
        if output.is_json() {
            output.json(&json!({ "voters": voters }));
        } else if let [voter] = voters[..] {
            output.line(format_args!("node {voter} becomes the only voter"));
        } else {
            output.line(format_args!("the voters become nodes {}", list(&voters)));
        }
        Ok(Exit::Done)
    }
}

/// Waits for the change of voters after a rebalance, and warns if the coordination service still tolerates no failure.
pub async fn await_promotions(client: &Client) {
    let began = Instant::now();
    while let Ok(report) = cluster_report(client, None).await {
        let up = report.members.iter().filter(|member| member.up);
        let point = of_coordination(report.service.as_ref(), &up.clone().map(|member| member.node).collect());
        let is_changing = match &report.service {
            Some(ServiceReport::Nookeeper(service)) => service.changing || service.voters.len().is_multiple_of(2),
            _ => false,
        };
        let may_promote = up.filter(|member| member.standing == Standing::Owner).count() >= VOTERS_MIN;
        if !(is_changing || point.is_some() && may_promote) || began.elapsed() >= PROMOTION_TIMEOUT {
            return point.into_iter().for_each(|point| note(format_args!("warning: {}", point.advise("").summary)));
        }
        sleep(PROMOTION_POLL).await;
    }
}

fn check(voters: &[NodeId], report: &ClusterReport) -> Result<(), String> {
    if !matches!(report.service, Some(ServiceReport::Nookeeper(_))) {
        return Err("this cluster uses an external coordination service".into());
    }
    // A larger cluster would promote two more voters at once.
    let is_small = report.members.iter().filter(|member| member.standing == Standing::Owner).count() < VOTERS_MIN;
    match voters.len() {
        3 | 5 => {}
        1 if is_small => {}
        _ if is_small => return Err("name 1, 3 or 5 different nodes".into()),
        _ => return Err("name 3 or 5 different nodes".into()),
    }
    voters.iter().try_for_each(|node| match report.members.iter().find(|member| member.node == *node) {
        None => Err(format!("node {node} is not a cluster member")),
        Some(member) if !member.up => Err(format!("node {node} is down")),
        Some(member) if matches!(member.standing, Standing::Owner | Standing::Guest) => Ok(()),
        Some(_) => Err(format!("node {node} is leaving the cluster")),
    })
}
