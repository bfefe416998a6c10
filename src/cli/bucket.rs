//! `kv-cli bucket`: shows and changes bucket properties.

use std::time::Duration;

use clap::{Args, Subcommand};
use kv_client::Client;
use kv_coordination::registry;
use kv_core::bucket::{Bucket as Properties, Buckets};
use kv_core::id::Epoch;
use kv_core::policy::{BucketPolicy, Policies};
use kv_wire::report::{Inspect, Inspection};
use kv_wire::tree::{BucketsReport, POLICIES, TreeAnswer, TreeRequest};
use serde_json::json;

use crate::backup::tree::Tree;
use crate::connection::ConnectOptions;
use crate::exit::{CliError, Exit};
use crate::name::Name;
use crate::output::{Output, note};
use crate::status::ask_all;
use crate::table::Table;

const APPLIED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Subcommand, Debug)]
pub enum Bucket {
    List(List),
    Get(Get),
    Set(Set),
}

impl Bucket {
    pub async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        match self {
            Bucket::List(list) => list.run(connection, output).await,
            Bucket::Get(get) => get.run(connection, output).await,
            Bucket::Set(set) => set.run(connection, output).await,
        }
    }
}

const LIST_HELP: &str = "\
Values in parentheses are built-in defaults. Buckets that are not listed use the properties of the bucket `default`.
The columns locality, leader_zone, max_bytes and eviction appear once a bucket sets them.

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
        if output.is_json() {
            let buckets: serde_json::Map<_, _> = report
                .buckets
                .iter()
                .map(|(name, bucket)| (name.clone(), with_policy(bucket, all.policy(name.as_bytes()))))
                .collect();
            let epoch = report.epoch.to_string();
            output.json(&json!({ "epoch": epoch, "replication": report.replication, "buckets": buckets }));
            return Ok(Exit::Done);
        }
        output.line(format_args!("ring epoch {}, replication {}", report.epoch, report.replication));
        output.line("");
        let mut table = Table::new(["BUCKET"]);
        let in_use = Vec::from_iter(all.policies().values().flat_map(|policy| policy.differences(&Default::default())));
        let is_shown = |name| !BucketPolicy::PROPERTIES.contains(&name) || in_use.iter().any(|used| used.0 == name);
        for (name, _) in built_in().into_iter().filter(|(name, _)| is_shown(*name)) {
            table.add_column(&name.to_uppercase().replace('_', " "), OPTIONAL.iter().position(|other| *other == name));
        }
        for (name, bucket) in &report.buckets {
            let rows = rows(bucket, all.policy(name.as_bytes()), report.replication);
            let cells = rows.filter(|row| is_shown(row.name)).map(|row| match row.is_set {
                true => row.value,
                false => format!("({})", row.value),
            });
            table.row([Name::from(name.as_str()).to_string()].into_iter().chain(cells));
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
    name: Name,
}

impl Get {
    async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let (report, all) = read(&client).await?;
        let own = report.buckets.iter().any(|(name, _)| Some(name.as_str()) == self.name.as_text());
        if !own && !output.is_json() {
            output.line(format_args!("bucket {} has no properties of its own; it uses those of default", self.name));
        }
        print(&self.name, own, &all, report.replication, report.epoch, output);
        Ok(Exit::Done)
    }
}

const SET_HELP: &str = "\
Properties:
  n              replicas per key: a number or default; at most the cluster's replication factor
  r, w           read and write quorum: a number, one, quorum or all
  pr, pw         how many of those replicas must be primaries; same values, or 0
  sloppy         whether fallbacks replace primaries that are down: true or false
  notfound_ok    whether a not-found response counts towards r: true or false
  basic_quorum   if it does not, whether a majority of not-found responses ends the read
  conflict       siblings (keep concurrent values) or lww (last write wins, by timestamp)
  blind_write    what a write without a causal context does: supersede (overwrite) or sibling
  resp_siblings  what Redis commands do with siblings: error, or newest (use the newest value)
  collections    how new hashes, sets, sorted sets and counters treat concurrent writes: atomic (writes need a
                 majority) or merge (CRDTs, which stay writable in a partition)
  transactions   whether MULTI and Lua scripts are atomic over any keys: true or false. Never inherited, and
                 replaces pr and pw. To change it, the bucket must be empty and all nodes must be up
  locality       which replicas count towards r and w: cluster, or zone (those in the zone of the node that
                 receives the request). Not for a transactional bucket
  leader_zone    the zone that a transactional bucket's leader should be in, or none. Never inherited
  max_bytes      the size past which writes that add data fail, such as 100MiB, or none. Never inherited
  eviction       what a full transactional bucket deletes instead: lru (the least recently used keys), ttl
                 (those that expire soonest) or none. Never inherited

The update is atomic, and other properties keep their values. A bucket without its own properties starts with those of \
the bucket `default`.

Examples:
  kv-cli bucket set carts r=one w=all
  kv-cli bucket set accounts pr=quorum pw=quorum sloppy=false
  kv-cli bucket set carts collections=merge
  kv-cli bucket set db2 transactions=true
  kv-cli bucket set db3 transactions=true max_bytes=100MiB eviction=lru
  kv-cli bucket set cache n=1 conflict=lww";

/// Set a bucket's properties
#[derive(Args, Debug)]
#[command(after_help = SET_HELP)]
pub struct Set {
    /// Bucket name
    name: Name,
    /// Properties to set
    #[arg(value_name = "PROPERTY=VALUE", required = true, value_parser = assignment)]
    properties: Vec<(String, String)>,
}

