//! Follows all primaries from a full copy onward, for as long as no change can have been missed.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_cli_runtime::{CliError, count, note};
use kv_client::Listing;
use kv_core::key::Key;

use super::differences;
use super::queue::Queue;
use super::shard::Shard;
use super::status::Status;
use super::target::Target;
use crate::databases::describe;
use crate::redis::primaries::Primaries;
use crate::redis::server::Endpoint;

const PRUNE_TIME_MAX: Duration = Duration::from_millis(500);
const SCANNED_KEYS_MIN: usize = 10_000;
const LIBRARY_COMMANDS: &[&str] = &["function|load", "function|delete", "function|flush", "function|restore"];
const INDEX_COMMANDS: &[&str] =
    &["ft.create", "ft.alter", "ft.drop", "ft.alias", "_ft.create", "_ft.alter", "_ft.drop"];
/// These commands change a stream without an invalidation message.
const GROUP_COMMANDS: &[&str] =
    &["xack", "xautoclaim", "xcfgset", "xclaim", "xdelex", "xgroup", "xnack", "xreadgroup", "xsetid"];

pub struct Session {
    pub primaries: Primaries,
    /// One for each primary.
    shards: Vec<Shard>,
    pub queue: Queue,
    databases: BTreeSet<u32>,
    /// Listings of the cluster's keys, to find those that the source lacks.
    prunes: VecDeque<(u32, Listing<Bytes>)>,
    library_calls: Option<u64>,
    lacks_libraries: bool,
    index_calls: Option<u64>,
    lacks_indexes: bool,
    /// Each server's count of writes.
    write_counts: Option<Vec<(u64, u64)>>,
    /// Whether the source has had keys in a database that is not imported.
    is_shared: bool,
    copied: usize,
}

impl Session {
    pub fn new(mut primaries: Primaries, endpoint: &Endpoint) -> Result<Session, CliError> {
        Ok(Session {
            shards: primaries.all.iter_mut().map(|primary| Shard::new(primary, endpoint)).collect::<Result<_, _>>()?,
            queue: Queue::new(primaries.calls(GROUP_COMMANDS)),
            primaries,
            databases: BTreeSet::new(),
            prunes: VecDeque::new(),
            library_calls: None,
            lacks_libraries: false,
            index_calls: None,
            lacks_indexes: false,
            write_counts: None,
            is_shared: false,
            copied: 0,
        })
    }

    pub fn is_scanned(&self) -> bool {
        self.prunes.is_empty() && self.shards.iter().all(|shard| shard.scans.is_empty())
    }

    /// Queues the keys that have changed. Returns whether the source may have been written since the last call.
    pub fn collect(&mut self, target: &Target, is_draining: bool) -> Result<bool, CliError> {
        if !self.queue.has_room() {
            self.primaries.check()?;
            return Ok(self.count_writes().unwrap_or(true));
        }
        let began = Instant::now();
        let mut changed = vec![];
        for (shard, primary) in self.shards.iter().zip(&mut self.primaries.all) {
            for name in primary.run(|reader| shard.changes.take(&mut reader.server))?.into_iter().map(Bytes::from) {
                let mapping = &self.primaries.mapping;
                changed.extend(self.databases.iter().map(|database| mapping.key_of(*database, name.clone())));
            }
        }
        self.primaries.check()?;
        self.queue.add_changes(&mut changed, self.primaries.calls(GROUP_COMMANDS), began, is_draining);
        let was_written = self.count_writes().unwrap_or(!changed.is_empty());
        self.is_shared |= self.primaries.other_databases().next().is_some();
        if self.is_shared && is_draining { self.was_database_written(target, &changed) } else { Ok(was_written) }
    }

    /// Whether a server's count of writes has changed, if that is known. Unlike tracking, it excludes expired keys.
    fn count_writes(&mut self) -> Option<bool> {
        let infos = self.primaries.all.iter().map(|primary| &primary.reader.latest);
        let counts =
            infos.map(|info| info.number("rdb_changes_since_last_save").zip(info.number("rdb_last_save_time")));
        let earlier = std::mem::replace(&mut self.write_counts, counts.collect());
        earlier.is_some().then(|| earlier != self.write_counts)
    }

    /// Neither tracking nor the count of writes names a database, so the reported keys are compared with their copies.
    fn was_database_written(&mut self, target: &Target, changed: &[Key]) -> Result<bool, CliError> {
        if !self.is_scanned() {
            return Ok(false);
        }
        let storable = Vec::from_iter(changed.iter().filter(|key| target.accepts_name(key)).cloned());
        Ok(self.library_calls != Some(self.primaries.calls(LIBRARY_COMMANDS))
            || self.index_calls != Some(self.primaries.calls(INDEX_COMMANDS))
            || !differences::find(&mut self.primaries, target, &storable)?.is_empty())
    }

