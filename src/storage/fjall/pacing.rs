//! Rate-limits compactions, as RocksDB and Cassandra do.
//!
//! Fjall compacts at full speed, which takes a core and much of the disk's bandwidth for seconds and makes journal
//! fsyncs several times slower. This module installs a compaction filter that keeps every record but sleeps every few
//! milliseconds. It stops sleeping when level-0 runs pile up, since every read must search those.
//!
//! A compaction also waits while the [`SpaceBudget`] has no space for it, because a write to a full disk would poison
//! the engine. One that was started to [reclaim space](super::reclaim) is aborted instead.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use ::fjall::{AbstractTree, Keyspace, LsmError};

use super::reclaim;
use super::space_budget::SpaceBudget;

/// How long a compaction runs between two pauses.
const STEP: Duration = Duration::from_millis(2);
const PAUSE: Duration = Duration::from_millis(8);
/// After waiting this long for space in total, a compaction may use the configured reserve.
const PATIENCE: Duration = Duration::from_secs(2);
/// Pauses stop at this many level-0 runs. Fjall starts compacting at four.
const YOUNG_RUNS_URGENT: usize = 8;

#[derive(Clone)]
pub(super) struct CompactionPacer {
    budget: Arc<SpaceBudget>,
    is_urgent: Arc<AtomicBool>,
    is_closing: Arc<AtomicBool>,
}

impl CompactionPacer {
    pub fn new(budget: Arc<SpaceBudget>) -> CompactionPacer {
        CompactionPacer { budget, is_urgent: Arc::default(), is_closing: Arc::default() }
    }

    /// Checks whether compaction is falling behind. Call it every few milliseconds.
    pub fn poll(&self, spaces: &[Keyspace]) {
        let is_behind = spaces.iter().any(|space| space.tree.l0_run_count() >= YOUNG_RUNS_URGENT);
        self.is_urgent.store(is_behind, Ordering::Relaxed);
    }

    /// Ends all pauses, because shutdown waits for the compactions to finish or abort.
    pub fn hurry(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Blocks until there is space to continue. `waited` is the compaction's total wait so far. Fails if there is no
    /// space and waiting is not allowed, or if a reclaiming compaction meets a shutdown.
    fn wait_for_room(&self, may_wait: bool, waited: &mut Duration) -> io::Result<()> {
        if !may_wait && self.is_closing.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::Interrupted.into());
        }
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
        let may_wait = !reclaim::is_this_thread();
        Box::new(PacingFilter { pacer: self.clone(), resumed: None, may_wait, waited: Duration::ZERO })
    }
}

/// The filter of one compaction.
struct PacingFilter {
    pacer: CompactionPacer,
    /// The end of the last pause; `None` before the first record.
    resumed: Option<Instant>,
    /// Whether to wait for space instead of aborting.
    may_wait: bool,
    waited: Duration,
}

impl CompactionFilter for PacingFilter {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        if self.resumed.is_none_or(|resumed| resumed.elapsed() >= STEP) {
            self.pacer.wait_for_room(self.may_wait, &mut self.waited).map_err(LsmError::Io)?;
            let may_pause =
                [&self.pacer.is_urgent, &self.pacer.is_closing].iter().all(|no| !no.load(Ordering::Relaxed));
            if may_pause && self.resumed.is_some() {
                thread::sleep(PAUSE);
            }
            self.resumed = Some(Instant::now());
        }
        Ok(Verdict::Keep)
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
