//! `kv-cli import --check`: reads the source, and reports what would not work and how to prepare the cluster.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::Client;
use kv_core::key::Key;
use kv_wire::capabilities::Capabilities;
use kv_wire::compat::ReportAnswer;
use serde::Serialize;

use super::dataset::{Found, Keys, Overview};
use super::entry::Data;
use super::redis::info::Info;
use crate::databases::{bucket_of, describe, is_empty};
use crate::exit::{CliError, Exit};
use crate::groups::transactional;
use crate::output::Output;
use crate::progress::Progress;
use crate::table::bytes;
use crate::text::count;

/// Replicas, Sentinels and operators send these commands, but applications do not.
const ADMINISTRATION: &str = "acl bgrewriteaof bgsave cluster config debug failover lastsave latency memory migrate \
    module psync replconf replicaof save shutdown slaveof sync";
const LISTED_KEYS_MAX: u64 = 100;
/// A generous size of a record's version, checksum and index entries.
const RECORD_BYTES: u64 = 100;
/// A compaction writes its output before it deletes its input.
const COMPACTION_FACTOR: u64 = 2;

#[derive(Default, Serialize)]
struct Report {
    keys: u64,
    bytes: u64,
    /// For one replica of all keys.
    disk_bytes: u64,
    unsupported_keys: u64,
    problems: Vec<String>,
    notes: Vec<String>,
    /// The values that every node needs, by configuration key.
    settings: BTreeMap<&'static str, usize>,
    commands: Vec<String>,
}

pub async fn check(
    overview: Overview,
    mut keys: Keys,
    client: &Client,
    arguments: &str,
    output: &mut Output,
) -> Result<Exit, CliError> {
    let node = Capabilities::from_inspection(&client.inspect_any(Capabilities::REQUEST).await?);
    let node = node.ok_or_else(|| CliError::Usage("--check needs nodes of release 0.1.4 or newer".into()))?;
    let (mut report, mut progress) = (Report::default(), Progress::of_keys(overview.keys));
    report.check_servers(&overview.servers, &node);
    report.problems.extend(overview.libraries.errors.iter().map(|(message, _)| message.clone()));
    while let Some((key, found)) = keys.next().await? {
        progress.count_key();
        let problem = match found {
            Found::Value(value) => report.check_key(&key, &value.data, &node, client)?,
            Found::Skipped(reason) => Some(reason),
            Found::Gone => None,
        };
        report.unsupported_keys += u64::from(problem.is_some());
        let listed = problem.filter(|_| report.unsupported_keys <= LISTED_KEYS_MAX);
        report.problems.extend(listed.map(|reason| format!("{}: {reason}", describe(&key))));
    }
    progress.end();
    if let more @ 1.. = report.unsupported_keys.saturating_sub(LISTED_KEYS_MAX) {
        report.problems.push(format!("{} cannot be imported", count(more, "more key")));
    }
    report.disk_bytes = COMPACTION_FACTOR * (report.bytes + RECORD_BYTES * report.keys);
    for database in overview.databases.iter().copied().chain(overview.databases.is_empty().then_some(0)) {
        if report.require("resp.databases", database as usize + 1, node.databases) {
            report.problems.push(format!("clients cannot select database {database}"));
        }
        report.prepare_bucket(database, &overview.servers, client, arguments).await?;
    }
    report.print(output);
    Ok(if report.problems.is_empty() { Exit::Done } else { Exit::Usage })
}

impl Report {
    fn check_servers(&mut self, servers: &[Info], node: &Capabilities) {
        let mut missing = BTreeMap::<String, u64>::new();
        for (name, calls) in servers.iter().flat_map(Info::commands) {
            if !node.commands.iter().any(|known| known == name) && !name.ends_with("|help") {
                *missing.entry(name.replace('|', " ")).or_default() += calls;
            }
        }
        for (name, calls) in missing {
            let is_administration = ADMINISTRATION.split(' ').any(|other| name.split(' ').next() == Some(other));
            let list = if is_administration { &mut self.notes } else { &mut self.problems };
            list.push(format!("KV lacks {}, which the source has run {}", name.to_uppercase(), count(calls, "time")));
        }
        if servers.iter().all(|info| info.commands().next().is_none()) {
            self.notes.push("the application's commands were not checked, because that needs INFO commandstats".into());
        }
        let modules = BTreeSet::from_iter(servers.iter().flat_map(Info::modules));
        self.notes
            .extend(modules.iter().map(|name| format!("the source has the module {name}, and KV has no modules")));
        if servers.iter().any(Info::is_cluster_node) {
            self.notes.push("Cluster clients need resp.cluster_mode = true on every node".into());
        }
    }

