//! `kv-cli coord watch`: prints changes to a znode or subtree.

use std::time::Duration;

use clap::Args;
use kv_cli_runtime::{CliError, Exit, Interrupt, note};
use kv_client::Client;
use kv_wire::tree::{Seen, TreeAnswer, TreeRequest, Watched};
use tokio::time::sleep;

use super::events::events;
use crate::connection::ConnectOptions;
use crate::output::Output;

/// The long-poll timeout, which bounds the time to detect an unresponsive node.
const WAIT_MS: u32 = 10_000;
/// Delay before retrying after an error.
const RETRY_DELAY: Duration = Duration::from_millis(500);

const AFTER_HELP: &str = "\
Prints the current state and then each change until Ctrl-C. The latest state is always reported, but intermediate \
values may be skipped. If the node being queried fails, the watch continues on another node. --json prints one \
document per line.

Examples:
  kv-cli coord watch /config            data changes, and added or removed children
  kv-cli coord watch /kv/live           nodes coming up and going down
  kv-cli coord watch /kv --subtree      all descendants";

/// Print changes to a znode as they happen
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Watch {
    /// Znode path; it does not have to exist yet
    path: String,
    /// Also watch all descendants
    #[arg(long)]
    subtree: bool,
}

impl Watch {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let mut interrupt = Interrupt::ctrl_c()?;
        let mut watcher = Watcher::new(self.path, self.subtree);
        let mut before = None;
        loop {
            let watched = tokio::select! {
                biased;
                _ = interrupt.recv() => return Ok(Exit::Done),
                watched = watcher.next(&client) => watched?,
            };
            for change in events(&watcher.path, before.as_ref(), &watched) {
                change.print(watched.seen.revision, output);
            }
            if !output.flush()? {
                return Ok(Exit::Done);
            }
            before = Some(watched);
        }
    }
}

/// A watch that fails over between nodes.
pub struct Watcher {
    path: String,
    subtree: bool,
    seen: Option<Seen>,
    /// Whether the current outage has been reported.
    warned: bool,
}

impl Watcher {
    pub fn new(path: String, subtree: bool) -> Watcher {
        Watcher { path, subtree, seen: None, warned: false }
    }

    /// Starts at `revision`: no node will report an older state.
    pub fn since(path: String, revision: u64) -> Watcher {
        // This digest matches no state, so the first poll returns immediately.
        let seen = Seen { revision, digest: 0 };
        Watcher { seen: Some(seen), ..Watcher::new(path, false) }
    }

    /// Waits until the state differs from the last one returned. After the first response, retryable errors are retried
    /// indefinitely. Cancel-safe.
    pub async fn next(&mut self, client: &Client) -> Result<Watched, CliError> {
        loop {
            let path = self.path.clone();
            let Watcher { subtree, seen, .. } = *self;
            match client.tree(TreeRequest::Watch { path, subtree, seen, wait_ms: WAIT_MS }).await {
                Ok(TreeAnswer::Watched(watched)) => {
                    self.seen = Some(watched.seen);
                    self.warned = false;
                    return Ok(watched);
                }
                Ok(TreeAnswer::Unchanged) => self.warned = false,
                Ok(_) => return Err(CliError::unexpected_response()),
                Err(error) if self.seen.is_some() && error.retryable() => {
                    if !std::mem::replace(&mut self.warned, true) {
                        note(format_args!("note: {error}; retrying"));
                    }
                    sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}
