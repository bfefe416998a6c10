//! `kv-cli read`: reads one key.

use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use kv_cli_runtime::{CliError, Exit, Name, note};
use kv_client::{QuorumSize, TypedRead as Found, TypedValue};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::json;
use crate::options::{KeyOptions, keyed, name};
use crate::output::Output;
use crate::quorum::QuorumRequest;

const AFTER_HELP: &str = "\
Prints the value and a newline. On a terminal, control characters and non-UTF-8 bytes are escaped. Siblings (values of \
concurrent writes) are printed one per line, newest first, with a note on how to resolve them. --json prints values, \
context, replicas (the nodes that responded) and time_ms; non-UTF-8 values become {\"hex\": \"...\"}. The exit code is \
1 if the key is not found.

A Redis hash, set, sorted set, list or stream is printed as JSON: {\"type\":\"list\",\"value\":[\"a\",\"b\"]}.

Examples:
  kv-cli read foo                   use the bucket's read quorum
  kv-cli read foo 2                 2 replicas must respond
  kv-cli read foo 2 '1|localhost:8000,2|localhost:8001'
  kv-cli read foo quorum --strict   count only primary replicas
  kv-cli read logo --raw > logo.png
  kv-cli read foo --json";

/// Read a value
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Read {
    /// Key
    #[arg(value_parser = name())]
    key: Name,
    /// Read quorum: replicas that must respond (a number, one, quorum or all)
    #[arg(id = "r_position", value_name = "R")]
    r_position: Option<QuorumSize>,
    /// Cluster nodes: 1|host:port,2|host:port
    #[arg(id = "servers_position", value_name = "SERVERS")]
    pub servers: Option<String>,
    /// Read quorum: replicas that must respond (a number, one, quorum or all)
    #[arg(long, value_name = "R", conflicts_with = "r_position")]
    r: Option<QuorumSize>,
    /// How many of the R replicas must be primaries
    #[arg(long, value_name = "PR")]
    pr: Option<QuorumSize>,
    /// Use only the first N primary replicas; at most the bucket's n
    #[arg(long, value_name = "N", conflicts_with = "locality")]
    n: Option<u8>,
    #[command(flatten)]
    keyed: KeyOptions,
    /// Print the raw bytes, without escaping or a trailing newline
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

#[derive(serde::Serialize)]
struct Report<'a> {
    context: serde_json::Value,
    replicas: serde_json::Value,
    time_ms: serde_json::Value,
    values: Vec<json::StoredValue<'a>>,
}

impl Read {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let start = Instant::now();
        let client = connection.connect(self.servers.as_deref()).await?;
        let r = self.r_position.or(self.r);
        let get = keyed!(client.get(&self.key), self.keyed, n = self.n, r = r, pr = self.pr);
        let request =
            QuorumRequest { key: &self.key, options: &self.keyed, n: self.n, replicas: r, primaries: self.pr };
        let cluster = connection.as_arguments(self.servers.as_deref());
        let found = get.typed().await.map_err(|error| request.advise(error, &client.ring(), &cluster))?;
        self.print(&found, start, output);
        if found.values.len() > 1 {
            self.suggest_resolution(&found, &cluster);
        }
        Ok(if found.values.is_empty() { Exit::NotFound } else { Exit::Done })
    }

    fn print(&self, found: &Found, start: Instant, output: &mut Output) {
        if output.is_json() {
            return output.json(&Report {
                context: json::context(found.context.as_ref()),
                replicas: json!(found.replicas),
                time_ms: json::time_ms(start),
                values: found.values.iter().map(json::StoredValue).collect(),
            });
        }
        let mut as_it_is = true;
        for (i, value) in found.values.iter().map(printed).enumerate() {
            if i > 0 {
                output.bytes(b"\n");
            }
            match self.raw {
                true => output.bytes(&value),
                false => as_it_is &= output.value(&value),
            }
        }
        if !as_it_is {
            note("note: unprintable bytes are escaped; use --raw for the exact bytes");
        }
        match found.values.is_empty() {
            true => note("not found"),
            false if self.raw => {}
            false => output.bytes(b"\n"),
        }
    }

    fn suggest_resolution(&self, found: &Found, cluster: &str) {
        note(format_args!(
            "note: {} siblings from concurrent writes. To replace them with one value:",
            found.values.len()
        ));
        let context = found.context.as_ref().map(|context| format!(" --context {context}")).unwrap_or_default();
        let key = self.key.argument();
        let bucket = self.keyed.as_arguments();
        note(format_args!("  kv-cli write {key} VALUE{bucket}{context}{cluster}"));
    }
}

fn printed(value: &TypedValue) -> Bytes {
    match value {
        TypedValue::String(value) => value.bytes.clone(),
        collection => serde_json::to_vec(&json::StoredValue(collection)).expect("JSON serializes into memory").into(),
    }
}
