//! Follows all primaries from a full copy onward, for as long as no change can have been missed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_client::Listing;
use kv_lua::Library;

use super::shard::{Rechecks, Shard};
use super::target::Target;
use super::{Shared, Status};
use crate::databases::{bucket_of, describe, key_of};
use crate::exit::CliError;
use crate::import::dataset::Libraries;
use crate::import::redis::functions;
use crate::import::redis::server::Error;
use crate::import::redis::topology::Topology;
use crate::libraries;
use crate::output::note;
use crate::text::count;

/// A key that changes several times in a round is copied once.
const ROUND_TIME_MIN: Duration = Duration::from_millis(100);
const PRUNE_TIME_MAX: Duration = Duration::from_millis(500);
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(2);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The cut-over needs this long without a write on the source.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The cut-over fails if the source is still written, or unreachable, this long after the signal.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const LIBRARY_COMMANDS: &[&str] = &["function|load", "function|delete", "function|flush", "function|restore"];

pub struct Follower<'a> {
    pub topology: Topology,
    pub target: Target,
    pub shared: &'a Shared,
    pub rechecks: Rechecks,
    /// The libraries that this follower has stored.
    pub libraries: Vec<Library>,
}

#[derive(Default)]
struct Session {
    shards: Vec<Shard>,
    databases: BTreeSet<u32>,
    /// Listings of the cluster's keys, to find those that the source lacks.
    prunes: VecDeque<(u32, Listing<Bytes>)>,
    library_calls: Option<u64>,
    lacks_libraries: bool,
    /// Each server's count of writes.
    write_counts: Option<Vec<(u64, u64)>>,
    copied: usize,
}

impl Follower<'_> {
    /// Returns after the cut-over.
    pub fn run(&mut self) -> Result<(), CliError> {
        let (mut last_reason, mut drain_began) = (String::new(), None);
        loop {
            let error = match self.follow() {
                Ok(()) => return self.target.release(),
                Err(error @ CliError::Redis { .. }) if !self.target.databases.is_empty() => error,
                Err(error) => return Err(error),
            };
            if self.is_draining() && drain_began.get_or_insert_with(Instant::now).elapsed() >= DRAIN_TIMEOUT {
                return Err(error);
            }
            let reason = error.to_string().lines().next().unwrap_or_default().to_owned();
            if !matches!(self.shared.set_status(Status::Connecting), Status::Connecting) || reason != last_reason {
                note(format_args!("warning: {reason}; reconnecting to copy all keys again"));
            }
            last_reason = reason;
            sleep(RECONNECT_DELAY);
        }
    }

    fn is_draining(&self) -> bool {
        self.shared.is_draining.load(Ordering::SeqCst)
    }

    fn follow(&mut self) -> Result<(), CliError> {
        let mut session = self.connect()?;
        let [mut last_write, mut topology_checked] = [Instant::now(); 2];
        let (mut drain_began, mut was_drained) = (None, false);
        loop {
            let (began, is_draining) = (Instant::now(), self.is_draining());
            if is_draining || topology_checked.elapsed() >= TOPOLOGY_INTERVAL {
                self.topology.check_unchanged()?;
                topology_checked = began;
            }
            if is_draining && drain_began.is_none() {
                drain_began = Some(began);
                session.retry_failed();
            }
            let has_room = session.shards.iter().all(Shard::has_room);
            // If there is room and nothing was written since the previous round's `INFO`, all changes are now queued.
            let was_written = session.collect(is_draining)?;
            if was_written {
                if drain_began.is_some_and(|drain_began| last_write >= drain_began + DRAIN_TIMEOUT) {
                    return Err(CliError::Usage("the source still receives writes; stop all its clients first".into()));
                }
                last_write = Instant::now();
            } else if was_drained && began >= last_write + QUIET_TIME {
                return session.check_complete();
            }
            self.round(&mut session, is_draining)?;
            let (is_scanned, backlog) =
                (session.is_scanned(), session.shards.iter().map(Shard::backlog).sum::<usize>());
            was_drained =
                is_draining && has_room && !was_written && is_scanned && backlog == 0 && self.rechecks.is_empty();
            self.shared.set_status(session.status(self.topology.endpoint.database));
            if is_scanned {
                sleep(ROUND_TIME_MIN.saturating_sub(began.elapsed()));
            }
        }
    }

    fn connect(&mut self) -> Result<Session, CliError> {
        self.target.confirm_claim()?;
        let (readers, endpoint) = (self.topology.connect()?, &self.topology.endpoint);
        let shards = readers.into_iter().map(|reader| Shard::new(reader, endpoint)).collect::<Result<_, _>>()?;
        let (mut session, only) = (Session { shards, ..Session::default() }, endpoint.database);
        session.each_shard(|shard| shard.reader.server.select(only.unwrap_or(0)))?;
        let mut databases = &self.target.unfinished()? | &self.target.databases;
        databases.retain(|database| only.is_none_or(|only| only == *database));
        for database in databases.iter().filter(|_| !self.target.may_overwrite && session.sizes(only).next().is_none())
        {
            if !self.target.is_empty(*database)? {
                return Err(session.shards[0].fatal(Error::unusable(
                    "it has no keys left, so the cluster may have the only copy, which is kept",
                    "To delete the cluster's keys as well, add --overwrite.",
                )));
            }
        }
        databases.insert(only.unwrap_or(0));
        self.add_databases(&mut session, databases)?;
        Ok(session)
    }

    /// Also adds the databases in which the source has keys.
    fn add_databases(&mut self, session: &mut Session, mut databases: BTreeSet<u32>) -> Result<(), CliError> {
        databases.extend(session.sizes(self.topology.endpoint.database).map(|(database, _)| database));
        if !databases.is_subset(&self.target.databases) {
            self.target.claim(&databases)?;
            self.shared.has_claim.store(true, Ordering::SeqCst);
        }
        for database in databases.into_iter().filter(|database| session.databases.insert(*database)) {
            session.prunes.push_back((database, self.target.scheduler.client.keys(bucket_of(database))));
            session.shards.iter_mut().for_each(|shard| shard.scans.push_back((database, Default::default())));
        }
        Ok(())
    }

    fn round(&mut self, session: &mut Session, is_draining: bool) -> Result<(), CliError> {
        // This follows the collection of the changes, so one that comes after the claim has ended is not applied.
        self.target.confirm_claim()?;
        self.add_databases(session, BTreeSet::new())?;
        self.copy_libraries(session)?;
        let now = Instant::now();
        let mut due = Vec::from_iter(self.rechecks.iter().filter(|(_, at)| **at <= now).map(|(key, _)| key.clone()));
        due.sort();
        session.each_shard(|shard| shard.mark_own(&due, false))?;
        if session.prunes.is_empty() {
            session.each_shard(Shard::scan)?;
        }
        for shard in &mut session.shards {
            session.copied += shard.copy(&mut self.target, &mut self.rechecks, is_draining)?;
        }
        // The next round deletes these keys, after it has checked that the source was not flushed.
        self.prune(session)
    }

    fn prune(&self, session: &mut Session) -> Result<(), CliError> {
        let began = Instant::now();
        while began.elapsed() < PRUNE_TIME_MAX
            && session.shards.iter().all(Shard::has_room)
            && let Some((database, listing)) = session.prunes.front_mut()
        {
            let Some(page) = self.target.request(async |_| listing.next_page().await)? else {
                session.prunes.pop_front();
                continue;
            };
            let keys = Vec::from_iter(page.items.into_iter().map(|name| key_of(*database, name)));
            session.each_shard(|shard| shard.mark_own(&keys, true))?;
        }
        Ok(())
    }

    fn copy_libraries(&mut self, session: &mut Session) -> Result<(), CliError> {
        let calls = session.shards.iter().map(|shard| shard.reader.latest.calls(LIBRARY_COMMANDS)).sum();
        if session.library_calls.replace(calls) == Some(calls) {
            return Ok(());
        }
        let mut found = Libraries::default();
        session.each_shard(|Shard { reader, .. }| functions::read(&mut reader.server, &reader.latest, &mut found))?;
        found.errors.iter().for_each(|(message, _)| note(format_args!("error: {message}")));
        session.lacks_libraries = !found.errors.is_empty();
        if found.loaded != self.libraries {
            let replaced = [&self.libraries[..], &found.loaded].concat();
            self.target.request(async |client| libraries::store(client, &found.loaded, &replaced).await)?;
            self.libraries = found.loaded;
        }
        Ok(())
    }
}

