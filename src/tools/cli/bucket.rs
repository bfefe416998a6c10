//! `kv-cli bucket`: shows and changes bucket properties, and drops buckets.

use clap::{Args, Subcommand};
use kv_admin::buckets::{await_applied, read};
use kv_cli_runtime::{CliError, Exit, Name, note};
use kv_client::{Client, ClientError};
use kv_core::bucket::{BucketSettings, Buckets, PROPERTIES, Property};
use kv_core::id::Epoch;
use kv_core::shard::SHARDS_MAX;
use kv_wire::bucket::BasicProperties;
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeRequest};
use serde_json::json;

use crate::bucket_drop::DropBucket;
use crate::connection::ConnectOptions;
use crate::databases::{self, note_if_mistaken};
use crate::options::name;
use crate::output::Output;
use crate::resharding::Growth;
use crate::shards::Shards;
use crate::table::Table;

#[derive(Subcommand, Debug)]
pub enum Bucket {
    List(List),
    Get(Get),
    Set(Set),
    Shards(Shards),
    Drop(DropBucket),
}

impl Bucket {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        match self {
            Bucket::List(list) => list.run(connection, output).await,
            Bucket::Get(get) => get.run(connection, output).await,
            Bucket::Set(set) => set.run(connection, output).await,
            Bucket::Shards(shards) => shards.run(connection, output).await,
            Bucket::Drop(drop) => drop.run(connection, output).await,
        }
    }
}

const LIST_HELP: &str = "\
Values in parentheses are built-in defaults. Buckets that are not listed use the properties of the bucket `default`,
except that an unused Redis database is transactional. `kv-cli bucket get default` has the settings of all databases.
Further columns, such as max_bytes, appear once a bucket sets them.

Examples:
  kv-cli bucket list
  kv-cli bucket list --json";

/// Properties to hide on a narrow terminal, least important first.
const OPTIONAL: [&str; 9] = [
    "resp_siblings",
    "basic_quorum",
    "notfound_ok",
    "blind_write",
    "pw",
    "pr",
    "sloppy",
    "collections",
    "transactions",
];

/// List the buckets that have their own properties
#[derive(Args, Debug)]
#[command(after_help = LIST_HELP)]
pub struct List {}

impl List {
    async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let (report, all) = read(&client).await?;
        let buckets = all.configured().keys().map(|name| (name, all.settings(name.as_bytes())));
        if output.is_json() {
            let describe = |(name, bucket): (&String, &BucketSettings)| {
                let mut properties = json!(bucket);
                properties["database"] = json!(all.database_of(name.as_bytes()));
                (name.clone(), properties)
            };
            let buckets = serde_json::Map::from_iter(buckets.map(describe));
            let epoch = report.epoch.to_string();
            output.json(&json!({ "epoch": epoch, "replication": report.replication, "buckets": buckets }));
            return Ok(Exit::Done);
        }
        output.line(format_args!("ring epoch {}, replication {}", report.epoch, report.replication));
        output.line(databases::describe(all.database_zero()));
        output.line("");
        let mut table = Table::new(["BUCKET", "DATABASE"]);
        // Every new cluster sets these two, so their columns would only widen the table.
        let is_used = |property: &Property| {
            !matches!(property.name, "database_zero" | "databases_on_demand")
                && buckets.clone().any(|(_, bucket)| property.is_set(bucket))
        };
        let columns = Vec::from_iter(
            PROPERTIES.iter().filter(|property| BasicProperties::include(property) || is_used(property)),
        );
        for Property { name, .. } in &columns {
            table.add_column(&name.to_uppercase().replace('_', " "), OPTIONAL.iter().position(|other| other == name));
        }
        for (name, bucket) in buckets {
            let cells = columns.iter().map(|property| match shown(property, bucket, report.replication) {
                value if property.is_set(bucket) => value,
                value => format!("({value})"),
            });
            let database = all.database_of(name.as_bytes()).map_or("-".into(), |number| number.to_string());
            table.row([Name::new(name.as_str()).to_string(), database].into_iter().chain(cells));
        }
        output.table(&table);
        Ok(Exit::Done)
    }
}

const GET_HELP: &str = "\
Examples:
  kv-cli bucket get carts
  kv-cli bucket get default     applies to every bucket without its own properties";

