//! `kv-cli cluster auto-remove`: sets the delay before a node that is down is removed automatically.

use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use kv_cli_runtime::duration::duration;
use kv_cli_runtime::{CliError, Exit};
use kv_wire::change::{ChangeAnswer, ChangeRequest};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;
use crate::table::uptime;

const AFTER_HELP: &str = "\
A node that is down for this long is removed, and other nodes copy its partitions. Only one node is removed at a time, \
and only while all other primaries of its partitions are up. `kv-cli cluster status` shows when a removal is due or \
why it is blocked. The initial value is auto_remove_after in the cluster configuration (default: 30m).

Examples:
  kv-cli cluster auto-remove 2h
  kv-cli cluster auto-remove never";

/// Set how long a node can be down before it is removed automatically
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct AutoRemove {
    /// A duration of at least 1s, such as 30m, or never
    after: RemovalDelay,
}

/// `None` means never.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct RemovalDelay(Option<Duration>);

impl FromStr for RemovalDelay {
    type Err = String;

    fn from_str(text: &str) -> Result<RemovalDelay, String> {
        match text.to_ascii_lowercase().as_str() {
            "never" => Ok(RemovalDelay(None)),
            text => match duration(text)? {
                short if short < Duration::from_secs(1) => Err("must be at least 1s".into()),
                after => Ok(RemovalDelay(Some(after))),
            },
        }
    }
}

impl AutoRemove {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let millis = |after: Duration| u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
        let after_ms = self.after.0.map(millis);
        let ChangeAnswer::AutoRemove { after_ms } = changes.ask(ChangeRequest::AutoRemove { after_ms }).await? else {
            return Err(CliError::unexpected_response());
        };
        match after_ms {
            _ if output.is_json() => output.json(&json!({ "auto_remove_after_ms": after_ms })),
            Some(ms) => {
                output.line(format_args!("nodes that are down for {} are removed automatically", uptime(ms / 1000)))
            }
            None => output.line("automatic removal is disabled"),
        }
        Ok(Exit::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_duration_or_never() {
        assert_eq!(["never", "Never"].map(str::parse), [Ok(RemovalDelay(None)), Ok(RemovalDelay(None))]);
        assert_eq!("30m".parse(), Ok(RemovalDelay(Some(Duration::from_secs(1_800)))));
        for wrong in ["", "500ms", "soon", "-1s"] {
            assert!(wrong.parse::<RemovalDelay>().is_err(), "{wrong}");
        }
    }
}
