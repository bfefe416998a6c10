//! `kv-cli import --check`: reads the source, and reports what would not work and how to prepare the cluster.

use std::collections::{BTreeMap, BTreeSet};

use kv_admin::buckets::{self, is_empty};
use kv_cli_runtime::{CliError, Exit, Name, Progress, count};
use kv_client::Client;
use kv_core::bucket::{BucketSettings, CollectionMode};
use kv_core::shard::SHARDS_MAX;
use kv_import::check::{Report, size_of_other_keys};
use kv_import::dataset::{Keys, Overview};
use kv_import::libraries;
use kv_import::redis::info::Info;
use kv_import::size::StoredSize;
use kv_wire::capabilities::Capabilities;

use crate::output::Output;
use crate::table::bytes;

/// Replicas, Sentinels and operators send these commands, but applications do not.
const ADMINISTRATION: &str = "acl asking bgrewriteaof bgsave client|pause client|unpause cluster \
    command|getkeysandflags commandlog config debug failover function|dump function|restore hotkeys lastsave latency \
    lolwut memory migrate module pfdebug pfselftest psync replconf replicaof restore-asking save script|debug shutdown \
    slaveof sync trimslots";
/// The prefixes of the commands that are atomic over several keys only in a transactional bucket.
const ATOMIC_COMMANDS: &[&str] = &["eval", "fcall", "exec", "watch"];
const RESET_ADVICE: &str = "the counts of commands include past use. To count only current use, run CONFIG RESETSTAT \
    on the source, let the application run, and check again";
/// A suggested `max_bytes` is at least this multiple of the data.
const HEADROOM_MIN: f64 = 1.25;

pub async fn check(
    overview: Overview,
    keys: Keys,
    client: &Client,
    arguments: &str,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let node = client.admin().capabilities().await?;
    let mut report = Report::default();
    check_servers(&mut report, &overview.servers, &node);
    report.problems.extend(overview.libraries.errors.iter().map(|(message, _)| message.clone()));
    if !overview.libraries.loaded.is_empty()
        && let Err(error) = libraries::check(client, &overview.libraries.loaded).await
    {
        report.problems.push(format!("cannot copy the function libraries: {error}"));
    }
    let (_, buckets) = buckets::read(client).await?;
    report.problems.extend(overview.indexes.errors.iter().map(|(message, _)| message.clone()));
    for (bucket, index) in
        overview.indexes.found.iter().filter(|(name, _)| !buckets.settings(name.as_bytes()).transactions)
    {
        report.problems.push(format!("index {} needs `kv-cli bucket set {bucket} transactions=true`", index.name));
    }
    let mut writes = report.check_keys(keys, &buckets, &node, Progress::of_keys(overview.keys)).await?;
    let used = if overview.databases.is_empty() { [0].into() } else { overview.databases };
    for database in &used | &overview.mapping.covered_databases(client).await? {
        let name = Name::new(overview.mapping.bucket_of(database));
        let settings = buckets.settings(name.as_ref());
        if !is_empty(client, name.as_ref()).await? {
            let consequence = match used.contains(&database) {
                false => ", which deletes all of them",
                true if settings.transactions => "",
                true => ", and it cannot become transactional",
            };
            report.notes.push(format!("bucket {name} already has keys, so --follow needs --overwrite{consequence}"));
        }
        if !used.contains(&database) {
            continue;
        }
        match buckets.database_of(name.as_ref()) {
            None => report.notes.push(format!("bucket {name} is not a database that Redis clients can select")),
            Some(number) if report.require("resp.databases", number as usize + 1, node.databases) => {
                report.problems.push(format!("clients cannot select database {number}"));
            }
            Some(_) => {}
        }
        let mut written = writes.remove(name.as_ref()).unwrap_or_default();
        if settings.max_bytes.is_some() {
            written.size.add(size_of_other_keys(client, &name, &written.keys).await?);
        }
        prepare_bucket(&mut report, &name, settings, written.size, &overview.servers, arguments);
    }
    print(&report, output);
    Ok(if report.problems.is_empty() { Exit::Done } else { Exit::Usage })
}

