//! Slow requests: the entries of `SLOWLOG`, the lines in the node's log, and each command's slowest recent request.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kv_core::key::Key;
use kv_core::sort::ColdSort;
use kv_core::sync::lock;
use kv_wire::workload::{ClientIdentity, SlowRequest};

use super::ROWS_MAX;
use crate::runtime::env::Moment;

/// The limit of `slowlog-max-len`. An entry has at most about 7 kB.
pub const ENTRIES_MAX: usize = 10_000;
const DEFAULT_ENTRIES: usize = 128;
const PEAK_US_MIN: u64 = 1000;
const PEAK_LIFETIME: Duration = Duration::from_secs(60);
const LINES_PER_S_MAX: u32 = 10;

/// The duration of a command's slowest recent request, in microseconds.
pub type Peak = Arc<AtomicU64>;

#[derive(Debug)]
pub struct SlowEntry {
    pub command: &'static str,
    /// The first key.
    pub key: Option<Key>,
    /// The command and its arguments, shortened and without secrets.
    pub words: Vec<Bytes>,
    /// Whether `words` concern only `key`.
    pub is_single_key: bool,
    pub client: Arc<ClientIdentity>,
    pub address: SocketAddr,
    pub duration_us: u64,
    pub ended: Moment,
}

#[derive(Debug, Default)]
pub struct SlowLog {
    entry_us_min: AtomicU64,
    line_us_min: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// With their IDs, newest first.
    entries: VecDeque<(u64, Arc<SlowEntry>)>,
    capacity: usize,
    next_id: u64,
    peaks: Vec<(Peak, Arc<SlowEntry>)>,
    /// The requests of this second that were slow enough for a log line.
    lines: u32,
}

impl SlowLog {
    pub(crate) fn configure(&self, slow_request_ms: u64) {
        let threshold_us = slow_request_ms.saturating_mul(1000);
        self.line_us_min.store(threshold_us, Relaxed);
        self.entry_us_min.store(threshold_us, Relaxed);
        self.set_capacity(DEFAULT_ENTRIES);
    }

    /// Whether the request should be passed to [`SlowLog::add`].
    #[inline]
    pub fn is_slow(&self, duration_us: u64, peak: &Peak) -> bool {
        exceeds(duration_us, peak) || duration_us >= self.entry_us_min.load(Relaxed).min(self.line_us_min.load(Relaxed))
    }

    pub fn add(&self, entry: SlowEntry, peak: &Peak) {
        let (entry, mut state) = (Arc::new(entry), lock(&self.state));
        let State { entries, capacity, next_id, peaks, lines } = &mut *state;
        if exceeds(entry.duration_us, peak) {
            peak.store(entry.duration_us, Relaxed);
            peaks.retain(|(other, _)| !Arc::ptr_eq(other, peak));
            peaks.push((peak.clone(), entry.clone()));
        }
        if entry.duration_us >= self.entry_us_min.load(Relaxed) {
            entries.push_front((*next_id, entry.clone()));
            entries.truncate(*capacity);
            *next_id += 1;
        }
        if entry.duration_us >= self.line_us_min.load(Relaxed) {
            *lines = lines.saturating_add(1);
            if *lines <= LINES_PER_S_MAX {
                drop(state);
                log::warn!("{entry}");
            }
        }
    }

    /// -1 if no request gets an entry.
    pub fn threshold_us(&self) -> i64 {
        self.entry_us_min.load(Relaxed).cast_signed()
    }

    pub fn set_threshold_us(&self, threshold_us: i64) {
        self.entry_us_min.store(threshold_us.cast_unsigned(), Relaxed);
    }

    pub fn capacity(&self) -> usize {
        lock(&self.state).capacity
    }

    pub fn set_capacity(&self, capacity: usize) {
        let mut state = lock(&self.state);
        state.capacity = capacity;
        state.entries.truncate(capacity);
    }

    /// The newest entries with their IDs.
    pub fn entries(&self, count: usize) -> Vec<(u64, Arc<SlowEntry>)> {
        lock(&self.state).entries.iter().take(count).cloned().collect()
    }

    pub fn count(&self) -> usize {
        lock(&self.state).entries.len()
    }

    pub fn clear(&self) {
        lock(&self.state).entries.clear();
    }

    pub(super) fn slowest(&self) -> Vec<SlowRequest> {
        let peaks = &mut lock(&self.state).peaks;
        peaks.cold_sort_by_key(|(_, entry)| Reverse(entry.duration_us));
        Vec::from_iter(peaks.iter().take(ROWS_MAX).map(|(_, entry)| SlowRequest {
            command: entry.command_and_script(),
            key: entry.key.clone(),
            client: ClientIdentity::clone(&entry.client),
            address: entry.address,
            duration_us: entry.duration_us,
            age_ms: entry.ended.elapsed().as_millis() as u64,
        }))
    }

    pub(super) fn expire(&self) {
        let mut state = lock(&self.state);
        let expired = state.peaks.extract_if(.., |(_, entry)| entry.ended.elapsed() > PEAK_LIFETIME);
        expired.for_each(|(peak, _)| peak.store(0, Relaxed));
        let suppressed = std::mem::take(&mut state.lines).saturating_sub(LINES_PER_S_MAX);
        drop(state);
        if suppressed > 0 {
            log::warn!("{suppressed} more slow requests were not logged");
        }
    }
}

#[inline]
fn exceeds(duration_us: u64, peak: &Peak) -> bool {
    duration_us >= PEAK_US_MIN && duration_us > peak.load(Relaxed)
}

impl SlowEntry {
    fn command_and_script(&self) -> String {
        match (self.command, self.words.get(1)) {
            ("evalsha" | "evalsha_ro" | "fcall" | "fcall_ro", Some(script)) => {
                format!("{} {}", self.command, script.escape_ascii())
            }
            _ => self.command.into(),
        }
    }
}

/// The log line. It has no key or argument, which may be secret: `SLOWLOG` shows those to a permitted user.
impl fmt::Display for SlowEntry {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let ClientIdentity { api, user, name, .. } = &*self.client;
        write!(f, "slow {} request: {}", api.name(), self.command.to_uppercase())?;
        if let Some(key) = &self.key {
            write!(f, " in bucket {}", key.bucket.escape_ascii())?;
        }
        let user = user.as_deref().unwrap_or("-").escape_debug();
        write!(f, " took {} ms; from={} user={user} name={name:?}", self.duration_us / 1000, self.address)
    }
}
