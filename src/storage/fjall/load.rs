//! Measures the requests, to decide how fast background work must be.
//!
//! Its share of the time rises with a keyspace's backlog and with the rate at which writes add to that, so what a bulk
//! load leaves behind is compacted slowly while there are requests.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{mem, thread};

use lsm_tree::MemtableId;

use super::store::Store;
use super::throttle::YOUNG_RUNS_HIGH;
use super::view::View;
use crate::Space;

/// While the engine serves requests, compactions run for at least this share of the time per core, up to a limit.
const SHARE_PER_CORE: f64 = 0.0125;
pub(super) const SHARE_BUSY_MAX: f64 = 0.2;
const SHARE_IDLE: f64 = 0.5;
/// An engine is idle if it has taken this long for this many reads and batches.
const IDLE_TIME: Duration = Duration::from_secs(1);
const IDLE_OPERATIONS: u64 = 50;
/// Compactions do not pause if the current writes would reach [`YOUNG_RUNS_HIGH`] within this time.
const HORIZON: Duration = Duration::from_secs(60);
/// The time over which the rate of writes is averaged.
const RATE_WINDOW: Duration = Duration::from_millis(100);
/// Deleted files are freed as fast as the writes typically produce them. On top come a fixed rate in bytes per second,
/// and the backlog over this many seconds.
const DISPOSAL_BUSY: (f64, f64) = (1e6, 600.0);
const DISPOSAL_IDLE: (f64, f64) = (25e6, 10.0);
const WRITE_AMPLIFICATION: f64 = 4.0;

/// The growth of a keyspace's active memtable.
#[derive(Default)]
struct WriteRate {
    memtable: MemtableId,
    bytes: u64,
    bytes_per_s: f64,
}

impl WriteRate {
    fn update(&mut self, memtable: MemtableId, bytes: u64, elapsed: Duration) {
        let bytes_per_s = match memtable == self.memtable {
            true => bytes.saturating_sub(self.bytes) as f64 / elapsed.as_secs_f64(),
            // The last writes to the previous memtable are unknown.
            false => self.bytes_per_s.max(bytes as f64 / elapsed.as_secs_f64()),
        };
        *self = WriteRate { memtable, bytes, bytes_per_s };
    }
}

/// Notices new requests at once, but ignores a short gap between them.
struct Activity {
    operations: u64,
    since: Instant,
    is_idle: bool,
}

impl Activity {
    fn update(&mut self, operations: u64, now: Instant) {
        let is_idle = operations - self.operations < IDLE_OPERATIONS;
        if !is_idle || now - self.since >= IDLE_TIME {
            *self = Activity { operations, since: now, is_idle };
        }
    }
}

pub(super) struct Load {
    measured: Instant,
    writes: [WriteRate; Space::ALL.len()],
    activity: Activity,
    throttle_pauses: u64,
    is_throttled: bool,
    busy_share: f64,
}

impl Load {
    pub fn new() -> Load {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let (measured, busy_share) = (Instant::now(), (SHARE_PER_CORE * cores as f64).min(SHARE_BUSY_MAX));
        let activity = Activity { operations: 0, since: measured, is_idle: true };
        Load { measured, writes: Default::default(), activity, throttle_pauses: 0, is_throttled: false, busy_share }
    }

    /// Call it every few milliseconds.
    pub fn measure(&mut self, store: &Store, view: &View) {
        self.activity.update(store.meter.read().batches + store.read_stats.reads.load(Relaxed), Instant::now());
        let elapsed = self.measured.elapsed();
        if elapsed < RATE_WINDOW {
            return;
        }
        self.measured += elapsed;
        for (rate, tree) in self.writes.iter_mut().zip(&view.trees) {
            rate.update(tree.memtables[0].id, tree.memtables[0].data_bytes(), elapsed);
        }
        let earlier = mem::replace(&mut self.throttle_pauses, store.throttle.pauses());
        self.is_throttled = self.throttle_pauses > earlier;
    }

    fn share_min(&self) -> f64 {
        match self.activity.is_idle {
            _ if self.is_throttled => 1.0,
            true => SHARE_IDLE,
            false => self.busy_share,
        }
    }

    /// The share that the most urgent keyspace needs.
    pub fn compaction_share(&self, store: &Store, view: &View) -> f64 {
        let shares = self.writes.iter().zip(&view.trees).map(|(rate, tree)| {
            let runs_left = YOUNG_RUNS_HIGH.saturating_sub(tree.tables.young_runs + tree.sealed());
            share(rate.bytes_per_s, runs_left as u64 * store.memtables.typical_bytes)
        });
        shares.fold(self.share_min(), f64::max)
    }

    /// How fast the space of deleted files should be freed.
    pub fn disposal_bytes_per_s(&self, backlog_bytes: u64) -> f64 {
        let (least, seconds) = if self.share_min() >= SHARE_IDLE { DISPOSAL_IDLE } else { DISPOSAL_BUSY };
        let written: f64 = self.writes.iter().map(|rate| rate.bytes_per_s).sum();
        least + backlog_bytes as f64 / seconds + written * WRITE_AMPLIFICATION
    }
}

/// `room_bytes` is how much can be written before the backlog is too high. The square keeps the share low during
/// a short burst, such as a checkpoint.
fn share(bytes_per_s: f64, room_bytes: u64) -> f64 {
    if room_bytes == 0 { 1.0 } else { (bytes_per_s * HORIZON.as_secs_f64() / room_bytes as f64).min(1.0).powi(2) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_follows_the_writes_and_the_backlog() {
        const MIB: u64 = 1 << 20;
        let share = |mib_per_s: u64, room_mib: u64| share((mib_per_s * MIB) as f64, room_mib * MIB);
        assert_eq!([share(0, 100), share(1, 480), share(20, 600), share(0, 0)], [0.0, 1.0 / 64.0, 1.0, 1.0]);
        assert_eq!([share(5, 1200), share(5, 600), share(5, 300)], [0.0625, 0.25, 1.0]);
    }

    #[test]
    fn idleness_begins_late_and_ends_at_once() {
        let since = Instant::now();
        let mut activity = Activity { operations: 0, since, is_idle: false };
        for (ms, operations, is_idle) in [(900, 0, false), (1000, 40, true), (2000, 80, true), (2010, 130, false)] {
            activity.update(operations, since + Duration::from_millis(ms));
            assert_eq!(activity.is_idle, is_idle, "after {ms} ms");
        }
    }

    #[test]
    fn a_new_memtable_does_not_lower_the_rate() {
        let mut rate = WriteRate::default();
        for (memtable, bytes, expected) in [(0, 100, 100.0), (0, 150, 50.0), (1, 10, 50.0), (1, 10, 0.0), (2, 70, 70.0)]
        {
            rate.update(memtable, bytes, Duration::from_secs(1));
            assert_eq!(rate.bytes_per_s, expected);
        }
    }
}
