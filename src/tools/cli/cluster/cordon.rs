//! `kv-cli cluster cordon` and `uncordon`: treat a node as if it were slow.

use std::time::Duration;

use clap::Args;
use kv_admin::Tree;
use kv_admin::members::{cluster_report, from_leaders};
use kv_cli_runtime::{CliError, Exit, Name, text};
use kv_client::{Client, ClientError};
use kv_coordination::registry::Cordons;
use kv_core::id::NodeId;
use kv_wire::report::ServiceReport;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::connection::ConnectOptions;
use crate::impairments;
use crate::output::Output;

const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

const CORDON_HELP: &str = "\
The node hands over its leaderships, other primaries order its keys, clients avoid it, and /health/ready fails on it. \
It still stores and votes, and no data moves. The cordon lasts across restarts. The command waits up to 15 seconds \
for the handovers, and exits with 7 if one remains.

Examples:
  kv-cli cluster cordon 3";

const UNCORDON_HELP: &str = "\
Examples:
  kv-cli cluster uncordon 3";

/// Move leaders and clients away from a node before maintenance
#[derive(Args, Debug)]
#[command(after_help = CORDON_HELP)]
pub struct Cordon {
    /// Node ID
    node: u32,
}

/// Let a cordoned node take its share of the requests again
#[derive(Args, Debug)]
#[command(after_help = UNCORDON_HELP)]
pub struct Uncordon {
    /// Node ID
    node: u32,
}

impl Cordon {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let node = NodeId(self.node);
        let client = connection.connect(None).await?;
        let cordons = update(&client, node, true).await?;
        let deadline = Instant::now() + HANDOVER_TIMEOUT;
        while let Some(obstacle) = find_obstacle(&client, node).await? {
            if Instant::now() >= deadline {
                print(node, &cordons, output);
                let cluster = connection.as_arguments(None);
                text::note(format_args!("node {node} {obstacle}; see `kv-cli{cluster} status`, then retry"));
                return Ok(Exit::Unconfirmed);
            }
            sleep(POLL).await;
        }
        print(node, &cordons, output);
        Ok(Exit::Done)
    }
}

impl Uncordon {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let node = NodeId(self.node);
        let cordons = update(&connection.connect(None).await?, node, false).await?;
        print(node, &cordons, output);
        Ok(Exit::Done)
    }
}

async fn update(client: &Client, node: NodeId, is_cordoned: bool) -> Result<Cordons, CliError> {
    let ring = &client.ring().ring;
    let tree = Tree { client, sync: true };
    let mut record = tree.read::<Cordons>(Cordons::PATH).await?.unwrap_or_default();
    let nodes = &mut record.value.nodes;
    // A node may have left the ring while it was cordoned.
    if node == NodeId::NONE || ring.node(node).is_none() && (is_cordoned || !nodes.contains(&node)) {
        return Err(ClientError::UnknownNode(node).into());
    }
    let has_changed = if is_cordoned { nodes.insert(node) } else { nodes.remove(&node) };
    if is_cordoned && ring.members().iter().all(|member| member.node == NodeId::NONE || nodes.contains(&member.node)) {
        return Err(CliError::Usage(format!("not applied, because node {node} is the last one that is not cordoned")));
    }
    if has_changed && !tree.write(Cordons::PATH, &mut record).await? {
        return Err(CliError::Usage("not applied, because another client has just changed the cordons; retry".into()));
    }
    Ok(record.value)
}

/// What a cordoned node has yet to do.
async fn find_obstacle(client: &Client, node: NodeId) -> Result<Option<String>, CliError> {
    let cluster = cluster_report(client, None).await?;
    let is_up = cluster.members.iter().any(|member| member.node == node && member.up);
    if is_up && !impairments::ask(client, [cluster.asked]).await.get(&node).is_some_and(|known| known.cordoned) {
        return Ok(Some("has not applied the cordon".into()));
    }
    if let Some(ServiceReport::Nookeeper(service)) = &cluster.service
        && service.leader.is_none_or(|leader| leader == node)
    {
        return Ok(Some("has no successor as the leader of the coordination service".into()));
    }
    let led = from_leaders(client).await?.into_values().find(|group| group.leader == Some(node));
    Ok(led.map(|group| format!("has no successor as the leader of bucket {}", Name::new(group.bucket.as_str()))))
}

fn print(node: NodeId, cordons: &Cordons, output: &mut Output) {
    let state = if cordons.nodes.contains(&node) { "cordoned" } else { "not cordoned" };
    output.json_or_line(&json!({ "cordoned": cordons.nodes }), format_args!("node {node} is {state}"));
}
