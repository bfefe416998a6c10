//! Rate-limits compactions, as RocksDB and Cassandra do.
//!
//! Fjall compacts at full speed, which takes a core and much of the disk's bandwidth for seconds and makes journal
//! fsyncs several times slower. This module installs a compaction filter that keeps every record but sleeps every few
//! milliseconds. It stops sleeping when level-0 runs pile up, since every read must search those.
//!
//! A compaction also waits while the [`SpaceBudget`] has no space for it, because a write to a full disk would poison
//! the engine. One that was started to [reclaim space](super::reclaim) is aborted instead, and also before it would
//! stall writes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use ::fjall::{AbstractTree, Keyspace, LsmError};

use super::YOUNG_RUNS_MAX;
use super::major::MajorCompaction;
use super::space_budget::SpaceBudget;

/// How long a compaction runs between two pauses.
const STEP: Duration = Duration::from_millis(2);
const PAUSE: Duration = Duration::from_millis(8);
/// After waiting this long for space in total, a compaction may use the configured reserve.
const PATIENCE: Duration = Duration::from_secs(2);
/// Pauses stop at this many level-0 runs. Fjall starts compacting at four.
const YOUNG_RUNS_URGENT: usize = 8;
/// A major compaction, which keeps fjall from merging level 0, is aborted at this many runs.
const YOUNG_RUNS_ABORT: usize = YOUNG_RUNS_MAX * 2 / 3;

#[derive(Clone)]
pub(super) struct CompactionPacer {
    budget: Arc<SpaceBudget>,
    /// The most level-0 runs in any space.
    young_runs: Arc<AtomicUsize>,
    is_closing: Arc<AtomicBool>,
}

impl CompactionPacer {
    pub fn new(budget: Arc<SpaceBudget>) -> CompactionPacer {
        CompactionPacer { budget, young_runs: Arc::default(), is_closing: Arc::default() }
    }

    /// Checks whether compaction is falling behind. Call it every few milliseconds.
    pub fn poll(&self, spaces: &[Keyspace]) {
        let young_runs = spaces.iter().map(|space| space.tree.l0_run_count()).max();
        self.young_runs.store(young_runs.unwrap_or(0), Ordering::Relaxed);
    }

    /// Ends all pauses, because shutdown waits for the compactions to finish or abort.
    pub fn hurry(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Blocks until there is space to continue. `waited` is the compaction's total wait so far. Fails if there is no
    /// space and waiting is not allowed.
    fn wait_for_room(&self, may_wait: bool, waited: &mut Duration) -> io::Result<()> {
        let has_room = |waited| match waited < PATIENCE {
            true => self.budget.bytes_for_merges() > 0,
            false => self.budget.bytes_for_the_last_merge() > 0,
        };
        while !has_room(*waited) {
            if !may_wait || self.is_closing.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            thread::sleep(PAUSE);
            *waited += PAUSE;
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
        let is_closing = self.pacer.is_closing.load(Ordering::Relaxed);
        let young_runs = self.pacer.young_runs.load(Ordering::Relaxed);
        if self.major.is_some() && (is_closing || young_runs >= YOUNG_RUNS_ABORT) {
            return Err(io::Error::other("postponed for a shutdown or for new writes; no data is affected"));
        }
        self.pacer.wait_for_room(self.major.is_none(), &mut self.waited)?;
        let blocks_others = self.major.as_mut().is_some_and(MajorCompaction::blocks_others);
        if !(is_first || is_closing || blocks_others || young_runs >= YOUNG_RUNS_URGENT) {
            thread::sleep(PAUSE);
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
    use std::sync::atomic::AtomicU64;

    use ::fjall::{Database, KeyspaceCreateOptions};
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
