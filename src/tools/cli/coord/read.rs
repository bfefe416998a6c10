//! `kv-cli coord ls` and `kv-cli coord get`.

use clap::Args;
use kv_cli_runtime::{CliError, Exit, note, text};
use kv_wire::tree::{TreeAnswer, TreeNode, TreeRequest};
use serde_json::json;

use super::znode::print_stat;
use crate::connection::ConnectOptions;
use crate::json;
use crate::output::Output;

const LS_HELP: &str = "\
The exit code is 1 if the znode does not exist.

Examples:
  kv-cli coord ls                 list the root
  kv-cli coord ls -R /kv          list all cluster metadata
  kv-cli coord ls -s /kv/live     also show the znode's version and revisions";

/// List a znode's children
#[derive(Args, Debug)]
#[command(after_help = LS_HELP)]
pub struct Ls {
    /// Znode path
    #[arg(default_value = "/")]
    path: String,
    /// List all descendants
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Also show the znode's version, revisions and size
    #[arg(short, long)]
    stat: bool,
    /// Sync with the leader first, so that all earlier writes are visible
    #[arg(long)]
    sync: bool,
}

impl Ls {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let request = TreeRequest::List { path: self.path.clone(), recursive: self.recursive, sync: self.sync };
        let TreeAnswer::Listing { stat, names, left_off, revision } = client.tree(request).await? else {
            return Err(CliError::unexpected_response());
        };
        if output.is_json() {
            let path = &self.path;
            output.json(&json!({
                "path": path, "names": names, "left_off": left_off, "stat": stat, "revision": revision,
            }));
            return Ok(Exit::Done);
        }
        names.iter().for_each(|name| output.line(name));
        if left_off {
            note(format_args!("note: the list is truncated to the first {} entries", names.len()));
        }
        if self.stat {
            output.line("");
            print_stat(&stat, revision, output);
        }
        Ok(Exit::Done)
    }
}

const GET_HELP: &str = "\
A node answers from its local copy, which may be slightly stale unless --sync is given. Control characters and \
non-UTF-8 bytes are escaped unless --raw is given. The exit code is 1 if the znode does not exist.

Examples:
  kv-cli coord get /kv/ring
  kv-cli coord get -s /config       with its version, for set --version
  kv-cli coord get --raw /logo > logo.png";

/// Print a znode's data
#[derive(Args, Debug)]
#[command(after_help = GET_HELP)]
pub struct Get {
    /// Znode path
    path: String,
    /// Also show the znode's version, revisions and size
    #[arg(short, long)]
    stat: bool,
    /// Sync with the leader first, so that all earlier writes are visible
    #[arg(long)]
    sync: bool,
    /// Print the raw bytes, without escaping or a trailing newline
    #[arg(long, conflicts_with_all = ["json", "stat"])]
    raw: bool,
}

impl Get {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let answer = client.tree(TreeRequest::Get { path: self.path, sync: self.sync }).await?;
        let TreeAnswer::Node(TreeNode { path, data: held, stat, revision }) = answer else {
            return Err(CliError::unexpected_response());
        };
        if output.is_json() {
            output.json(&json!({ "path": path, "data": json::bytes(&held), "stat": stat, "revision": revision }));
            return Ok(Exit::Done);
        }
        if self.raw {
            output.bytes(&held);
            return Ok(Exit::Done);
        }
        let text = text::data(&held);
        if text.as_bytes() != held {
            note("note: unprintable bytes are escaped; use --raw for the exact bytes");
        }
        output.bytes(text.as_bytes());
        output.bytes(b"\n");
        if self.stat {
            output.line("");
            print_stat(&stat, revision, output);
        }
        Ok(Exit::Done)
    }
}
