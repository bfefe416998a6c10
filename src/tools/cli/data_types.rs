//! `kv-cli counter`, `kv-cli sets` and `kv-cli map`: typed operations on one key.

use std::time::Instant;

use clap::{Args, Subcommand};
use kv_cli_runtime::{CliError, Exit, Name};
use kv_client::{AnyContents, Client, ClientError, Contents, Failure, QuorumSize};
use kv_core::request::Kind;
use kv_json::collection::{Binary, CollectionJson};
use serde_json::json;

use crate::connection::ConnectOptions;
use crate::json;
use crate::options::{KeyOptions, keyed, name};
use crate::output::Output;
use crate::quorum::QuorumRequest;

pub const AFTER_HELP: &str = "\
In a bucket with collections=merge, updates succeed on a sloppy quorum, and concurrent ones are merged. In other \
buckets they need a majority of the key's primaries. A missing key counts as 0 or as empty. --json prints value and \
time_ms.

Examples:
  kv-cli bucket set shop collections=merge
  kv-cli counter add visits 1 --bucket shop
  kv-cli sets add cart apples pears --bucket shop --r 1 --w 1
  kv-cli map put ann city Oslo --bucket shop
  kv-cli map get ann --bucket shop";

#[derive(Subcommand, Debug)]
pub enum Counter {
    /// Print the value
    Get(Target),
    /// Add a number, and print the new value
    Add {
        #[command(flatten)]
        target: Target,
        /// Number to add; may be negative
        #[arg(allow_negative_numbers = true)]
        amount: i64,
    },
}

#[derive(Subcommand, Debug)]
pub enum Set {
    /// Print the members, one per line
    Get(Target),
    /// Add members, and print how many are new
    Add(Names),
    /// Remove members, and print how many were present
    Remove(Names),
}

#[derive(Subcommand, Debug)]
pub enum Map {
    /// Print each field and its value, separated by a tab
    Get(Target),
    /// Assign a field, and print 1 if it is new or else 0
    Put {
        #[command(flatten)]
        target: Target,
        /// Field
        #[arg(value_parser = name())]
        field: Name,
        /// Value; put -- before a value that starts with a dash
        #[arg(allow_negative_numbers = true)]
        value: std::ffi::OsString,
    },
    /// Add a number to a field, and print its new value
    Add {
        #[command(flatten)]
        target: Target,
        /// Field
        #[arg(value_parser = name())]
        field: Name,
        /// Number to add; may be negative
        #[arg(allow_negative_numbers = true)]
        amount: i64,
    },
    /// Remove fields, and print how many were present
    Remove(Names),
}

#[derive(Args, Debug)]
pub struct Names {
    #[command(flatten)]
    target: Target,
    /// Members or fields
    #[arg(required = true, allow_negative_numbers = true, value_parser = name())]
    names: Vec<Name>,
}

/// A key and the options of its request.
#[derive(Args, Debug)]
pub struct Target {
    /// Key
    #[arg(value_parser = name())]
    key: Name,
    /// Read quorum: replicas that must respond (a number, one, quorum or all)
    #[arg(long, value_name = "R")]
    r: Option<QuorumSize>,
    /// Write quorum: replicas that must persist an update (a number, one, quorum or all)
    #[arg(long, value_name = "W")]
    w: Option<QuorumSize>,
    /// How many of the R replicas must be primaries
    #[arg(long, value_name = "PR")]
    pr: Option<QuorumSize>,
    /// How many of the W replicas must be primaries
    #[arg(long, value_name = "PW")]
    pw: Option<QuorumSize>,
    #[command(flatten)]
    keyed: KeyOptions,
}

/// The client's handle for a [`Target`].
macro_rules! handle {
    ($client:ident.$method:ident($target:ident)) => {{
        let Target { r, w, pr, pw, .. } = *$target;
        keyed!($client.$method(&$target.key), $target.keyed, r = r, w = w, pr = pr, pw = pw)
    }};
}