    /// Returns why the bucket would refuse the key now. The settings assume that it becomes transactional.
    fn check_key(
        &mut self,
        key: &Key,
        data: &Data,
        node: &Capabilities,
        client: &Client,
    ) -> Result<Option<String>, CliError> {
        (self.keys, self.bytes) = (self.keys + 1, self.bytes + (key.name.len() + data.bytes()) as u64);
        let longest_of = |part: &kv_client::AnyContents| part.strings().map(|it| it.len()).max().unwrap_or(0);
        let longest = match data {
            Data::String { bytes, .. } => Ok(bytes.len()),
            Data::Collection(contents) => Ok(longest_of(contents)),
            Data::Large(all) => all.parts(0).try_fold(0, |most, part| part.map(|part| longest_of(&part).max(most))),
        };
        let (longest, limits) = (longest.map_err(|error| CliError::Usage(error.to_string()))?, &node.transactional);
        self.require("limits.key_bytes_max", key.name.len(), limits.key_bytes_max);
        self.require("limits.object_bytes_max", longest, limits.object_bytes_max);
        let fits_ordinary = longest <= node.ordinary.value_bytes_max as usize
            && data.bytes() <= node.ordinary.object_bytes_max as usize;
        Ok(if self.require("limits.value_bytes_max", longest, limits.value_bytes_max) {
            Some(format!("it has a value of {longest} bytes, and the limit is {}", limits.value_bytes_max))
        } else if !fits_ordinary && transactional(client, &key.bucket).is_none() {
            Some(format!("its {} fit only in a transactional bucket", bytes(data.bytes() as u64)))
        } else {
            limits.check_key(key).err().map(|failure| failure.to_string())
        })
    }

    /// Returns whether the setting is too low.
    fn require(&mut self, setting: &'static str, needed: usize, current: u32) -> bool {
        if needed > current as usize {
            let value = self.settings.entry(setting).or_default();
            *value = needed.next_power_of_two().max(*value);
        }
        needed > current as usize
    }

    async fn prepare_bucket(
        &mut self,
        database: u32,
        servers: &[Info],
        client: &Client,
        arguments: &str,
    ) -> Result<(), CliError> {
        let (bucket, mut properties) = (bucket_of(database), String::new());
        let is_transactional = transactional(client, &bucket).is_some();
        if !is_empty(client, bucket_of(database)).await? {
            let kind = if is_transactional { "" } else { ", and it cannot become transactional" };
            self.notes.push(format!("bucket {bucket} already has keys, so --follow needs --overwrite{kind}"));
        }
        if !is_transactional {
            properties += " transactions=true";
        }
        let max_bytes: u64 = servers.iter().filter_map(|info| info.number("maxmemory")).sum();
        match servers.first().and_then(|info| info.get("maxmemory_policy")?.split_once('-')).filter(|_| max_bytes > 0) {
            Some(("allkeys", _)) => properties += &format!(" max_bytes={max_bytes} eviction=lru"),
            Some(_) => properties += &format!(" max_bytes={max_bytes} eviction=ttl"),
            None => {}
        }
        self.commands
            .extend((!properties.is_empty()).then(|| format!("kv-cli bucket set {bucket}{properties}{arguments}")));
        Ok(())
    }

    fn print(&self, output: &mut Output) {
        if output.is_json() {
            return output.json(self);
        }
        let (keys, size, disk) = (count(self.keys, "key"), bytes(self.bytes), bytes(self.disk_bytes));
        output.line(format_args!("The source has {keys} with {size}. Allow {disk} of disk for each replica."));
        let settings = Vec::from_iter(self.settings.iter().map(|(key, value)| format!("--set {key}={value}")));
        for (heading, lines) in [
            ("Problems:", &self.problems),
            ("Notes:", &self.notes),
            ("Restart each kv-server with:", &settings),
            ("Prepare the buckets with:", &self.commands),
        ] {
            if !lines.is_empty() {
                output.lines(format_args!("\n{heading}"));
                lines.iter().for_each(|line| output.line(format_args!("  {line}")));
            }
        }
        output.lines(format_args!("\nFound {}; nothing was written.", count(self.problems.len(), "problem")));
    }
}
