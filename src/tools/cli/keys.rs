//! `kv-cli keys`: lists or counts the keys of a bucket.

use clap::Args;
use kv_admin::buckets::next_keys;
use kv_cli_runtime::{CliError, Exit, Name, count, note};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::name;
use crate::output::Output;

const AFTER_HELP: &str = "\
Prints each live key once, one per line, in partition order. Keys written or deleted during the listing may or may not \
appear. Each partition is read with the bucket's R. If too few primaries respond, the list is incomplete and the exit \
code is 3.

Text keys are printed unchanged, and keys with control characters as JSON strings: \"a\\nb\". Non-UTF-8 keys are \
written to a pipe as raw bytes and to a terminal as {\"base64\":\"//4=\"}. Any of these forms can be passed back to \
kv-cli as a key. With --json, each line is a JSON string or a base64 object.

Examples:
  kv-cli keys
  kv-cli keys --bucket carts --prefix 2024-
  kv-cli keys --count
  kv-cli keys --json | head";

/// List the keys of a bucket
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Keys {
    /// Bucket name
    #[arg(long, default_value = "default", value_parser = name())]
    bucket: Name,
    /// Include only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true, value_parser = name())]
    prefix: Name,
    /// Print only the number of keys
    #[arg(long)]
    count: bool,
}

impl Keys {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let mut listing = client.keys(&self.bucket).prefix(&self.prefix);
        let mut listed = 0;
        let note_incomplete =
            |listed| note(format_args!("note: the list is incomplete; it stopped after {}", count(listed, "key")));
        while let Some(keys) = next_keys(&mut listing).await.inspect_err(|_| note_incomplete(listed))? {
            listed += keys.len() as u64;
            if self.count {
                continue;
            }
            for key in keys {
                match output.is_json() {
                    true => output.json_line(&key.as_json()),
                    false => output.name(&key),
                }
            }
            if !output.flush()? {
                return Ok(Exit::Done);
            }
        }
        if self.count {
            output.json_or_line(&json!({ "bucket": self.bucket.as_json(), "keys": listed }), listed);
        }
        Ok(Exit::Done)
    }
}