    pub fn round(&mut self, target: &mut Target, is_draining: bool) -> Result<(), CliError> {
        // This follows the collection of the changes, so one that comes after the claim has ended is not applied.
        target.confirm_claim()?;
        self.add_databases(target)?;
        self.copy_libraries(target)?;
        self.copy_indexes(target)?;
        let now = Instant::now();
        self.queue.add(target.rechecks.iter().filter(|(_, at)| **at <= now).map(|(key, _)| key.clone()));
        if self.prunes.is_empty() {
            self.scan()?;
        }
        self.copied += self.queue.copy(&mut self.primaries, target, is_draining)?;
        self.prune(target)
    }

    fn add_databases(&mut self, target: &mut Target) -> Result<(), CliError> {
        target.claim_unused(&self.primaries.sizes().map(|(database, _)| database).collect())?;
        for database in &target.databases - &self.databases {
            self.databases.insert(database);
            self.prunes.push_back((database, target.keys(database)));
            for shard in &mut self.shards {
                shard.scans.push_back((database, Default::default()));
            }
        }
        Ok(())
    }

    /// Queues the next keys of the scans: at least as many as have changed, so that the scans end under any load.
    fn scan(&mut self) -> Result<(), CliError> {
        let end = self.queue.backlog() + self.queue.backlog().max(SCANNED_KEYS_MIN);
        for (shard, primary) in self.shards.iter_mut().zip(&mut self.primaries.all) {
            while self.queue.backlog() < end
                && self.queue.has_room()
                && let Some(keys) = shard.scan(primary, &self.primaries.mapping)?
            {
                self.queue.add(keys);
            }
        }
        Ok(())
    }

    /// Queues the cluster's keys that the source seems to lack. The next round reads them, and deletes the absent ones.
    fn prune(&mut self, target: &Target) -> Result<(), CliError> {
        let began = Instant::now();
        while began.elapsed() < PRUNE_TIME_MAX
            && self.queue.has_room()
            && let Some((database, listing)) = self.prunes.front_mut()
        {
            let Some(page) = target.request(async |_| listing.next_page().await)? else {
                self.prunes.pop_front();
                continue;
            };
            let keys =
                Vec::from_iter(page.items.into_iter().map(|name| self.primaries.mapping.key_of(*database, name)));
            self.queue.add(self.primaries.unconfirmed(&keys)?);
        }
        Ok(())
    }

    fn copy_libraries(&mut self, target: &mut Target) -> Result<(), CliError> {
        let calls = self.primaries.calls(LIBRARY_COMMANDS);
        if self.library_calls.replace(calls) == Some(calls) {
            return Ok(());
        }
        if let version @ Some(_) = self.primaries.rdb_version() {
            target.request(async |client| crate::original_server::store(client, version).await)?;
        }
        let found = self.primaries.libraries()?;
        self.primaries.check()?;
        found.errors.iter().for_each(|(message, _)| note(format_args!("error: {message}")));
        self.lacks_libraries = !found.errors.is_empty();
        target.store_libraries(&found)
    }

    fn copy_indexes(&mut self, target: &mut Target) -> Result<(), CliError> {
        let calls = self.primaries.calls(INDEX_COMMANDS);
        if self.index_calls.replace(calls) == Some(calls) {
            return Ok(());
        }
        let mut found = self.primaries.indexes()?;
        self.primaries.check()?;
        target.store_indexes(&mut found)?;
        for (message, _) in &found.errors {
            note(format_args!("error: {message}"));
        }
        self.lacks_indexes = !found.errors.is_empty();
        Ok(())
    }

    pub fn status(&self) -> Status {
        if self.is_scanned() {
            Status::Following { as_of: self.queue.current_as_of(), skipped: self.queue.failed.len() }
        } else {
            Status::Copying { copied: self.copied, keys: self.primaries.sizes().map(|(_, keys)| keys).sum() }
        }
    }

    pub fn check_complete(&self) -> Result<(), CliError> {
        let failed = &self.queue.failed;
        failed.iter().for_each(|(key, reason)| note(format_args!("not copied: {}: {reason}", describe(key))));
        match failed.len() {
            0 if self.lacks_libraries => Err(CliError::Usage("all keys were copied, but not all libraries".into())),
            0 if self.lacks_indexes => Err(CliError::Usage("all keys were copied, but not all indexes".into())),
            0 => Ok(()),
            keys => Err(CliError::Usage(format!("{} could not be copied; all others were", count(keys, "key")))),
        }
    }
}
