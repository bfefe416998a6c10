//! `kv-cli cluster watch`: follows a rebalance until it ends.

mod bars;
mod eta;
mod leaving;
mod line;
mod outcome;
mod snapshot;
mod transfers;

use std::time::{Duration, Instant};

use clap::Args;
use kv_cli_runtime::{CliError, Exit, Interrupt, note};
use tokio::time::sleep;

use self::bars::Bars;
use self::eta::Eta;
use self::outcome::{Outcome, outcome};
use self::snapshot::Snapshot;
use super::voters::await_promotions;
use crate::connection::ConnectOptions;
use crate::output::Output;
use crate::rebalance::client::RebalanceClient;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to keep retrying after the last successful poll.
const RETRY_FOR: Duration = Duration::from_secs(30);

const AFTER_HELP: &str = "\
On a terminal, shows progress bars for the partitions that each node receives and drains, with its copy rate. \
Otherwise prints one line per second, or one JSON document per line with --json. Blocked partitions are listed with \
the reason. Ctrl-C stops watching; the rebalance continues.

Exit codes: 0 finished, 1 no rebalance was ever committed, 3 rolled back, 4 another rebalance started before the \
result was seen, 5 no node responds.

Examples:
  kv-cli cluster watch
  kv-cli cluster watch --json | jq .phases";

/// Follow the running rebalance until it ends
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Watch {}

impl Watch {
    /// Reports the most recent rebalance if none is running.
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let changes = RebalanceClient::connect(&connection).await?;
        let mut interrupt = Interrupt::ctrl_c()?;
        let mut bars = output.is_live().then(Bars::new);
        let mut poller = Poller { changes, eta: Eta::default(), number: None, answered: Instant::now(), warned: false };
        loop {
            let snapshot = tokio::select! {
                biased;
                exit = interrupt.recv() => return Ok(exit),
                snapshot = poller.next() => snapshot?,
            };
            let Some(snapshot) = snapshot else {
                note("no rebalance was ever committed");
                return Ok(Exit::NotFound);
            };
            let outcome = outcome(poller.number, &snapshot.change);
            poller.number = Some(snapshot.change.number);
            if let Some(Outcome { message, exit }) = outcome {
                drop(bars);
                await_promotions(&poller.changes.client).await;
                match output.is_json() {
                    true => output.json_line(&snapshot.as_json()),
                    false => output.line(message),
                }
                return Ok(exit);
            }
            match &mut bars {
                Some(bars) => bars.show(&snapshot),
                None if output.is_json() => output.json_line(&snapshot.as_json()),
                None => output.line(line::line(&snapshot)),
            }
            if !output.flush()? {
                return Ok(Exit::Interrupted);
            }
        }
    }
}

/// Polls through any node that responds.
struct Poller {
    changes: RebalanceClient,
    eta: Eta,
    /// The number of the rebalance being watched.
    number: Option<u64>,
    answered: Instant,
    /// Whether the current outage has been reported.
    warned: bool,
}

impl Poller {
    /// Returns `None` if no rebalance was ever committed. Cancel-safe.
    async fn next(&mut self) -> Result<Option<Snapshot>, CliError> {
        loop {
            if self.number.is_some() {
                sleep(POLL_INTERVAL).await;
            }
            match snapshot::poll(&self.changes, &mut self.eta).await {
                Ok(snapshot) => {
                    self.answered = Instant::now();
                    self.warned = false;
                    return Ok(snapshot);
                }
                Err(error) if self.number.is_some() && is_retryable(&error) && self.answered.elapsed() < RETRY_FOR => {
                    if !std::mem::replace(&mut self.warned, true) {
                        note(format_args!("note: {error}; retrying for {} s", RETRY_FOR.as_secs()));
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }
}

fn is_retryable(error: &CliError) -> bool {
    matches!(error, CliError::Client(error) if error.retryable())
}
