//! `kv-cli import --check`: reads the source, and reports what would not work and how to prepare the cluster.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use kv_client::Client;
use kv_core::bucket::{BucketSettings, CollectionMode};
use kv_core::key::{Key, Token};
use kv_wire::capabilities::Capabilities;
use kv_wire::compat::ReportAnswer;
use serde::Serialize;

use super::compare::from_stored;
use super::dataset::{Found, Keys, Overview};
use super::entry::Data;
use super::redis::info::Info;
use super::size::{KeySize, RECORD_BYTES, StoredSize};
use crate::databases::{database_of, describe, is_empty};
use crate::exit::{CliError, Exit};
use crate::export_source::Source;
use crate::keys::Range;
use crate::libraries;
use crate::name::Name;
use crate::output::Output;
use crate::progress::Progress;
use crate::snapshot::Stored;
use crate::table::bytes;
use crate::text::count;

/// Replicas, Sentinels and operators send these commands, but applications do not.
const ADMINISTRATION: &str = "acl asking bgrewriteaof bgsave client|pause client|unpause cluster \
    command|getkeysandflags commandlog config debug failover function|dump function|restore hotkeys lastsave latency \
    lolwut memory migrate module pfdebug pfselftest psync replconf replicaof restore-asking save script|debug shutdown \
    slaveof sync trimslots";
/// The prefixes of the commands that are atomic over several keys only in a transactional bucket.
const ATOMIC_COMMANDS: &[&str] = &["eval", "fcall", "exec", "watch"];
const RESET_ADVICE: &str = "the counts of commands include past use. To count only current use, run CONFIG RESETSTAT \
    on the source, let the application run, and check again";
const LISTED_KEYS_MAX: u64 = 100;
/// A suggested `max_bytes` is at least this multiple of the data.
const HEADROOM_MIN: f64 = 1.25;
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

/// What the import writes to one bucket.
#[derive(Default)]
struct Writes {
    size: StoredSize,
    /// Collected only if the bucket has a size limit.
    keys: HashSet<Token>,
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
    if !overview.libraries.loaded.is_empty()
        && let Err(error) = libraries::check(client, &overview.libraries.loaded).await
    {
        report.problems.push(format!("cannot copy the function libraries: {error}"));
    }
    let (_, buckets) = crate::bucket::read(client).await?;
    let mut writes = BTreeMap::<Bytes, Writes>::new();
    while let Some((key, found)) = keys.next().await? {
        progress.count_key();
        let problem = match found {
            Found::Value(value) => {
                let settings = buckets.settings(&key.bucket);
                let size = measure(&key, &value.data)?;
                let written = writes.entry(key.bucket.clone()).or_default();
                written.size.add(size.stored);
                written.keys.extend(settings.max_bytes.map(|_| key.token()));
                report.keys += 1;
                report.bytes += (key.name.len() + value.data.bytes()) as u64;
                report.check_key(&key, &size, settings, &node)
            }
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
    let used = if overview.databases.is_empty() { [0].into() } else { overview.databases };
    for database in &used | &overview.mapping.covered_databases(client).await? {
        let name = Name::from(overview.mapping.bucket_of(database));
        let settings = buckets.settings(name.as_ref());
        if !is_empty(client, &name).await? {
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
        match database_of(name.as_ref()) {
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
        report.prepare_bucket(&name, settings, written.size, &overview.servers, arguments);
    }
    report.print(output);
    Ok(if report.problems.is_empty() { Exit::Done } else { Exit::Usage })
}

fn measure(key: &Key, data: &Data) -> Result<KeySize, CliError> {
    KeySize::of(key, data).map_err(|error| CliError::Usage(format!("{}: {error}", describe(key))))
}

async fn size_of_other_keys(client: &Client, bucket: &Name, replaced: &HashSet<Token>) -> Result<StoredSize, CliError> {
    let mut entries = Source::cluster(client.clone(), &Range { bucket: bucket.clone(), prefix: "".into() });
    let mut size = StoredSize::default();
    while let Some(page) = entries.next_page().await? {
        for entry in page.items {
            let key = Key { bucket: bucket.clone().into(), name: entry.key };
            if !replaced.contains(&key.token()) {
                for value in from_stored(Stored::Values(entry.values)) {
                    size.add(measure(&key, &value.data)?.stored);
                }
            }
        }
    }
    Ok(size)
}

impl Report {
    fn check_servers(&mut self, servers: &[Info], node: &Capabilities) {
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
            let list = if is_administration { &mut self.notes } else { &mut self.problems };
            list.push(format!("KV lacks {}, which the source has run {}", name.to_uppercase(), count(calls, "time")));
        }
        if !self.problems.is_empty() {
            self.notes.push(RESET_ADVICE.into());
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
    fn check_key(&mut self, key: &Key, size: &KeySize, bucket: &BucketSettings, node: &Capabilities) -> Option<String> {
        let limits = &node.transactional;
        let KeySize { longest_string, largest_element, .. } = *size;
        self.require("limits.key_bytes_max", key.name.len(), limits.key_bytes_max);
        let exceeds_object = self.require("limits.object_bytes_max", largest_element, limits.object_bytes_max);
        let fits_ordinary = longest_string <= node.ordinary.value_bytes_max as usize
            && size.object_bytes_in(bucket) <= u64::from(node.ordinary.object_bytes_max);
        if self.require("limits.value_bytes_max", longest_string, limits.value_bytes_max) {
            Some(format!("it has a value of {longest_string} bytes, and the limit is {}", limits.value_bytes_max))
        } else if exceeds_object {
            Some(format!("it has an element of {largest_element} bytes, and the limit is {}", limits.object_bytes_max))
        } else if !fits_ordinary && !bucket.transactions {
            Some(format!("its {} fit only in a transactional bucket", bytes(size.object_bytes_in(bucket))))
        } else {
            limits.check_key(key).err().map(|failure| failure.to_string())
        }
    }

    /// Returns whether the setting is too low.
    fn require(&mut self, setting: &'static str, needed: usize, current: u32) -> bool {
        if needed > current as usize {
            let value = self.settings.entry(setting).or_default();
            *value = needed.next_power_of_two().max(*value);
        }
        needed > current as usize
    }

    fn prepare_bucket(
        &mut self,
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
                self.problems.push(format!(
                    "the source has run scripts or transactions, and bucket {name} is not transactional, so it refuses \
                     or splits those that use several keys"
                ));
            }
        }
        let needed = size.bytes_in(bucket);
        let low_limit = bucket.max_bytes.filter(|limit| *limit < needed);
        if let Some(limit) = low_limit {
            self.problems.push(format!("bucket {name} needs {}, and its max_bytes is {}", bytes(needed), bytes(limit)));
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
            self.commands.push(format!("kv-cli bucket set {}{properties}{arguments}", name.argument()));
        }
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
