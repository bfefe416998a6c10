//! Rate-limits compactions, as RocksDB and Cassandra do.
//!
//! Fjall compacts at full speed, which takes a core and much of the disk's bandwidth for seconds and makes journal
//! fsyncs several times slower. This module installs a compaction filter that keeps every record but sleeps after each
//! millisecond. Compaction's share of the time rises with the backlog and with the rate at which writes add to it, so
//! what a bulk load leaves behind is compacted slowly while there are requests.
//!
//! A compaction also waits while the [`SpaceBudget`] has no space for it, because a write to a full disk would poison
//! the engine. One that was started to [reclaim space](super::reclaim) is aborted instead, and also before it would
//! stall writes.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use ::fjall::LsmError;
use ::fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};

use super::major::MajorCompaction;
use super::space_budget::SpaceBudget;
use super::store::Store;
use super::throttle::YOUNG_RUNS_MAX;

/// How long a compaction runs between two pauses.
const STEP: Duration = Duration::from_millis(1);
/// While the engine serves requests, compactions run for at least this share of the time per core, up to a limit.
const SHARE_PER_CORE: f64 = 0.0125;
const SHARE_BUSY_MAX: f64 = 0.2;
const SHARE_IDLE: f64 = 0.5;
/// An engine with fewer reads and batches than this counts as idle.
const IDLE_OPERATIONS_PER_S: f64 = 50.0;
/// Compactions do not pause if the current writes would reach the limit of the backlog within this time.
const HORIZON: Duration = Duration::from_secs(60);
/// The time over which the rate of writes is averaged.
const RATE_WINDOW: Duration = Duration::from_millis(200);
const SPACE_POLL: Duration = Duration::from_millis(8);
/// After waiting this long for space in total, a compaction may use the configured reserve.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a compaction that can be aborted.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A major compaction, which keeps others from merging level 0, is aborted at this many runs.
const YOUNG_RUNS_ABORT: usize = YOUNG_RUNS_MAX * 2 / 3;

thread_local! {
    static IS_ABORTABLE: Cell<bool> = const { Cell::new(false) };
}

/// Runs a compaction that a shutdown may abort. On one of fjall's workers, that would poison the database.
pub(super) fn abortable<T>(compact: impl FnOnce() -> T) -> T {
    IS_ABORTABLE.set(true);
    let result = compact();
    IS_ABORTABLE.set(false);
    result
}

/// Measures the requests, to decide how fast compactions must be.
pub(super) struct Load {
    measured: Instant,
    written_bytes: u64,
    operations: u64,
    throttled: u64,
    bytes_per_s: f64,
    share_min: f64,
    busy_share: f64,
}

impl Load {
    pub fn new() -> Load {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let (measured, busy_share) = (Instant::now(), (SHARE_PER_CORE * cores as f64).min(SHARE_BUSY_MAX));
        let (written_bytes, operations, throttled, bytes_per_s) = Default::default();
        Load { measured, written_bytes, operations, throttled, bytes_per_s, share_min: SHARE_IDLE, busy_share }
    }

    pub fn compaction_share(&mut self, store: &Store, young_runs: usize) -> f64 {
        let elapsed = self.measured.elapsed();
        if elapsed >= RATE_WINDOW {
            let (meter, throttled) = (store.meter.read(), store.throttle.batches());
            let (written_bytes, operations) =
                (meter.written, meter.batches + store.read_stats.reads.load(Ordering::Relaxed));
            let per_s = |count: u64| count as f64 / elapsed.as_secs_f64();
            let share_min = match per_s(operations - self.operations) < IDLE_OPERATIONS_PER_S {
                _ if throttled > self.throttled => 1.0,
                true => SHARE_IDLE,
                false => self.busy_share,
            };
            let bytes_per_s = per_s(written_bytes - self.written_bytes);
            *self = Load {
                measured: Instant::now(),
                written_bytes,
                operations,
                throttled,
                bytes_per_s,
                share_min,
                ..*self
            };
        }
        let room_bytes = YOUNG_RUNS_MAX.saturating_sub(young_runs) as u64 * store.memtables.typical_bytes;
        share(self.bytes_per_s, room_bytes).max(self.share_min)
    }
}

