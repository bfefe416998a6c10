//! `kv-cli cluster turn-back`: rolls back the running rebalance.

use clap::Args;
use kv_cli_runtime::{CliError, Exit, note};
use kv_core::ring::change::Direction;
use kv_wire::change::{ChangeAnswer, ChangeReport, ChangeRequest};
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
        let turned = match changes.ask(ChangeRequest::TurnBack { number }).await? {
            ChangeAnswer::Change(Some(turned)) => turned,
            _ => return Err(CliError::unexpected_response()),
        };
        print(number, &turned, &changes.cluster, output);
        Ok(Exit::Done)
    }
}

fn print(number: u64, turned: &ChangeReport, cluster: &str, output: &mut Output) {
    if output.is_json() {
        output.json(&json!({ "turned_back": number, "ended": turned.number != number || turned.ended_ms.is_some() }));
    } else {
        output.line(format_args!("rolling back rebalance {number}; `kv-cli{cluster} cluster watch` shows progress"));
    }
}
