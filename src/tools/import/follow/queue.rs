//! The keys that are still to be copied.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_cli_runtime::{CliError, note};
use kv_core::collection::Kind;
use kv_core::key::Key;

use super::target::{Rechecks, Target, WriteResult, is_temporary};
use crate::compare::kind;
use crate::databases::describe;
use crate::dataset::Found;
use crate::entry::{Data, Value};
use crate::redis::primaries::Primaries;
use crate::writer::Outcome;

const GROUP_INTERVAL: Duration = Duration::from_secs(1);
/// A key that keeps changing is copied at no more than this rate, so that it leaves time for the others.
const KEY_BYTES_PER_SECOND: f64 = (2 << 20) as f64;
const COOLDOWN_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A write with an unknown outcome may take effect after its retry, so its key is copied once more after this time.
const RECHECK_DELAY: Duration = Duration::from_secs(10);
/// Bounds the duration of one round.
const ROUND_KEYS_MAX: usize = 100_000;
const FAILED_KEYS_MAX: usize = 10_000;

pub struct Queue {
    /// All earlier changes are copied or in `due`.
    collected: Instant,
    /// Each key with a time before its first change that the cluster lacks.
    due: BTreeMap<Key, Instant>,
    /// The earliest time of a key's next copy.
    cooldowns: HashMap<Key, Instant>,
    streams: BTreeSet<Key>,
    /// The calls of consumer group commands that the copies of the streams include, and when they were counted.
    group_calls: (u64, Instant),
    /// The keys that the cluster cannot store as they are.
    pub failed: BTreeMap<Key, String>,
}

impl Queue {
    pub fn new(group_calls: u64) -> Queue {
        Queue {
            collected: Instant::now(),
            due: BTreeMap::new(),
            cooldowns: HashMap::new(),
            streams: BTreeSet::new(),
            group_calls: (group_calls, Instant::now()),
            failed: BTreeMap::new(),
        }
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

    pub fn add(&mut self, keys: impl IntoIterator<Item = Key>) {
        for key in keys {
            self.due.entry(key).or_insert(self.collected);
        }
    }

    pub fn retry_failed(&mut self) {
        self.add(Vec::from_iter(self.failed.keys().cloned()));
    }

    /// Queues the keys that changed before `as_of`, and extends them by the streams whose groups may have changed.
    pub fn add_changes(&mut self, changed: &mut Vec<Key>, group_calls: u64, as_of: Instant, is_draining: bool) {
        self.add(changed.iter().cloned());
        let (known_calls, counted) = self.group_calls;
        if group_calls == known_calls || self.streams.is_empty() {
            self.group_calls = (group_calls, as_of);
        } else if is_draining || as_of - counted >= GROUP_INTERVAL {
            for key in &self.streams {
                self.due.entry(key.clone()).or_insert(counted);
                changed.push(key.clone());
            }
            self.group_calls = (group_calls, as_of);
        }
        self.collected = as_of;
    }

    /// Copies the queued keys that are not cooling down, and returns their number.
    pub fn copy(&mut self, source: &mut Primaries, target: &mut Target, is_draining: bool) -> Result<usize, CliError> {
        let now = Instant::now();
        self.cooldowns.retain(|_, until| *until > now && !is_draining);
        let ready = self.due.keys().filter(|key| !self.cooldowns.contains_key(key));
        let keys = Vec::from_iter(ready.take(ROUND_KEYS_MAX).cloned());
        let read = self.start_writes(&keys, source, target);
        let mut last_error = None;
        for result in target.flush()? {
            last_error = self.on_result(result, &mut target.rechecks, now).or(last_error);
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

    fn start_writes(&mut self, keys: &[Key], source: &mut Primaries, target: &mut Target) -> Result<(), CliError> {
        let Queue { cooldowns, streams, .. } = self;
        let mut skipped = vec![];
        let mut absent = vec![];
        let mut written = Ok(());
        let mut emit = |key: Key, found| {
            let value = match found {
                Found::Value(Value { data: Data::Collection(contents), .. }) if contents.is_vacant(0) => None,
                Found::Value(value) => Some(value),
                Found::Gone if !target.accepts_name(&key) => {
                    absent.push(key);
                    return true;
                }
                // Unlike a delete, an expired value leaves a tombstone even if no replica that answers has the key.
                Found::Gone => target
                    .rechecks
                    .contains_key(&key)
                    .then(|| Value { data: Data::String { bytes: Bytes::new(), metadata: None }, expires_ms: Some(0) }),
                Found::Skipped(reason) => {
                    target.rechecks.remove(&key);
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
        source.read(keys, &mut emit)?;
        for key in absent {
            self.due.remove(&key);
            self.failed.remove(&key);
        }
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