/// `room_bytes` is how much can be written before the backlog stops the writes. The square keeps the share low during
/// a short burst, such as a checkpoint.
fn share(bytes_per_s: f64, room_bytes: u64) -> f64 {
    if room_bytes == 0 { 1.0 } else { (bytes_per_s * HORIZON.as_secs_f64() / room_bytes as f64).min(1.0).powi(2) }
}

#[derive(Clone)]
pub(super) struct CompactionPacer {
    budget: Arc<SpaceBudget>,
    /// The most level-0 runs in any keyspace.
    young_runs: Arc<AtomicUsize>,
    pause_us: Arc<AtomicU64>,
    closed_at: Arc<OnceLock<Instant>>,
}

impl CompactionPacer {
    pub fn new(budget: Arc<SpaceBudget>) -> CompactionPacer {
        let (young_runs, pause_us, closed_at) = Default::default();
        let pacer = CompactionPacer { budget, young_runs, pause_us, closed_at };
        pacer.set_backlog(0, SHARE_BUSY_MAX);
        pacer
    }

    /// Lets compactions run for `share` of their time.
    pub fn set_backlog(&self, young_runs: usize, share: f64) {
        self.young_runs.store(young_runs, Ordering::Relaxed);
        self.pause_us.store(STEP.mul_f64(1.0 / share - 1.0).as_micros() as u64, Ordering::Relaxed);
    }

    /// Sleeps for the time between two steps.
    pub fn pause(&self) {
        if !self.is_closing() {
            thread::sleep(Duration::from_micros(self.pause_us.load(Ordering::Relaxed)));
        }
    }

    /// Ends all pauses, because shutdown waits for the compactions to finish or abort.
    pub fn close(&self) {
        self.closed_at.get_or_init(Instant::now);
    }

    pub fn is_closing(&self) -> bool {
        self.closed_at.get().is_some()
    }

    /// Blocks until there is space to continue. `waited` is the compaction's total wait so far. Fails if there is no
    /// space and waiting is not allowed.
    fn wait_for_room(&self, may_wait: bool, waited: &mut Duration) -> io::Result<()> {
        let has_room = |waited| match waited < PATIENCE {
            true => self.budget.bytes_for_merges() > 0,
            false => self.budget.bytes_for_the_last_merge() > 0,
        };
        while !has_room(*waited) {
            if !may_wait || self.is_closing() {
                return Err(io::ErrorKind::StorageFull.into());
            }
            thread::sleep(SPACE_POLL);
            *waited += SPACE_POLL;
        }
        Ok(())
    }
}

impl Factory for CompactionPacer {
    fn name(&self) -> &str {
        "pauses"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        let major = MajorCompaction::of_this_thread();
        Box::new(PacingFilter { pacer: self.clone(), resumed: None, major, waited: Duration::ZERO })
    }
}

/// The filter of one compaction.
struct PacingFilter {
    pacer: CompactionPacer,
    /// The end of the last pause; `None` before the first record.
    resumed: Option<Instant>,
    /// Set until a major compaction has finished.
    major: Option<MajorCompaction>,
    waited: Duration,
}

impl PacingFilter {
    fn pause(&mut self) -> io::Result<()> {
        let is_first = self.resumed.replace(Instant::now()).is_none();
        let is_closing = self.pacer.is_closing();
        let is_overdue =
            IS_ABORTABLE.get() && self.pacer.closed_at.get().is_some_and(|at| at.elapsed() > CLOSE_TIMEOUT);
        let young_runs = self.pacer.young_runs.load(Ordering::Relaxed);
        if is_overdue || self.major.is_some() && (is_closing || young_runs >= YOUNG_RUNS_ABORT) {
            return Err(io::Error::other("postponed for a shutdown or for new writes; no data is affected"));
        }
        self.pacer.wait_for_room(self.major.is_none(), &mut self.waited)?;
        let blocks_others = self.major.as_mut().is_some_and(MajorCompaction::blocks_others);
        if !(is_first || blocks_others) {
            self.pacer.pause();
        }
        self.resumed = Some(Instant::now());
        Ok(())
    }
}