enum Printed {
    Number(i128),
    Contents(Contents),
}

fn number(number: impl Into<i128>) -> Printed {
    Printed::Number(number.into())
}

impl Counter {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let (Counter::Get(target) | Counter::Add { target, .. }) = &self;
        let request = async |client: &Client| match &self {
            Counter::Get(_) => handle!(client.counter(target)).value().await.map(number),
            Counter::Add { amount, .. } => handle!(client.counter(target)).increment(*amount).await.map(number),
        };
        target.run(connection, output, request).await
    }
}

impl Set {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let (Set::Get(target) | Set::Add(Names { target, .. }) | Set::Remove(Names { target, .. })) = &self;
        let request = async |client: &Client| {
            let set = handle!(client.set(target));
            match &self {
                Set::Get(_) => Ok(Printed::Contents(Contents::Set(Vec::from_iter(set.members().await?)))),
                Set::Add(Names { names, .. }) => set.add(names).await.map(number),
                Set::Remove(Names { names, .. }) => set.remove(names).await.map(number),
            }
        };
        target.run(connection, output, request).await
    }
}

impl Map {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let (Map::Get(target) | Map::Put { target, .. } | Map::Add { target, .. } | Map::Remove(Names { target, .. })) =
            &self;
        let request = async |client: &Client| {
            let map = handle!(client.map(target));
            match &self {
                Map::Get(_) => Ok(Printed::Contents(Contents::Hash(Vec::from_iter(map.entries().await?)))),
                Map::Put { field, value, .. } => map.insert([(field, value.as_encoded_bytes())]).await.map(number),
                Map::Add { field, amount, .. } => map.increment(field, *amount).await.map(number),
                Map::Remove(Names { names, .. }) => map.remove(names).await.map(number),
            }
        };
        target.run(connection, output, request).await
    }
}

impl Target {
    async fn run(
        &self,
        connection: ConnectOptions,
        output: &mut Output,
        request: impl AsyncFnOnce(&Client) -> Result<Printed, ClientError>,
    ) -> Result<Exit, CliError> {
        let start = Instant::now();
        let client = connection.connect(None).await?;
        let printed = request(&client).await.map_err(|error| self.advise(error, &client, &connection))?;
        if output.is_json() {
            let value = match printed {
                Printed::Number(number) => json!(number),
                Printed::Contents(contents) => {
                    json!(CollectionJson(AnyContents::Plain(contents), Binary::Hex))["value"].take()
                }
            };
            output.json(&json!({ "value": value, "time_ms": json::time_ms(start) }));
            return Ok(Exit::Done);
        }
        match printed {
            Printed::Number(number) => output.line(number),
            Printed::Contents(Contents::Hash(fields)) => {
                for (name, value) in fields {
                    output.name_then(&Name::new(&name[..]), b"\t");
                    output.value(&value);
                    output.bytes(b"\n");
                }
            }
            Printed::Contents(Contents::Set(members)) => members.iter().for_each(|m| output.name(&Name::new(&m[..]))),
            Printed::Contents(_) => return Err(CliError::unexpected_response()),
        }
        Ok(Exit::Done)
    }

    /// A lower W is no remedy for an update that needs a majority of primaries.
    fn advise(&self, error: ClientError, client: &Client, connection: &ConnectOptions) -> CliError {
        let (replicas, primaries) = match &error {
            ClientError::Failure(Failure::QuorumNotMet { kind: Kind::Read, .. }) => (self.r, self.pr),
            ClientError::Failure(Failure::QuorumNotMet { primaries_needed: 0, .. }) => (self.w, self.pw),
            _ => return error.into(),
        };
        let request = QuorumRequest { key: &self.key, options: &self.keyed, n: None, replicas, primaries };
        request.advise(error, &client.ring(), &connection.as_arguments(None))
    }
}
