//! `kv-cli coord set` and `kv-cli coord delete`.

use clap::Args;
use kv_cli_runtime::{CliError, Exit};
use kv_wire::tree::{TreeAnswer, TreeRequest};
use serde_json::json;

use super::data;
use super::znode::{guard, print_written};
use crate::connection::ConnectOptions;
use crate::output::Output;

const SET_HELP: &str = "\
With --version, the write succeeds only if the znode still has the version that `get --stat` showed. Otherwise the \
error gives the current version and the exit code is 2.

Examples:
  kv-cli coord set /config 'a = 1'
  kv-cli coord set /config 'a = 2' --version 7
  kv-cli coord set /logo - < logo.png     read the data from standard input";

/// Replace a znode's data
#[derive(Args, Debug)]
#[command(after_help = SET_HELP)]
pub struct Set {
    /// Path of an existing znode
    path: String,
    /// New data, or - to read standard input
    #[arg(allow_hyphen_values = true)]
    data: String,
    /// Write only if the znode has this version
    #[arg(short = 'v', long = "version", value_name = "N")]
    expected: Option<u64>,
    /// Allow changes under /kv, which holds the cluster's own metadata
    #[arg(long)]
    force: bool,
}

impl Set {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        guard(&self.path, self.force)?;
        let data = data::from_argument(&self.data)?.into();
        let client = connection.connect(None).await?;
        let set = TreeRequest::Set { path: self.path, data, expected: self.expected };
        print_written(client.tree(set).await?, "set", output)?;
        Ok(Exit::Done)
    }
}

const DELETE_HELP: &str = "\
A znode with children cannot be deleted. The exit code is 1 if the znode does not exist.

Examples:
  kv-cli coord delete /config
  kv-cli coord delete /config --version 7     only if it is still at version 7";

/// Delete a znode
#[derive(Args, Debug)]
#[command(after_help = DELETE_HELP)]
pub struct Delete {
    /// Znode path
    path: String,
    /// Delete only if the znode has this version
    #[arg(short = 'v', long = "version", value_name = "N")]
    expected: Option<u64>,
    /// Allow changes under /kv, which holds the cluster's own metadata
    #[arg(long)]
    force: bool,
}

impl Delete {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        guard(&self.path, self.force)?;
        let client = connection.connect(None).await?;
        let delete = TreeRequest::Delete { path: self.path.clone(), expected: self.expected };
        let TreeAnswer::Deleted = client.tree(delete).await? else { return Err(CliError::unexpected_response()) };
        let document = json!({ "path": self.path, "deleted": true });
        output.json_or_line(&document, format_args!("deleted {}", self.path));
        Ok(Exit::Done)
    }
}
