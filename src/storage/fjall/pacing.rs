//! Rate-limits compactions, as RocksDB and Cassandra do.
//!
//! `lsm-tree` compacts at full speed, which takes a core and much of the disk's bandwidth for seconds and makes journal
//! fsyncs several times slower. This module installs a compaction filter that keeps every record but sleeps after each
//! millisecond, for as long as the [load](super::load) allows.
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

use lsm_tree::Error as LsmError;
use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use super::load::SHARE_BUSY_MAX;
use super::major::MajorCompaction;
use super::space_budget::SpaceBudget;
use super::throttle::YOUNG_RUNS_HIGH;

/// How long a compaction runs between two pauses.
const STEP: Duration = Duration::from_millis(1);
const SPACE_POLL: Duration = Duration::from_millis(8);
/// After waiting this long for space in total, a compaction may use the configured reserve.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long a shutdown waits for a compaction that can be aborted.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A major compaction, which keeps others from merging level 0, is aborted at this many runs.
const YOUNG_RUNS_ABORT: usize = YOUNG_RUNS_HIGH * 2 / 3;

thread_local! {
    static IS_ABORTABLE: Cell<bool> = const { Cell::new(false) };
}

/// Runs a compaction that a shutdown may abort.
pub(super) fn abortable<T>(compact: impl FnOnce() -> T) -> T {
    IS_ABORTABLE.set(true);
    let result = compact();
    IS_ABORTABLE.set(false);
    result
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
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> Result<Verdict, LsmError> {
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
        // Before the first record, `lsm-tree` may still hold locks that a flush needs.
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
        assert!(super::super::major::compact(&space.tree, u64::MAX, 0).is_err());
        let files = std::fs::read_dir(space.path().join("tables")).unwrap().count();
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
