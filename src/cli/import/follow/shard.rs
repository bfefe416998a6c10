//! The keys of one primary that are still to be copied.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_core::collection::Kind;
use kv_core::key::Key;
use redis::cmd;

use super::changes::Changes;
use super::target::{Target, WriteResult, is_temporary};
use crate::databases::{database_of, describe, key_of};
use crate::exit::CliError;
use crate::import::compare::kind;
use crate::import::dataset::Found;
use crate::import::entry::{Data, Value};
use crate::import::redis::reader::{Reader, Scan};
use crate::import::redis::server::{Endpoint, Error, reply};
use crate::import::writer::Outcome;
use crate::output::note;

/// These commands change a stream without an invalidation message.
const GROUP_COMMANDS: &[&str] = &["xack", "xautoclaim", "xclaim", "xdelex", "xgroup", "xnack", "xreadgroup", "xsetid"];
const GROUP_INTERVAL: Duration = Duration::from_secs(1);
/// A key that keeps changing is copied at no more than this rate, so that it leaves time for the others.
const KEY_BYTES_PER_SECOND: f64 = (2 << 20) as f64;
const COOLDOWN_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A write with an unknown outcome may take effect after its retry, so its key is copied once more after this time.
const RECHECK_DELAY: Duration = Duration::from_secs(10);
const PAGE_KEYS: usize = 500;
/// Bounds the duration of one round.
const ROUND_KEYS_MAX: usize = 100_000;
const SCANNED_KEYS_MIN: usize = 10_000;
const FAILED_KEYS_MAX: usize = 10_000;

/// The keys whose last writes had unknown outcomes, and when to copy them again. They outlive a connection.
pub type Rechecks = HashMap<Key, Instant>;

pub struct Shard {
    pub reader: Reader,
    changes: Changes,
    /// All earlier changes are copied or in `due`.
    collected: Instant,
    /// Each key with a time before its first change that the cluster lacks.
    due: BTreeMap<Key, Instant>,
    /// The earliest time of a key's next copy.
    cooldowns: HashMap<Key, Instant>,
    pub scans: VecDeque<(u32, Scan)>,
    streams: BTreeSet<Key>,
    /// The calls of [`GROUP_COMMANDS`] that the copies of the streams include, and when they were counted.
    group_calls: (u64, Instant),
    /// The keys that the cluster cannot store as they are.
    pub failed: BTreeMap<Key, String>,
}

impl Shard {
    pub fn new(mut reader: Reader, endpoint: &Endpoint) -> Result<Shard, CliError> {
        let (address, now) = (reader.server.address.clone(), Instant::now());
        let subscriber = endpoint.connect(&address)?;
        let changes = reader.check().and_then(|()| match &reader.latest {
            info if let Some(refusal) = &info.refusal => Err(Error::Reply(refusal.clone())),
            info if info.is_replica() => Err(Error::unusable("it is a replica, which may lag", "Follow its primary.")),
            info if !info.has_keyspace || info.commands().next().is_none() => Err(Error::unusable(
                "its INFO lacks the sections keyspace and commandstats, without which changes could be missed",
                "Stop its writers, and import without --follow.",
            )),
            _ => Changes::listen(subscriber),
        });
        let (changes, group_calls) =
            (changes.map_err(|it| it.fatal(&address))?, (reader.latest.calls(GROUP_COMMANDS), now));
        let (due, cooldowns, scans, streams, failed) = Default::default();
        Ok(Shard { reader, changes, collected: now, due, cooldowns, scans, streams, group_calls, failed })
    }

    pub fn fatal(&self, error: Error) -> CliError {
        error.fatal(&self.reader.server.address)
    }

    /// The cluster has every change from before this time, once the scans have ended.
    pub fn current_as_of(&self) -> Instant {
        self.due.values().copied().fold(self.collected.min(self.group_calls.1), Instant::min)
    }

    pub fn backlog(&self) -> usize {
        self.due.len()
    }

    pub fn has_room(&self) -> bool {
        self.due.len() < ROUND_KEYS_MAX
    }

    pub fn mark(&mut self, key: Key) {
        self.due.entry(key).or_insert(self.collected);
    }

    /// Queues the keys that have changed, and updates the server's `INFO`. Returns whether there may have been any.
    pub fn collect(&mut self, databases: &BTreeSet<u32>, is_draining: bool) -> Result<bool, Error> {
        if !self.has_room() {
            return self.reader.check().map(|()| true);
        }
        let (now, names) = (Instant::now(), self.changes.take(&mut self.reader.server)?);
        self.reader.check()?;
        let (has_names, calls) = (!names.is_empty(), self.reader.latest.calls(GROUP_COMMANDS));
        for name in names.into_iter().map(Bytes::from) {
            databases.iter().for_each(|database| self.mark(key_of(*database, name.clone())));
        }
        let (known_calls, counted) = self.group_calls;
        if calls == known_calls || self.streams.is_empty() {
            self.group_calls = (calls, now);
        } else if is_draining || now - counted >= GROUP_INTERVAL {
            self.streams.iter().for_each(|key| _ = self.due.entry(key.clone()).or_insert(counted));
            self.group_calls = (calls, now);
        }
        self.collected = now;
        Ok(has_names || calls != known_calls)
    }

