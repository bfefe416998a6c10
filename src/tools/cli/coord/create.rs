//! `kv-cli coord create`: creates a znode, and keeps an ephemeral one alive.

use clap::Args;
use kv_cli_runtime::{CliError, Exit, Interrupt, note};
use kv_client::Client;
use kv_wire::tree::TreeRequest;

use super::data;
use super::watch::Watcher;
use super::znode::{guard, print_written};
use crate::connection::ConnectOptions;
use crate::output::Output;

const AFTER_HELP: &str = "\
The parent must exist. An ephemeral znode requires --hold, which keeps this command running until Ctrl-C. The znode is \
deleted when the command exits for any reason. If the znode disappears first, the command exits with code 1.

Examples:
  kv-cli coord create /config 'a = 1'
  kv-cli coord create /queue/item- job --sequential     prints the assigned path
  kv-cli coord create /lock me --ephemeral --hold       until Ctrl-C
  kv-cli coord create /logo - < logo.png                read the data from standard input";

/// Create a znode
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Create {
    /// Znode path; with --sequential, the prefix for the sequence number
    path: String,
    /// Data, or - to read standard input
    #[arg(default_value = "", allow_hyphen_values = true)]
    data: String,
    /// Append the next sequence number to the path
    #[arg(short, long)]
    sequential: bool,
    /// Delete the znode when this command exits
    #[arg(short, long, requires = "hold")]
    ephemeral: bool,
    /// Keep running until Ctrl-C
    #[arg(long, requires = "ephemeral")]
    hold: bool,
    /// Allow changes under /kv, which holds the cluster's own metadata
    #[arg(long)]
    force: bool,
}

impl Create {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        guard(&self.path, self.force)?;
        let data = data::from_argument(&self.data)?.into();
        let client = connection.connect(None).await?;
        // Install the handler first: a script may send SIGINT as soon as it sees the znode.
        let interrupt = self.hold.then(Interrupt::ctrl_c).transpose()?;
        let create = TreeRequest::Create { path: self.path, data, sequential: self.sequential, held: self.ephemeral };
        let (path, stat) = print_written(client.tree(create).await?, "created", output)?;
        let Some(interrupt) = interrupt else { return Ok(Exit::Done) };
        output.flush()?;
        note(format_args!("holding {path} until Ctrl-C"));
        hold(&client, path, stat.created, interrupt).await
    }
}

/// Returns on Ctrl-C. Closing the connection then deletes the znode.
async fn hold(client: &Client, path: String, created: u64, mut interrupt: Interrupt) -> Result<Exit, CliError> {
    let mut watcher = Watcher::since(path.clone(), created);
    loop {
        let watched = tokio::select! {
            biased;
            _ = interrupt.recv() => return Ok(Exit::Done),
            watched = watcher.next(client) => watched?,
        };
        // A znode that was recreated at the same path is not ours.
        if watched.nodes.first().is_none_or(|node| node.stat.created != created) {
            return Err(CliError::NotHeld(path));
        }
    }
}