/// Show a bucket's properties and which differ from the defaults
#[derive(Args, Debug)]
#[command(after_help = GET_HELP)]
pub struct Get {
    /// Bucket name
    #[arg(value_parser = name())]
    name: Name,
}

impl Get {
    async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let (report, all) = read(&client).await?;
        note_if_mistaken(&client, Some(&self.name)).await;
        let own = self.name.as_text().is_some_and(|name| report.buckets.contains_key(name));
        if all.is_unused_database(self.name.as_ref()) && !output.is_json() {
            output.line(format_args!("bucket {} is a Redis database that its first write will create", self.name));
        } else if !own && !output.is_json() {
            output.line(format_args!("bucket {} has no properties of its own; it uses those of default", self.name));
        }
        print(&self.name, own, &all, report.replication, report.epoch, output);
        Ok(Exit::Done)
    }
}

fn set_help() -> String {
    let describe = |property: &Property| {
        let lines = String::from_iter(property.description().map(|line| format!("      {line}\n")));
        format!("  {}: {}\n{lines}", property.name, property.syntax())
    };
    format!("Properties:\n{}\n{SET_HELP}", String::from_iter(PROPERTIES.iter().map(describe)))
}

const SET_HELP: &str = "\
The update is atomic, and other properties keep their values. A bucket without its own properties starts with those of \
the bucket `default`.

A bucket with keys gets more shards by a copy, after the other properties are set. The command shows the progress, and \
exits with 0 once the new shards serve. If it is interrupted, the copy goes on; run it again to keep watching.

Examples:
  kv-cli bucket set carts r=one w=all
  kv-cli bucket set accounts pr=quorum pw=quorum sloppy=false
  kv-cli bucket set carts collections=merge
  kv-cli bucket set jobs transactions=true
  kv-cli bucket set db2 transactions=false
  kv-cli bucket set db3 max_bytes=100MiB eviction=lru
  kv-cli bucket set db4 shards=18
  kv-cli bucket set cache n=1 conflict=lww";

/// Set a bucket's properties
#[derive(Args, Debug)]
#[command(after_help = set_help())]
pub struct Set {
    /// Bucket name
    #[arg(value_parser = name())]
    name: Name,
    /// Properties to set
    #[arg(value_name = "PROPERTY=VALUE", required = true, value_parser = assignment)]
    properties: Vec<(String, String)>,
    /// Add shards although transactions over several hash slots will then fail
    #[arg(long)]
    force: bool,
}

impl Set {
    async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let Some(name) = self.name.as_text().map(String::from) else {
            let reason =
                "properties can be set only on buckets with UTF-8 names; other buckets use the properties of default";
            return Err(CliError::Usage(reason.into()));
        };
        note_if_mistaken(&client, Some(&name)).await;
        let Some(shards) = reshard(&client, &name, &self.properties, self.force, output).await? else {
            return set(&client, &name, self.properties, output).await.map(|()| Exit::Done);
        };
        // Setting the present number changes nothing, and returns all properties. The command has succeeded anyway.
        if let Err(error) = set(&client, &name, vec![("shards".into(), shards.to_string())], output).await {
            note(format_args!("warning: the bucket has its {shards} shards, but cannot be shown: {error}"));
            if output.is_json() {
                output.json(&json!({ "bucket": self.name.as_json(), "properties": { "shards": shards } }));
            }
        }
        Ok(Exit::Done)
    }
}

/// Also prints all properties of the bucket.
async fn set(
    client: &Client,
    name: &str,
    properties: Vec<(String, String)>,
    output: &mut Output,
) -> Result<(), CliError> {
    // The properties of the first release only set the defaults of requests.
    let sets_mode = properties.iter().any(|(name, _)| Property::named(name).is_ok_and(|known| known.since > 1));
    let answer = send(client, name, properties).await.map_err(advised)?;
    let TreeAnswer::BucketSet { epoch, .. } = answer else {
        return Err(CliError::unexpected_response());
    };
    if sets_mode {
        await_applied(client, epoch).await;
    }
    let (report, all) =
        read(client).await.inspect_err(|_| note("note: the properties were set, but cannot be shown"))?;
    print(&Name::new(name), true, &all, report.replication, report.epoch, output);
    Ok(())
}

