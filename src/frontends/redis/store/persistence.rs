//! What `kv-server redis` and its connections share about dumps.
//!
//! The connections queue [`Job`]s and report the [`State`]. The server runs the jobs one at a time.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs::File;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::runtime::env::Moment;
use kv_transactions::{Group, Transactions};
use tokio::sync::{Notify, RwLock, oneshot};
use xxhash_rust::xxh3::xxh3_64;

/// A save is due once this much time has passed since the last one, with this many changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SavePoint {
    pub seconds: u64,
    pub changes: u64,
}

#[derive(Default)]
pub struct Settings {
    /// Why the server may replace no file.
    pub refusal: Option<&'static str>,
    /// Signals a new job.
    pub has_job: Notify,
    /// `MOVE` and `FLUSHALL` hold it for reading, and a save for writing while it takes its snapshots. A dump could
    /// otherwise have only a part of such a command.
    pub moves: Arc<RwLock<()>>,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub save_points: Vec<SavePoint>,
    pub is_aof_enabled: bool,
    /// From `SHUTDOWN SAVE` or `SHUTDOWN NOSAVE`.
    pub saves_at_stop: Option<bool>,
    pub jobs: VecDeque<Job>,
    /// The start of the running save, and whether it writes an AOF.
    pub running: Option<(Moment, bool)>,
    pub rdb: History,
    pub aof: History,
    pub last_save_s: u64,
    pub loaded_keys: u64,
    /// What the dump holds, if that is known.
    pub saved: Option<Position>,
    writes: WriteCount,
}

#[derive(Default)]
pub struct History {
    pub count: u64,
    pub has_failed: bool,
    pub duration: Option<Duration>,
    pub bytes: u64,
}

/// Identifies the data at one moment.
#[derive(Clone, Copy)]
pub struct Position {
    /// See `keys_digest`.
    pub keys: Option<u64>,
    function_changes: u64,
    writes: u64,
}

/// Continues after `CONFIG RESETSTAT`.
#[derive(Default)]
struct WriteCount {
    total: u64,
    last_reading: u64,
    read: Option<Box<dyn Fn() -> u64 + Send>>,
}

/// An error says what went wrong.
pub type Responder<T> = oneshot::Sender<Result<T, String>>;

pub enum Job {
    Save {
        /// Also with `appendonly no`.
        writes_aof: bool,
        /// Dropped as soon as later writes cannot get into the dump.
        opening: Option<oneshot::Sender<Infallible>>,
        done: Option<Responder<()>>,
    },
    /// Writes a dump to a file without a name, and returns it with its length.
    Export(Responder<(File, u64)>),
}

/// How a connection ends after the reply of its current command.
pub enum Ending {
    Close,
    SendFile(File, u64),
}

impl SavePoint {
    /// Those of Redis 7.
    pub const DEFAULTS: [SavePoint; 3] = [
        SavePoint { seconds: 3600, changes: 1 },
        SavePoint { seconds: 300, changes: 100 },
        SavePoint { seconds: 60, changes: 10_000 },
    ];

    pub fn parse(text: &str) -> Option<Vec<SavePoint>> {
        let numbers = text.split_whitespace().map(|word| word.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let (pairs, []) = numbers.as_chunks() else { return None };
        Some(pairs.iter().map(|&[seconds, changes]| SavePoint { seconds, changes }).collect())
    }
}

impl Settings {
    pub fn new(refusal: Option<&'static str>) -> Settings {
        Settings { refusal, ..Settings::default() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub fn request(&self, job: Job) {
        self.state().jobs.push_back(job);
        self.has_job.notify_one();
    }
}

impl State {
    /// Whether a save is running or about to.
    pub fn is_saving(&self) -> bool {
        self.running.is_some() || self.jobs.iter().any(|job| matches!(job, Job::Save { .. }))
    }

    pub fn position(&mut self, node: &NodeHandle) -> Position {
        let count = &mut self.writes;
        let reading = count.read.as_ref().map_or(0, |read| read());
        count.total += reading.checked_sub(count.last_reading).unwrap_or(reading);
        count.last_reading = reading;
        let function_changes = node.redis.function_changes.load(SeqCst);
        Position { keys: keys_digest(node), function_changes, writes: count.total }
    }

    /// Zero if the dump has the current data. Otherwise the number of write commands since then, and at least one.
    pub fn changes(&mut self, node: &NodeHandle) -> u64 {
        let current = self.position(node);
        let Some(saved) = self.saved else { return current.writes.max(1) };
        let writes = current.writes - saved.writes;
        // The other nodes may be taking writes that do not reach this one.
        let is_cut_off = node.ring.load().ring.members().len() > 1 && !node.lease.is_held(node.env.boot_time());
        if is_cut_off || current.keys != saved.keys || current.function_changes != saved.function_changes {
            writes.max(1)
        } else if current.keys.is_some() {
            0
        } else {
            writes
        }
    }

    /// `read` returns the number of write commands since the last `CONFIG RESETSTAT`.
    pub(crate) fn set_write_counter(&mut self, read: Box<dyn Fn() -> u64 + Send>) {
        self.writes.read = Some(read);
    }
}

/// The shards of all databases, or `None` if one is not transactional.
pub fn groups(node: &NodeHandle) -> Option<Vec<Arc<Group>>> {
    let transactions = Transactions::of(node).ok()?;
    let view = node.ring.load();
    let mut groups = vec![];
    for name in view.buckets.configured().keys().filter(|name| view.buckets.database_of(name.as_bytes()).is_some()) {
        groups.extend(transactions.shards(name.as_bytes()).ok()?);
    }
    Some(groups)
}

/// Changes with every write to a database, and survives a restart. `None` if this node lacks a replica of one.
fn keys_digest(node: &NodeHandle) -> Option<u64> {
    let mut digest = 0;
    for group in groups(node)? {
        let (version, records) = group.applied_version()?;
        // A database that was never written to counts like one that does not exist yet.
        if version > 0 {
            digest ^= xxh3_64([group.id(), version, records].map(u64::to_le_bytes).as_flattened());
        }
    }
    Some(digest)
}

/// Returns whether a [`Position`] from now on includes every write that has been acknowledged.
pub async fn catch_up(node: &NodeHandle) -> bool {
    let Some(groups) = groups(node) else { return false };
    let results = futures_util::future::join_all(groups.iter().map(Group::catch_up)).await;
    results.into_iter().all(|has_caught_up| has_caught_up)
}
