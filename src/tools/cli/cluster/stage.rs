//! The `kv-cli cluster` commands that edit the staged changes.

use std::num::NonZeroU8;

use clap::Args;
use clap::builder::TypedValueParser;
use kv_cli_runtime::{CliError, Exit};
use kv_core::ring::change::Action;
use kv_wire::change::{ChangeRequest, StagedReport};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;

const JOIN_HELP: &str = "\
A node started with `kv-server --join` has no partitions and is used only as a fallback. This command stages giving it \
a share of the partitions. No data moves until `kv-cli cluster commit`.

Examples:
  kv-cli cluster join 4
  kv-cli cluster join 4 5          one rebalance for both, so that no data moves twice";

/// Stage assigning partitions to new nodes
#[derive(Args, Debug)]
#[command(after_help = JOIN_HELP)]
pub struct Join {
    /// Node IDs
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<u32>,
}

const LEAVE_HELP: &str = "\
The node must be up. It hands off and deletes its data, then leaves the cluster and can be stopped. No data moves \
until `kv-cli cluster commit`. For a node that is lost, use `kv-cli cluster remove`.

Examples:
  kv-cli cluster leave 3";

/// Stage decommissioning a running node
#[derive(Args, Debug)]
#[command(after_help = LEAVE_HELP)]
pub struct Leave {
    /// Node ID
    pub node: u32,
}

const REMOVE_HELP: &str = "\
Use this for a node that is down and will not return soon. The other nodes copy its partitions from the remaining \
replicas. If it returns, it hands off any data that only it has, deletes the rest and stays without partitions. No \
data moves until `kv-cli cluster commit`. For a running node, use `kv-cli cluster leave`.

Examples:
  kv-cli cluster remove 3";

/// Stage removing a node that is down
#[derive(Args, Debug)]
#[command(after_help = REMOVE_HELP)]
pub struct Remove {
    /// Node ID
    pub node: u32,
}

const REPLACE_HELP: &str = "\
The new node, which must have no partitions yet, takes over exactly the old node's partitions. It also takes over the \
old node's zone and weight, unless its configuration or `kv-cli cluster set` gives it others. The old node can be up \
or down, and leaves the cluster. No data moves until `kv-cli cluster commit`.

Examples:
  kv-cli cluster replace 3 --by 4";

/// Stage replacing a node with a new one
#[derive(Args, Debug)]
#[command(after_help = REPLACE_HELP)]
pub struct Replace {
    /// ID of the node to replace
    pub node: u32,
    /// ID of the new node
    #[arg(long, value_name = "NODE")]
    pub by: u32,
}

const SET_HELP: &str = "\
Partitions are assigned in proportion to weight, and each partition's primaries are spread over as many zones as \
possible. Settings that are not given keep their values. No data moves until `kv-cli cluster commit`.

Examples:
  kv-cli cluster set 3 --weight 200         twice the share of a node of weight 100
  kv-cli cluster set 3 --zone rack-b";

/// Stage changing a node's weight or zone
#[derive(Args, Debug)]
#[command(after_help = SET_HELP)]
#[group(id = "what", required = true, multiple = true, args = ["weight", "zone"])]
pub struct Set {
    /// Node ID
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub node: u32,
    /// Share of the partitions, relative to other nodes' weights
    #[arg(long, value_name = "W", value_parser = clap::value_parser!(u32).range(1..))]
    pub weight: Option<u32>,
    /// Failure domain, such as a rack or availability zone
    #[arg(long, value_name = "Z")]
    pub zone: Option<String>,
}

const REPLICATION_HELP: &str = "\
The cluster needs at least this many nodes with partitions, so stage joins or leaves in the same plan. Buckets with \
their own n keep it. The quorums `quorum` and `all` follow the new factor, but numbers do not. No data moves until \
`kv-cli cluster commit`.

Examples:
  kv-cli cluster replication 5
  kv-cli cluster join 4 5 6 && kv-cli cluster replication 6";

/// Stage changing the replication factor
#[derive(Args, Debug)]
#[command(after_help = REPLICATION_HELP)]
pub struct Replication {
    /// Replicas of each partition, from 1 to 255
    #[arg(value_parser = clap::value_parser!(u8).range(1..).try_map(NonZeroU8::try_from))]
    pub factor: NonZeroU8,
}

const CLEAR_HELP: &str = "\
A committed rebalance is not affected; use `kv-cli cluster turn-back` to roll it back.

Examples:
  kv-cli cluster clear";

/// Discard the staged changes
#[derive(Args, Debug)]
#[command(after_help = CLEAR_HELP)]
pub struct Clear {}

impl Clear {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let cleared = changes.stage(ChangeRequest::Clear).await?;
        if output.is_json() {
            output.json(&json!(cleared));
        } else if cleared.superseded.is_empty() {
            output.line("nothing was staged");
        } else {
            output.line("discarded:");
            cleared.superseded.iter().for_each(|action| output.line(format_args!("  {action}")));
        }
        Ok(Exit::Done)
    }
}

pub async fn stage(connection: ConnectOptions, actions: Vec<Action>, output: &mut Output) -> Result<Exit, CliError> {
    let changes = RebalanceClient::connect(&connection).await?;
    let mut staged = StagedReport::default();
    for action in actions {
        let superseded = std::mem::take(&mut staged.superseded);
        staged = changes.stage(ChangeRequest::Stage(action)).await?;
        staged.superseded.splice(0..0, superseded);
    }
    if output.is_json() {
        output.json(&json!(staged));
    } else {
        print(&staged, &changes.cluster, output);
    }
    Ok(Exit::Done)
}

fn print(staged: &StagedReport, cluster: &str, output: &mut Output) {
    output.line("staged:");
    staged.actions.iter().for_each(|action| output.line(format_args!("  {action}")));
    // Staging the same action again does not count as replacing it.
    let replaced: Vec<_> = staged.superseded.iter().filter(|action| !staged.actions.contains(action)).collect();
    if !replaced.is_empty() {
        output.line("instead of:");
        replaced.iter().for_each(|action| output.line(format_args!("  {action}")));
    }
    output.line(format_args!(
        "Nothing moves yet: preview with `kv-cli{cluster} cluster plan`, start with `kv-cli{cluster} cluster commit`."
    ));
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;

    use super::*;

    #[test]
    fn superseded_actions_are_listed() {
        let join = Action::Join { node: NodeId(4) };
        let leave = Action::Leave { node: NodeId(4) };
        let mut output = Output::new(false);
        print(&StagedReport { version: 2, actions: vec![leave], superseded: vec![join.clone()] }, " -x", &mut output);
        let expected = "staged:\n  node 4 leaves\ninstead of:\n  node 4 joins\nNothing moves yet: preview with `kv-cli \
            -x cluster plan`, start with `kv-cli -x cluster commit`.\n";
        assert_eq!(output.text(), expected);
        let mut output = Output::new(false);
        print(&StagedReport { version: 3, actions: vec![join.clone()], superseded: vec![join] }, "", &mut output);
        assert!(!output.text().contains("instead of"), "{}", output.text());
    }
}
