//! Slows writers down when they outrun flushes or compactions.
//!
//! The allowed rate falls steadily as the backlog grows, so heavy writers settle at the rate that the disk sustains,
//! and light ones never wait. Writes stop only at the limit of the backlog.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use kv_core::sync::lock;

use super::memtables::MemtableLimits;
use super::store::Store;
use super::view::View;
use crate::StorageError;

/// Throttling begins at this many level-0 runs, all of which a read must search.
const YOUNG_RUNS_THROTTLED: usize = 12;
/// Compactions aim to stay below this many. From here on, writes fail if the disk has no space for a compaction.
pub(super) const YOUNG_RUNS_HIGH: usize = 20;
/// Writes stop at this many.
pub(super) const YOUNG_RUNS_MAX: usize = 26;
/// Writes stop at this many full memtables in a keyspace.
const SEALED_MEMTABLES_MAX: usize = 2;
/// At that limit, the active memtable may still grow to this size. Otherwise even light writes would wait for a flush
/// if a nearly empty memtable is sealed meanwhile.
const GRACE_BYTES: u64 = 2 << 20;
/// A batch waits while the earlier ones are further ahead of the allowed rate than this.
const BURST_BYTES: f64 = (256 << 10) as f64;
/// Above this pressure, a megabyte delays the next batch by more than about a tenth of a second.
const BULK_PRESSURE_MAX: f64 = 0.25;
const POLL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Throttle {
    /// How far the writes are ahead of the allowed rate, and when that was computed.
    debt: Mutex<Option<(f64, Instant)>>,
    batches: AtomicU64,
    pauses: AtomicU64,
}

impl Throttle {
    /// Blocks until a batch of this size may be applied.
    pub fn admit(&self, store: &Store, bytes: u64) -> Result<(), StorageError> {
        let (mut debt, mut has_waited) = (lock(&self.debt), false);
        loop {
            store.check()?;
            let backlog = Backlog::measure(&store.view.load(), &store.memtables, bytes);
            let pressure = backlog.pressure();
            if pressure == 0.0 {
                *debt = None;
                return Ok(());
            }
            if store.integrity.blocked_runs(&store.view.load()) >= YOUNG_RUNS_HIGH {
                return Err(store.write_failed(std::io::Error::other("a damaged table prevents compactions")));
            }
            if (pressure >= 1.0 || backlog.runs >= YOUNG_RUNS_HIGH as f64) && store.budget.bytes_for_merges() == 0 {
                return Err(StorageError::DiskFull { path: store.path.clone(), bytes_free: store.budget.bytes_free() });
            }
            let (now, rate) = (Instant::now(), backlog.allowed_bytes_per_s(&store.memtables));
            let ahead = debt.map_or(0.0, |(ahead, at)| (ahead - rate * (now - at).as_secs_f64()).max(0.0));
            if pressure < 1.0 && ahead <= BURST_BYTES {
                *debt = Some((ahead + bytes as f64, now));
                return Ok(());
            }
            *debt = Some((ahead, now));
            self.batches.fetch_add(u64::from(!std::mem::replace(&mut has_waited, true)), Relaxed);
            self.pauses.fetch_add(1, Relaxed);
            thread::sleep(POLL);
            store.refresh();
        }
    }

    /// See [`crate::Engine::defer_bulk_write`].
    pub fn defer_bulk_write(&self, store: &Store) -> bool {
        let is_deferred = pressure(&store.view.load(), &store.memtables) > BULK_PRESSURE_MAX;
        self.pauses.fetch_add(is_deferred.into(), Relaxed);
        is_deferred
    }

    /// Keeps rising while a batch waits.
    pub fn pauses(&self) -> u64 {
        self.pauses.load(Relaxed)
    }

    /// How many batches have had to wait.
    pub fn batches(&self) -> u64 {
        self.batches.load(Relaxed)
    }
}

/// The backlog of flushes and compactions: 0 until throttling begins, and 1 when writes stop.
pub(super) fn pressure(view: &View, limits: &MemtableLimits) -> f64 {
    Backlog::measure(view, limits, GRACE_BYTES).pressure()
}

struct Backlog {
    /// The most level-0 runs in a keyspace, including its memtables. Only counted where they may matter.
    runs: f64,
    flush_pressure: f64,
}

fn between(value: f64, from: f64, to: f64) -> f64 {
    ((value - from) / (to - from)).clamp(0.0, 1.0)
}