impl Set {
    async fn run(self, connection: ConnectOptions, output: &mut Output) -> Result<Exit, CliError> {
        let client = connection.connect(None).await?;
        let Some(name) = self.name.as_text().map(String::from) else {
            let reason =
                "properties can be set only on buckets with UTF-8 names; other buckets use the properties of default";
            return Err(CliError::Usage(reason.into()));
        };
        let sets_mode = self.properties.iter().any(|(property, _)| {
            property == "collections"
                || property == "transactions"
                || BucketPolicy::PROPERTIES.contains(&property.as_str())
        });
        let set = TreeRequest::SetBucket { bucket: name.clone(), properties: self.properties };
        let TreeAnswer::BucketSet { epoch, replication, bucket } = client.tree(set).await? else {
            return Err(CliError::unexpected_response());
        };
        if sets_mode {
            _ = tokio::time::timeout(APPLIED_WITHIN, until_applied(&client, epoch)).await;
        }
        let policies = read_policies(Tree { client: &client, sync: true }).await;
        let policies = policies.inspect_err(|_| note("note: the properties were set, but cannot be shown"))?;
        let all = Buckets::new([(&name, &bucket)]).with_policies(policies);
        print(&self.name, true, &all, replication, epoch, output);
        Ok(Exit::Done)
    }
}

/// Waits for the nodes that answer. A key keeps the mode that it is created with, so the caller's next write must not
/// reach a node before the change does.
async fn until_applied(client: &Client, epoch: Epoch) {
    let is_behind = |answer: &_| matches!(answer, Ok(Inspection::Ring(report)) if report.ring.epoch < epoch);
    while ask_all(client, Inspect::Ring).await.is_ok_and(|answers| answers.iter().any(|(_, a)| is_behind(a))) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Parses `property=value`. Property names and values are case-insensitive, except for the name of a zone.
fn assignment(text: &str) -> Result<(String, String), String> {
    match text.to_ascii_lowercase().split_once('=') {
        Some((property @ "leader_zone", value)) if !value.is_empty() => {
            Ok((property.into(), text[property.len() + 1..].into()))
        }
        Some((property, value)) if !property.is_empty() && !value.is_empty() => Ok((property.into(), value.into())),
        _ => Err("expected PROPERTY=VALUE, such as r=quorum".into()),
    }
}

async fn read(client: &Client) -> Result<(BucketsReport, Buckets), CliError> {
    let TreeAnswer::Buckets(report) = client.tree(TreeRequest::Buckets).await? else {
        return Err(CliError::unexpected_response());
    };
    let all = Buckets::new(report.buckets.iter().map(|(name, bucket)| (name, bucket)));
    Ok((report, all.with_policies(read_policies(Tree { client, sync: true }).await?)))
}

pub async fn read_policies(tree: Tree<'_>) -> Result<Policies, CliError> {
    match tree.read(POLICIES).await {
        // Only a node of an older release, which has no policies, reserves this read for administrators.
        Err(error) if error.exit() == Exit::Denied => Ok(Policies::new()),
        read => Ok(read?.unwrap_or_default().value),
    }
}

fn all_properties(bucket: &Properties, policy: &BucketPolicy) -> Vec<(&'static str, String)> {
    let mut all = registry::all_properties(bucket);
    all.push(("transactions", bucket.is_transactional().to_string()));
    all.extend(policy.properties());
    all
}

fn built_in() -> Vec<(&'static str, String)> {
    all_properties(&Properties::default(), &BucketPolicy::default())
}

pub fn as_json(bucket: &Properties) -> serde_json::Value {
    let mut shown = json!(bucket.with_transactions(false));
    shown["transactions"] = bucket.is_transactional().into();
    shown
}

fn with_policy(bucket: &Properties, policy: &BucketPolicy) -> serde_json::Value {
    let mut shown = as_json(bucket);
    for (property, value) in registry::policy_json(policy) {
        shown[property] = value;
    }
    shown
}

struct Row {
    name: &'static str,
    value: String,
    /// Whether the value differs from the built-in default.
    is_set: bool,
}

fn rows(bucket: &Properties, policy: &BucketPolicy, replication: u8) -> impl Iterator<Item = Row> {
    let n = bucket.n.unwrap_or(replication).to_string();
    let both = all_properties(bucket, policy).into_iter().zip(built_in());
    both.map(move |((name, value), (_, built_in))| {
        let is_set = value != built_in;
        Row { name, value: if name == "n" { n.clone() } else { value }, is_set }
    })
}

fn print(name: &Name, own: bool, all: &Buckets, replication: u8, epoch: Epoch, output: &mut Output) {
    let (bucket, policy) = (all.get(name.as_ref()), all.policy(name.as_ref()));
    if output.is_json() {
        let set: Vec<_> =
            rows(bucket, policy, replication).filter(|row| own && row.is_set).map(|row| row.name).collect();
        let (epoch, shown) = (epoch.to_string(), with_policy(bucket, policy));
        output.json(&json!({ "bucket": name.as_json(), "own": own, "epoch": epoch, "properties": shown, "set": set }));
        return;
    }
    output.line(format_args!("bucket {name}, ring epoch {epoch}"));
    output.line("");
    let mut table = Table::new(["PROPERTY", "VALUE", ""]);
    for row in rows(bucket, policy, replication) {
        table.row([row.name.into(), row.value, if row.is_set { "set" } else { "default" }.into()]);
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