    /// Queues the next keys of the scans: at least as many as have changed, so that the scans end under any load.
    pub fn scan(&mut self) -> Result<(), Error> {
        let end = ROUND_KEYS_MAX.min(self.due.len() + self.due.len().max(SCANNED_KEYS_MIN));
        while let Some((database, scan)) = self.scans.front_mut().filter(|_| self.due.len() < end) {
            let database = *database;
            self.reader.server.select(database)?;
            match self.reader.scan(scan)? {
                Some(names) => names.into_iter().for_each(|name| self.mark(key_of(database, name))),
                None => _ = self.scans.pop_front(),
            }
        }
        Ok(())
    }

    /// Queues the keys that belong on this server, unless they exist there and `only_missing` is set.
    pub fn mark_own(&mut self, keys: &[Key], only_missing: bool) -> Result<(), Error> {
        for page in keys.chunk_by(|one, other| one.bucket == other.bucket).flat_map(|keys| keys.chunks(PAGE_KEYS)) {
            self.reader.server.select(database_of(&page[0].bucket).unwrap_or(0))?;
            self.reader.server.send(page.iter().map(|key| cmd("EXISTS").arg(&key.name[..]).take()))?;
            for key in page {
                match reply(self.reader.server.receive::<bool>())? {
                    Ok(true) if only_missing => {}
                    Err(reason) if reason.starts_with("MOVED") => {}
                    _ => self.mark(key.clone()),
                }
            }
        }
        Ok(())
    }

    /// Copies the queued keys that are not cooling down, and returns their number.
    pub fn copy(&mut self, target: &mut Target, rechecks: &mut Rechecks, is_draining: bool) -> Result<usize, CliError> {
        let now = Instant::now();
        self.cooldowns.retain(|_, until| *until > now && !is_draining);
        let ready = self.due.keys().filter(|key| !self.cooldowns.contains_key(key));
        let keys = Vec::from_iter(ready.take(ROUND_KEYS_MAX).cloned());
        let mut pages = keys.chunk_by(|one, other| one.bucket == other.bucket).flat_map(|keys| keys.chunks(PAGE_KEYS));
        let read = pages.try_for_each(|page| self.start_writes(page, target, rechecks));
        let mut last_error = None;
        for result in target.flush()? {
            last_error = self.on_result(result, rechecks, now).or(last_error);
        }
        if let Some(error) = last_error {
            note(format_args!("warning: retrying writes: {error}"));
            std::thread::sleep(RETRY_DELAY);
        }
        if self.failed.len() > FAILED_KEYS_MAX {
            return Err(CliError::Usage(format!("more than {FAILED_KEYS_MAX} keys cannot be copied; see --check")));
        }
        read.map(|()| keys.len())
    }

    fn start_writes(&mut self, keys: &[Key], target: &mut Target, rechecks: &mut Rechecks) -> Result<(), CliError> {
        let (Shard { reader, cooldowns, streams, .. }, mut skipped, mut written) = (&mut *self, vec![], Ok(()));
        let mut emit = |key: Key, found| {
            let value = match found {
                Found::Value(Value { data: Data::Collection(contents), .. }) if contents.is_vacant(0) => None,
                Found::Value(value) => Some(value),
                // Unlike a delete, an expired value leaves a tombstone even if no replica that answers has the key.
                Found::Gone => rechecks
                    .contains_key(&key)
                    .then(|| Value { data: Data::String { bytes: Bytes::new(), metadata: None }, expires_ms: Some(0) }),
                Found::Skipped(reason) => {
                    rechecks.remove(&key);
                    skipped.push((key, reason));
                    return true;
                }
            };
            let (bytes, kind) = value.as_ref().map_or((0, None), |value| (value.data.bytes(), kind(&value.data)));
            _ = if kind == Some(Kind::Stream) { streams.insert(key.clone()) } else { streams.remove(&key) };
            let cooldown = Duration::from_secs_f64(bytes as f64 / KEY_BYTES_PER_SECOND);
            cooldowns.extend((cooldown >= COOLDOWN_MIN).then(|| (key.clone(), Instant::now() + cooldown)));
            written = target.write(key, value);
            written.is_ok()
        };
        let selected = reader.server.select(database_of(&keys[0].bucket).unwrap_or(0));
        let read =
            selected.and_then(|()| reader.read_keys(keys.iter().map(|key| key.name.to_vec()).collect(), &mut emit));
        read.map_err(|error| self.fatal(error))?;
        skipped.into_iter().for_each(|(key, reason)| self.fail(key, reason));
        written
    }

    /// Returns the error if the write will be retried.
    fn on_result(&mut self, (key, result): WriteResult, rechecks: &mut Rechecks, began: Instant) -> Option<CliError> {
        if result.as_ref().is_err_and(|error| error.outcome_unknown()) {
            rechecks.insert(key.clone(), Instant::now() + RECHECK_DELAY);
        }
        match result.map_err(CliError::from) {
            // The cluster still has the old value, which the next round deletes or renews.
            Ok(Outcome::Expired) => return None,
            Ok(_) => _ = (self.due.remove(&key), self.failed.remove(&key)),
            Err(error) if is_temporary(error.exit()) => return Some(error),
            Err(error) => self.fail(key.clone(), error.to_string()),
        }
        if rechecks.get(&key).is_some_and(|due| *due <= began) {
            rechecks.remove(&key);
        }
        None
    }

    fn fail(&mut self, key: Key, reason: String) {
        if !self.failed.contains_key(&key) {
            note(format_args!("skipped {}: {reason}", describe(&key)));
        }
        self.due.remove(&key);
        self.cooldowns.entry(key.clone()).or_insert(Instant::now() + GROUP_INTERVAL);
        self.failed.insert(key, reason);
    }
}