impl Backlog {
    fn measure(view: &View, limits: &MemtableLimits, batch_bytes: u64) -> Backlog {
        let (mut runs, mut pressure, mut is_flushing) = (0.0f64, 0.0f64, false);
        for tree in view.trees.iter().filter(|tree| tree.sealed() > 0 || tree.tables.young_runs >= YOUNG_RUNS_THROTTLED)
        {
            let active_bytes = tree.memtables[0].memory_bytes();
            // Only a flush or compaction can lower the pressure, so an active memtable never counts as a whole one.
            let filled = (active_bytes as f64 / limits.typical_bytes as f64).min(0.95);
            let (memtables, memtables_max) = (tree.sealed() as f64 + filled, SEALED_MEMTABLES_MAX as f64);
            runs = runs.max(tree.tables.young_runs as f64 + memtables);
            if tree.sealed() != SEALED_MEMTABLES_MAX || active_bytes + batch_bytes >= GRACE_BYTES {
                pressure = pressure.max(between(memtables, memtables_max - 0.5, memtables_max));
            }
            is_flushing |= tree.sealed() > 0;
        }
        if is_flushing {
            pressure = pressure.max(between(view.memtable_bytes() as f64 / limits.total_bytes as f64, 0.75, 1.0));
        }
        Backlog { runs, flush_pressure: pressure }
    }

    fn compaction_pressure(&self) -> f64 {
        between(self.runs, YOUNG_RUNS_THROTTLED as f64, YOUNG_RUNS_MAX as f64)
    }

    fn pressure(&self) -> f64 {
        self.flush_pressure.max(self.compaction_pressure())
    }

    /// A flush ends within seconds. A compaction can take minutes and removes its runs only at its end, so the rate
    /// falls exponentially with the runs, to a memtable in 512 seconds.
    fn allowed_bytes_per_s(&self, limits: &MemtableLimits) -> f64 {
        let (flush, compaction) = (self.flush_pressure, self.compaction_pressure());
        let for_flushes = ((1.0 - flush) / flush / 2.0).max(1.0 / 64.0);
        let for_compactions = (-7.0 * compaction).exp2() / compaction / 4.0;
        limits.typical_bytes as f64 * for_flushes.min(for_compactions)
    }
}

#[cfg(test)]
mod tests {
    use lsm_tree::AbstractTree;

    use super::super::tests::open;
    use super::*;
    use crate::{Batch, Engine, Space};

    #[test]
    fn a_second_sealed_memtable_stops_only_large_writes() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let store = &engine.store;
        let space = engine.store.keyspace(Space::Objects);
        let _flushing = space.tree.get_flush_lock();
        for expected in [[0.0, 0.0], [0.0, 1.0], [1.0, 1.0]] {
            let mut batch = Batch::default();
            batch.put(Space::Objects, vec![1], vec![1]);
            engine.apply(batch).unwrap();
            store.writer().flush(Space::Objects);
            let pressure = |bytes| Backlog::measure(&store.view.load(), &store.memtables, bytes).pressure();
            assert_eq!([1000, GRACE_BYTES].map(pressure), expected);
        }
        assert_eq!(store.throttle.batches(), 0);
    }

    #[test]
    fn writes_continue_through_a_compaction_of_five_minutes() {
        // Small records take more memory than their batch has bytes.
        const MEMORY_PER_BYTE: f64 = 2.5;
        let limits = MemtableLimits::new(128 << 20);
        let mut backlog = Backlog { runs: 16.0, flush_pressure: 0.0 };
        for second in 0..300 {
            let rate = backlog.allowed_bytes_per_s(&limits);
            assert!(backlog.pressure() < 1.0 && rate > 100e3, "{rate} bytes per second after {second} s");
            backlog.runs += rate * MEMORY_PER_BYTE / limits.typical_bytes as f64;
        }
    }

    #[test]
    fn the_rate_falls_without_a_step_and_stays_positive() {
        let limits = MemtableLimits::new(128 << 20);
        let backlogs = (10..=100).map(|percent| Backlog { runs: 0.0, flush_pressure: f64::from(percent) / 100.0 });
        let rates = Vec::from_iter(backlogs.map(|backlog| backlog.allowed_bytes_per_s(&limits)));
        assert!(rates.windows(2).all(|pair| pair[1] <= pair[0] && pair[1] > pair[0] * 0.7), "{rates:?}");
        assert!(rates[0] > 200e6 && rates[90] > 500e3, "{rates:?}");
    }
}
