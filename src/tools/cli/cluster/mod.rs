//! `kv-cli cluster`: cluster health and membership changes.
//!
//! `join`, `leave`, `remove`, `replace`, `set` and `replication` stage actions in the coordination service. `plan`
//! previews them, `commit` starts the rebalance, `watch` follows it and `turn-back` rolls it back. Any node can serve
//! these commands.

mod auto_remove;
mod commit;
mod cordon;
mod forget;
mod grow;
mod names;
mod plan;
mod rate;
mod stage;
mod status;
mod stores;
mod turn_back;
mod voters;
mod waits;
mod watch;

use clap::Subcommand;
use kv_cli_runtime::{CliError, Exit};
use kv_core::id::NodeId;
use kv_core::ring::change::Action;

use crate::connection::ConnectOptions;
use crate::output::Output;

#[derive(Subcommand, Debug)]
pub enum Cluster {
    Status(status::Status),
    Grow(grow::Grow),
    Join(stage::Join),
    Leave(stage::Leave),
    Remove(stage::Remove),
    Replace(stage::Replace),
    Set(stage::Set),
    Replication(stage::Replication),
    Plan(plan::Plan),
    Commit(commit::Commit),
    Clear(stage::Clear),
    Watch(watch::Watch),
    Rate(rate::Rate),
    Cordon(cordon::Cordon),
    Uncordon(cordon::Uncordon),
    TurnBack(turn_back::TurnBack),
    AutoRemove(auto_remove::AutoRemove),
    Forget(forget::Forget),
    Voters(voters::Voters),
}

impl Cluster {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let actions = match self {
            Cluster::Join(join) => join.nodes.into_iter().map(|node| Action::Join { node: NodeId(node) }).collect(),
            Cluster::Leave(stage::Leave { node }) => vec![Action::Leave { node: NodeId(node) }],
            Cluster::Remove(stage::Remove { node }) => vec![Action::Remove { node: NodeId(node) }],
            Cluster::Replace(stage::Replace { node, by }) => {
                vec![Action::Replace { node: NodeId(node), by: NodeId(by) }]
            }
            Cluster::Set(stage::Set { node, weight, zone }) => vec![Action::Set { node: NodeId(node), weight, zone }],
            Cluster::Replication(stage::Replication { factor }) => vec![Action::Replication(factor)],
            Cluster::Grow(grow) => return grow.run(connection, output).await,
            Cluster::Voters(voters) => return voters.run(connection, output).await,
            Cluster::Status(status) => return status.run(connection, output).await,
            Cluster::Plan(plan) => return plan.run(connection, output).await,
            Cluster::Commit(commit) => return commit.run(connection, output).await,
            Cluster::Clear(clear) => return clear.run(connection, output).await,
            Cluster::Watch(watch) => return watch.run(connection, output).await,
            Cluster::Rate(rate) => return rate.run(connection, output).await,
            Cluster::Cordon(cordon) => return cordon.run(connection, output).await,
            Cluster::Uncordon(uncordon) => return uncordon.run(connection, output).await,
            Cluster::TurnBack(turn_back) => return turn_back.run(connection, output).await,
            Cluster::AutoRemove(auto_remove) => return auto_remove.run(connection, output).await,
            Cluster::Forget(forget) => return forget.run(connection, output).await,
        };
        stage::stage(connection, actions, output).await
    }
}