fn check_servers(report: &mut Report, servers: &[Info], node: &Capabilities) {
    let mut missing = BTreeMap::<&str, u64>::new();
    for (name, calls) in servers.iter().flat_map(Info::commands) {
        if !node.commands.iter().any(|known| known == name) && !name.ends_with("|help") {
            *missing.entry(name).or_default() += calls;
        }
    }
    for (name, calls) in missing {
        let is_administration =
            ADMINISTRATION.split(' ').any(|other| name == other || name.split('|').next() == Some(other));
        let name = name.replace('|', " ");
        let list = if is_administration { &mut report.notes } else { &mut report.problems };
        list.push(format!("KV lacks {}, which the source has run {}", name.to_uppercase(), count(calls, "time")));
    }
    if !report.problems.is_empty() {
        report.notes.push(RESET_ADVICE.into());
    }
    if servers.iter().all(|info| info.commands().next().is_none()) {
        report.notes.push("the application's commands were not checked, because that needs INFO commandstats".into());
    }
    let modules = BTreeSet::from_iter(servers.iter().flat_map(Info::modules));
    // Valkey lists its script engine as a module.
    let lacks = |name: &&&str| **name != "lua" && kv_module_types::names().all(|known| known != **name);
    report
        .notes
        .extend(modules.iter().filter(lacks).map(|name| format!("the source has the module {name}, which KV lacks")));
    if servers.iter().any(Info::is_cluster_node) {
        report
            .notes
            .push("Cluster clients need resp.redirects = true on every node, or resp.cluster_mode = true".into());
    }
}

/// Leaves room for more nodes than the source has.
const SHARDS_PER_PRIMARY: usize = 6;

fn prepare_bucket(
    report: &mut Report,
    name: &Name,
    bucket: &BucketSettings,
    size: StoredSize,
    servers: &[Info],
    arguments: &str,
) {
    let mut properties = String::new();
    if !bucket.transactions {
        properties += " transactions=true";
        if bucket.collections == CollectionMode::Merge {
            properties += " collections=atomic";
        }
        if servers.iter().any(|info| info.calls(ATOMIC_COMMANDS) > 0) {
            report.problems.push(format!(
                "the source has run scripts or transactions, and bucket {name} is not transactional, so it refuses \
                 or splits those that use several keys"
            ));
        }
    }
    if bucket.shards == 1 && servers.iter().any(Info::is_cluster_node) {
        let shards = (SHARDS_PER_PRIMARY * servers.len()).min(SHARDS_MAX.into());
        properties += &format!(" shards={shards}");
        report.notes.push(format!(
            "the source is a Redis Cluster, so bucket {name} can have shards, which let it grow with the number of \
             nodes; set them while it is empty"
        ));
    }
    let needed = size.bytes_in(bucket);
    let low_limit = bucket.max_bytes.filter(|limit| *limit < needed);
    if let Some(limit) = low_limit {
        report.problems.push(format!("bucket {name} needs {}, and its max_bytes is {}", bytes(needed), bytes(limit)));
    }
    let total = |field| servers.iter().filter_map(|info| info.number(field)).sum::<u64>();
    let maxmemory = total("maxmemory");
    let policy = servers.first().and_then(|info| info.get("maxmemory_policy")?.split_once('-'));
    let new_policy = policy.filter(|_| maxmemory > 0 && bucket.max_bytes.is_none());
    if low_limit.is_some() || new_policy.is_some() {
        // The bucket can grow by the same factor as the source.
        let growth = maxmemory as f64 / total("used_memory").max(1) as f64;
        let max_bytes = maxmemory.max((needed as f64 * growth.max(HEADROOM_MIN)) as u64);
        properties += &format!(" max_bytes={max_bytes}");
    }
    match new_policy {
        Some(("allkeys", _)) => properties += " eviction=lru",
        Some(_) => properties += " eviction=ttl",
        None => {}
    }
    if !properties.is_empty() {
        report.commands.push(format!("kv-cli bucket set {}{properties}{arguments}", name.argument()));
    }
}

fn print(report: &Report, output: &mut Output) {
    if output.is_json() {
        return output.json(report);
    }
    let keys = count(report.keys, "key");
    let size = bytes(report.bytes);
    let disk = bytes(report.disk_bytes);
    output.line(format_args!("The source has {keys} with {size}. Allow {disk} of disk for each replica."));
    let settings = Vec::from_iter(report.settings.iter().map(|(key, value)| format!("--set {key}={value}")));
    for (heading, lines) in [
        ("Problems:", &report.problems),
        ("Notes:", &report.notes),
        ("Restart each kv-server with:", &settings),
        ("Prepare the buckets with:", &report.commands),
    ] {
        if !lines.is_empty() {
            output.lines(format_args!("\n{heading}"));
            lines.iter().for_each(|line| output.line(format_args!("  {line}")));
        }
    }
    output.lines(format_args!("\nFound {}; nothing was written.", count(report.problems.len(), "problem")));
}