async fn send(client: &Client, name: &str, properties: Vec<(String, String)>) -> Result<TreeAnswer, ClientError> {
    let is_for_upgrade = properties.iter().any(|(name, _)| name == "resp_strict");
    let request = TreeRequest::SetBucket { bucket: name.into(), properties };
    let result = client.tree(request.clone()).await;
    // That property is set during an upgrade, when only some nodes know it.
    if is_for_upgrade && matches!(result, Err(ClientError::Tree(TreeFailure::Invalid { .. }))) {
        for member in client.ring().ring.members() {
            if let Ok(answer) = client.tree_through(member.node, request.clone()).await {
                return Ok(answer);
            }
        }
    }
    result
}

fn advised(error: ClientError) -> CliError {
    if !error.outcome_unknown() {
        return error.into();
    }
    CliError::Advised { error, advice: "The properties may have been set. The command is safe to repeat.".into() }
}

/// If the properties have a number of shards that needs a copy of the bucket, it sets the others, waits for the swap,
/// and returns that number. Otherwise it changes nothing.
async fn reshard(
    client: &Client,
    bucket: &str,
    properties: &[(String, String)],
    is_forced: bool,
    output: &mut Output,
) -> Result<Option<u16>, CliError> {
    let (shards, others): (Vec<_>, Vec<_>) = properties.iter().cloned().partition(|(name, _)| name == "shards");
    let becomes_ordinary = others.iter().any(|(name, value)| name == "transactions" && value == "false");
    let count = shards.last().and_then(|(_, value)| value.parse().ok());
    let count = count.filter(|count| (1..=SHARDS_MAX).contains(count) && !becomes_ordinary);
    let Some(count) = count else { return Ok(None) };
    let Some(growth) = Growth::find(client, bucket, count, is_forced).await? else { return Ok(None) };
    let running = growth.check().await?;
    if !others.is_empty() {
        client.tree(TreeRequest::SetBucket { bucket: bucket.into(), properties: others }).await.map_err(advised)?;
    }
    let began = if let Some(began) = running { began } else { growth.start(output).await? };
    growth.watch(began).await?;
    Ok(Some(count))
}

/// Parses `property=value`. The node reports unknown names and values, because it may have a later release.
fn assignment(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(name, value)| !name.is_empty() && !value.is_empty());
    let (name, value) = parts.ok_or("expected PROPERTY=VALUE, such as r=quorum")?;
    let name = name.to_ascii_lowercase();
    let normalized = Property::named(&name).and_then(|property| property.normalize(value));
    Ok((name, normalized.unwrap_or_else(|_| value.into())))
}

fn shown(property: &Property, bucket: &BucketSettings, replication: u8) -> String {
    property.get(&BucketSettings { n: bucket.n.or(Some(replication)), ..bucket.clone() })
}

fn print(name: &Name, own: bool, all: &Buckets, replication: u8, epoch: Epoch, output: &mut Output) {
    let bucket = all.settings(name.as_ref());
    if output.is_json() {
        let set = PROPERTIES.iter().filter(|property| own && property.is_set(bucket)).map(|property| property.name);
        let epoch = epoch.to_string();
        let set = Vec::from_iter(set);
        output.json(&json!({ "bucket": name.as_json(), "own": own, "epoch": epoch, "properties": bucket, "set": set }));
        return;
    }
    output.line(format_args!("bucket {name}, ring epoch {epoch}"));
    output.line("");
    let mut table = Table::new(["PROPERTY", "VALUE", ""]);
    for property in PROPERTIES.iter().filter(|property| !property.is_for_databases || property.is_set(bucket)) {
        let origin = if property.is_set(bucket) { "set" } else { "default" };
        table.row([property.name.into(), shown(property, bucket, replication), origin.into()]);
    }
    output.table(&table);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_needs_a_property_and_a_value() {
        for typed in ["r=quorum", "R=QUORUM"] {
            assert_eq!(assignment(typed), Ok(("r".into(), "quorum".into())));
        }
        assert_eq!(assignment("Leader_Zone=EU"), Ok(("leader_zone".into(), "EU".into())));
        for wrong in ["r", "r=", "=3", ""] {
            assert!(assignment(wrong).is_err(), "{wrong}");
        }
    }
}