impl Session {
    fn each_shard(&mut self, mut work: impl FnMut(&mut Shard) -> Result<(), Error>) -> Result<(), CliError> {
        self.shards.iter_mut().try_for_each(|shard| work(shard).map_err(|error| shard.fatal(error)))
    }

    fn sizes(&self, only: Option<u32>) -> impl Iterator<Item = (u32, u64)> {
        self.shards.iter().flat_map(move |shard| shard.reader.latest.databases(only))
    }

    fn is_scanned(&self) -> bool {
        self.prunes.is_empty() && self.shards.iter().all(|shard| shard.scans.is_empty())
    }

    /// Returns whether the source may have been written since the last call. Keys that expire are reported as changed
    /// too, but the server's count of writes excludes them.
    fn collect(&mut self, is_draining: bool) -> Result<bool, CliError> {
        let (databases, mut has_changes) = (self.databases.clone(), false);
        self.each_shard(|shard| shard.collect(&databases, is_draining).map(|has_some| has_changes |= has_some))?;
        let infos = self.shards.iter().map(|shard| &shard.reader.latest);
        let counts =
            infos.map(|info| info.number("rdb_changes_since_last_save").zip(info.number("rdb_last_save_time")));
        let earlier = std::mem::replace(&mut self.write_counts, counts.collect());
        Ok(if earlier.is_some() { earlier != self.write_counts } else { has_changes })
    }

    fn retry_failed(&mut self) {
        for shard in &mut self.shards {
            Vec::from_iter(shard.failed.keys().cloned()).into_iter().for_each(|key| shard.mark(key));
        }
    }

    fn status(&self, only: Option<u32>) -> Status {
        let skipped = self.shards.iter().map(|shard| shard.failed.len()).sum();
        match self.shards.iter().map(Shard::current_as_of).min() {
            Some(as_of) if self.is_scanned() => Status::Following { as_of, skipped },
            _ => Status::Copying { copied: self.copied, keys: self.sizes(only).map(|(_, keys)| keys).sum() },
        }
    }

    fn check_complete(&self) -> Result<(), CliError> {
        let failed = Vec::from_iter(self.shards.iter().flat_map(|shard| &shard.failed));
        failed.iter().for_each(|(key, reason)| note(format_args!("not copied: {}: {reason}", describe(key))));
        match failed.len() {
            0 if self.lacks_libraries => Err(CliError::Usage("all keys were copied, but not all libraries".into())),
            0 => Ok(()),
            keys => Err(CliError::Usage(format!("{} could not be copied; all others were", count(keys, "key")))),
        }
    }
}