impl CompactionFilter for PacingFilter {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        if self.resumed.is_none_or(|resumed| resumed.elapsed() >= STEP) {
            self.pause().map_err(LsmError::Io)?;
        }
        Ok(Verdict::Keep)
    }

    fn finish(mut self: Box<Self>) {
        self.major = None;
    }
}

impl Drop for PacingFilter {
    fn drop(&mut self) {
        // Before the first record, fjall may still hold locks that a flush needs.
        if let Some(major) = self.major.as_ref().filter(|_| self.resumed.is_some()) {
            major.delete_output();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ::fjall::{Database, Keyspace, KeyspaceCreateOptions};
    use rustix::time::{ClockId, clock_gettime};

    use super::*;

    /// The calling thread's CPU time.
    fn processor_time() -> Duration {
        clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
    }

    /// A database with a table to merge.
    fn written(path: &Path, pacer: CompactionPacer) -> (Database, Keyspace) {
        let pacer: Arc<dyn Factory> = Arc::new(pacer);
        let paced = Database::builder(path).with_compaction_filter_factories(Arc::new(move |_| Some(pacer.clone())));
        let database = paced.open().unwrap();
        let space = database.keyspace("objects", KeyspaceCreateOptions::default).unwrap();
        for number in 0..20_000u32 {
            space.insert(number.to_be_bytes(), [7; 500]).unwrap();
        }
        space.rotate_memtable_and_wait().unwrap();
        (database, space)
    }

    #[test]
    fn the_share_follows_the_writes_and_the_backlog() {
        const MIB: u64 = 1 << 20;
        let share = |mib_per_s: u64, room_mib: u64| share((mib_per_s * MIB) as f64, room_mib * MIB);
        assert_eq!([share(0, 100), share(1, 480), share(20, 600), share(0, 0)], [0.0, 1.0 / 64.0, 1.0, 1.0]);
        assert_eq!([share(5, 1200), share(5, 600), share(5, 300)], [0.0625, 0.25, 1.0]);
    }

    #[test]
    fn a_merge_pauses_for_most_of_the_time() {
        let dir = tempfile::tempdir().unwrap();
        let (_database, space) = written(dir.path(), CompactionPacer::new(Arc::new(SpaceBudget::of(|| u64::MAX, 0))));
        let (begun, before) = (Instant::now(), processor_time());
        space.major_compact().unwrap();
        let (took, worked) = (begun.elapsed(), processor_time() - before);
        assert!(worked > STEP && took > worked * 3 / 2, "{worked:?} of {took:?}");
    }

    #[test]
    fn a_merge_waits_for_room() {
        let dir = tempfile::tempdir().unwrap();
        let free = Arc::new(AtomicU64::new(0));
        let found = free.clone();
        let pacer = CompactionPacer::new(Arc::new(SpaceBudget::of(move || found.load(Ordering::Relaxed), 0)));
        let (_database, space) = written(dir.path(), pacer);
        let merged = thread::spawn(move || space.major_compact().is_ok());
        thread::sleep(Duration::from_millis(300));
        assert!(!merged.is_finished(), "it fills the disk");
        free.store(1 << 30, Ordering::Relaxed);
        assert!(merged.join().unwrap());
    }

    #[test]
    fn a_major_compaction_yields_to_writes_and_leaves_no_output() {
        let dir = tempfile::tempdir().unwrap();
        let pacer = CompactionPacer::new(Arc::new(SpaceBudget::of(|| u64::MAX, 0)));
        let (_database, space) = written(dir.path(), pacer.clone());
        pacer.young_runs.store(YOUNG_RUNS_ABORT, Ordering::Relaxed);
        assert!(super::super::major::compact(&space, 0).is_err());
        let files = std::fs::read_dir(super::super::tables_folder(&space)).unwrap().count();
        assert_eq!((files, space.len().unwrap()), (space.table_count(), 20_000));
    }

    /// A compaction frees space only when it ends, so waiting for space could last for ever.
    #[test]
    fn a_stalled_compaction_eventually_uses_the_reserve() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let budget = SpaceBudget::of(|| 100 * MIB, 256 * MIB);
        assert_eq!(budget.bytes_for_merges(), 0);
        let (_database, space) = written(dir.path(), CompactionPacer::new(Arc::new(budget)));
        space.major_compact().unwrap();
    }
}
