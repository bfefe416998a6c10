//! `kv-cli write`: writes one key.

use std::ffi::OsString;
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use kv_admin::buckets::transactional;
use kv_cli_runtime::duration::duration;
use kv_cli_runtime::{CliError, Exit, Name};
use kv_client::{BlindWrite, Context, Written};
use kv_core::sort::ColdSort;
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::options::{WriteOptions, keyed, name, path};
use crate::output::Output;
use crate::quorum::QuorumRequest;
use crate::table::list;
use crate::{json, read_first};

const AFTER_HELP: &str = "\
Without --context or --sibling, the key is read first with the bucket's R, and the write replaces the values read. If \
that read fails, or the user may not read the key, the value is written without a causal context.

Examples:
  kv-cli write foo bar                      use the bucket's write quorum
  kv-cli write foo bar 3                    wait until 3 replicas have persisted it
  kv-cli write foo bar 3 '1|localhost:8000,2|localhost:8001'
  kv-cli write cart 'a b' --context 0a01    replace only the values that a read returned
  kv-cli write session x --ttl 10m          expire after 10 minutes
  kv-cli write logo --file - < logo.png     read the value from standard input
  kv-cli write foo baz --sibling            keep the existing values and add a sibling";

/// Write a value
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct Write {
    /// Key
    #[arg(value_parser = name())]
    key: Name,
    /// Value, unless --file is given; put -- before a value that starts with a dash
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_negative_numbers = true)]
    value: Option<OsString>,
    #[command(flatten)]
    pub options: WriteOptions,
    /// Read the value from a file, or from standard input with -
    #[arg(long, value_name = "FILE", value_parser = path())]
    file: Option<PathBuf>,
    /// Causal context from `read --json`; replaces only the values of that read
    #[arg(long, value_name = "HEX")]
    context: Option<Context>,
    /// Add the value as a sibling, without reading or replacing existing values (alias: --blind)
    #[arg(long, alias = "blind", conflicts_with = "context")]
    sibling: bool,
    /// Expire the value after this time, such as 30s or 10m
    #[arg(long, value_name = "TIME", value_parser = duration)]
    ttl: Option<Duration>,
}

impl Write {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let start = Instant::now();
        let options = &self.options;
        let bucket = options.keyed.bucket();
        let value = self.value()?;
        let client = connection.connect(options.servers.as_deref()).await?;
        // A transactional bucket would refuse the context of the read after a concurrent write.
        let overwrites = !self.sibling && transactional(&client, &bucket).is_some();
        let context = match (&self.context, self.sibling) {
            (Some(context), _) => Some(context.clone()),
            (None, true) => None,
            (None, false) => {
                let read = read_first::read_current(&client, &self.key, &bucket).await?;
                read.and_then(|read| read.context).filter(|_| !overwrites)
            }
        };
        let put = client.put(&self.key, value);
        let mut put = keyed!(put, options.keyed, n = options.n, w = options.w(), pw = options.pw, ttl = self.ttl);
        if let Some(context) = &context {
            put = put.context(context);
        } else if overwrites {
            put = put.blind(BlindWrite::Supersede);
        }
        if self.sibling {
            put = put.blind(BlindWrite::Sibling);
        }
        let cluster = connection.as_arguments(options.servers.as_deref());
        let request = QuorumRequest::of_write(&self.key, options);
        let written = put.await.map_err(|error| request.advise(error, &client.ring(), &cluster))?;
        read_first::note_siblings(written.siblings, &self.key, &options.keyed, &cluster);
        print(&written, start, output);
        Ok(Exit::Done)
    }

    fn value(&self) -> Result<Vec<u8>, CliError> {
        let Some(path) = &self.file else { return Ok(self.value.clone().unwrap_or_default().into_vec()) };
        let read = match path == Path::new("-") {
            true => {
                let mut value = Vec::new();
                std::io::stdin().lock().read_to_end(&mut value).map(|_| value)
            }
            false => std::fs::read(path),
        };
        read.map_err(|error| CliError::file(path, error))
    }
}

fn print(written: &Written, start: Instant, output: &mut Output) {
    let document = json!({
        "context": json::context(Some(&written.context)),
        "siblings": written.siblings,
        "replicas": written.replicas,
        "time_ms": json::time_ms(start),
    });
    output.json_or_line(&document, format_args!("written, held by node {}", holders(written)));
}

/// Lists the nodes that acknowledged a write, sorted by ID rather than by response order.
pub fn holders(written: &Written) -> String {
    let mut holders = written.replicas.clone();
    holders.cold_sort();
    list(&holders)
}
