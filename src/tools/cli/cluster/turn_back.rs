//! `kv-cli cluster turn-back`: rolls back the running rebalance.

use clap::Args;
use kv_cli_runtime::{CliError, Exit, note};
use kv_core::ring::change::Direction;
use kv_wire::change::{ChangeAnswer, ChangeRequest};
use serde_json::json;

use crate::confirm;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;
use crate::rebalance::summary;

const AFTER_HELP: &str = "\
Returns every partition to its previous primaries, using the same procedure as a rebalance: no data is lost and \
requests are still served. Replicas that were already copied are deleted. The exit code is 1 if no rebalance is in \
progress.

Examples:
  kv-cli cluster turn-back
  kv-cli cluster turn-back --yes && kv-cli cluster watch";

/// Roll back the running rebalance
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct TurnBack {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl TurnBack {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let Some(change) = changes.progress().await?.filter(|change| change.ended_ms.is_none()) else {
            note("no rebalance is in progress");
            return Ok(Exit::NotFound);
        };
        if change.direction == Direction::TurningBack {
            note(format_args!("{}", summary::describe(&change)));
        } else {
            if !output.is_json() {
                output.line(format_args!("{}, {}", summary::describe(&change), summary::origin(&change)));
            }
            if !confirm::confirmed("Roll it back?", self.yes, output)? {
                note("nothing was rolled back");
                return Ok(Exit::Usage);
            }
        }
        let number = change.number;
        let ChangeAnswer::Change(Some(turned)) = changes.ask(ChangeRequest::TurnBack { number }).await? else {
            return Err(CliError::unexpected_response());
        };
        let has_ended = turned.number != number || turned.ended_ms.is_some();
        let line = format!("rolling back rebalance {number}; `kv-cli{} cluster watch` shows progress", changes.cluster);
        output.json_or_line(&json!({ "turned_back": number, "ended": has_ended }), line);
        Ok(Exit::Done)
    }
}
