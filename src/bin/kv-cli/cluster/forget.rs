//! `kv-cli cluster forget`: declares a data directory permanently lost.

use clap::Args;
use kv::wire::change::{ChangeAnswer, ChangeRequest};
use serde_json::json;

use super::stores::{StoreInfo, StoreSelector, list_stores, pick};
use crate::confirm;
use crate::connection::ConnectOptions;
use crate::exit::{CliError, Exit};
use crate::output::{Output, note};
use crate::rebalance::client::RebalanceClient;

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
        let ChangeAnswer::Forgotten { store, node } =
            changes.ask(ChangeRequest::Forget { store: selected.store }).await?
        else {
            return Err(CliError::unexpected_response());
        };
        if output.is_json() {
            output.json(&json!({ "forgotten": store.to_string(), "node": node }));
        } else {
            output.line(format_args!("store {store} of node {node} is forgotten"));
        }
        Ok(Exit::Done)
    }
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
