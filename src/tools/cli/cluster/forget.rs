//! `kv-cli cluster forget`: declares a data directory permanently lost.

use std::time::{Duration, Instant};

use clap::Args;
use kv_cli_runtime::{CliError, Exit, note};
use kv_client::ClientError;
use kv_coordination::registry::StoreState;
use kv_core::id::NodeId;
use kv_core::ring::change::{Action, Direction};
use kv_wire::change::{ChangeAnswer, ChangeRequest};
use kv_wire::tree::TreeFailure;
use serde_json::json;
use tokio::time::sleep;

use super::stores::{StoreInfo, StoreSelector, list_stores, pick};
use crate::confirm;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;

/// How long to wait for a committed removal to reach the ring.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const AFTER_HELP: &str = "\
A store is one data directory. A removed node's store is still expected to return and hand off any data that only it \
has, and some work, such as tombstone reaping, waits for that. Forgetting the store ends the wait: data that only it \
had is lost, and the store can never rejoin. A store that still has partitions must be removed first.

Examples:
  kv-cli cluster forget 3               the lost store of node 3
  kv-cli cluster forget 21de1251        by store ID or ID prefix";

/// Declare a data directory permanently lost
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Forget {
    /// ID of the node whose store is lost, or at least 8 hex digits of a store ID
    #[arg(value_name = "NODE|STORE")]
    selector: StoreSelector,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl Forget {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let known = list_stores(&changes.client).await?;
        let selected = pick(&known, &self.selector).map_err(CliError::Usage)?;
        if !output.is_json() {
            output.lines(consequences(selected));
        }
        if !confirm::confirmed("Declare its data permanently lost?", self.yes, output)? {
            note("nothing was forgotten");
            return Ok(Exit::Usage);
        }
        let ChangeAnswer::Forgotten { store, node } = forget(&changes, selected).await? else {
            return Err(CliError::unexpected_response());
        };
        let document = json!({ "forgotten": store.to_string(), "node": node });
        output.json_or_line(&document, format_args!("store {store} of node {node} is forgotten"));
        Ok(Exit::Done)
    }
}

/// A removal reaches the ring shortly after its commit. Until then the nodes refuse to forget the store.
async fn forget(changes: &RebalanceClient, selected: &StoreInfo) -> Result<ChangeAnswer, CliError> {
    let is_lost_member = selected.state == StoreState::Member && !selected.is_live;
    let began = Instant::now();
    let node = selected.node;
    loop {
        let may_wait = is_lost_member && is_being_removed(changes, node).await?;
        match changes.ask(ChangeRequest::Forget { store: selected.store }).await {
            Err(CliError::Client(ClientError::Tree(TreeFailure::Invalid { .. }))) if may_wait => {}
            answer => return answer,
        }
        if began.elapsed() > REMOVAL_WAIT_MAX {
            return Err(CliError::Usage(format!(
                "the removal of node {node} is committed but has not started, so nothing was forgotten; check \
                 `kv-cli{} cluster watch` and retry",
                changes.cluster
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn is_being_removed(changes: &RebalanceClient, lost: NodeId) -> Result<bool, CliError> {
    let removes =
        |action: &Action| matches!(action, Action::Remove { node } | Action::Replace { node, .. } if *node == lost);
    let running = changes.progress().await?.filter(|change| change.ended_ms.is_none());
    Ok(running.is_some_and(|change| change.direction == Direction::Forward && change.actions.iter().any(removes)))
}

fn consequences(selected: &StoreInfo) -> String {
    format!(
        "Store {} of node {} {}.\nOnce forgotten it can never rejoin. The cluster stops waiting for it, and data that \
         only it had is lost.",
        selected.store,
        selected.node,
        selected.describe()
    )
}
