//! Tells whether reads are waiting for the disk.
//!
//! A read from the page cache costs less than a hop to another thread, and one from a disk up to a thousand times as
//! much. Fjall does not say which it will be, so this judges by the mean wait of the recent reads. A read also takes
//! long if its thread is preempted, so after a long one the next ones are checked for a voluntary context switch.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

const SLOW: Duration = Duration::from_micros(80);
/// Each read adds the microseconds that it has waited to the score, and subtracts a third of the time since the last
/// read, within these limits. So reads are slow if their mean wait exceeds the upper limit, or if it exceeds the cost
/// of a hop and they would take a third of an event loop's time.
const TOLERATED_US: (u32, u32) = (50, 200);
const SCORE_SLOW: u32 = 6_000;
/// A single wait does not make the disk slow.
const WAIT_US_MAX: u32 = SCORE_SLOW * 2 / 3;
const SCORE_MAX: u32 = 4 * SCORE_SLOW;
/// The score after a long read that was not checked.
const SCORE_SUSPECT: u32 = SCORE_SLOW / 3;

pub(super) struct ReadLatency {
    score: AtomicU32,
    created: Instant,
    /// When the last checked read began, in microseconds since `created`.
    checked_us: AtomicU64,
    pub reads: AtomicU64,
    /// The reads that were seen to wait.
    pub slow_reads: AtomicU64,
}

impl ReadLatency {
    pub fn new() -> ReadLatency {
        let (score, checked_us, reads, slow_reads) = Default::default();
        ReadLatency { score, created: Instant::now(), checked_us, reads, slow_reads }
    }

    pub fn is_slow(&self) -> bool {
        self.score.load(Relaxed) > SCORE_SLOW
    }

    pub fn measure<T>(&self, read: impl FnOnce() -> T) -> T {
        self.reads.fetch_add(1, Relaxed);
        let switches = (self.score.load(Relaxed) > 0).then(voluntary_switches);
        let began = Instant::now();
        let result = read();
        let took = began.elapsed();
        match switches {
            Some(before) => {
                let has_waited = took >= SLOW && (before.is_none() || before != voluntary_switches());
                self.record(began, if has_waited { took } else { Duration::ZERO });
            }
            None if took >= SLOW => _ = self.score.fetch_max(SCORE_SUSPECT, Relaxed),
            None => {}
        }
        result
    }

    /// Concurrent reads may overwrite each other's update, which only delays the verdict.
    fn record(&self, began: Instant, waited: Duration) {
        self.slow_reads.fetch_add(u64::from(!waited.is_zero()), Relaxed);
        let began_us = (began - self.created).as_micros() as u64;
        let gap_us = began_us.saturating_sub(self.checked_us.swap(began_us, Relaxed));
        let tolerated_us = (gap_us / 3).clamp(TOLERATED_US.0.into(), TOLERATED_US.1.into()) as u32;
        let score = self.score.load(Relaxed) + waited.as_micros().min(WAIT_US_MAX.into()) as u32;
        self.score.store(score.saturating_sub(tolerated_us).min(SCORE_MAX), Relaxed);
    }
}

/// How often this thread has gone to sleep, if that is known.
fn voluntary_switches() -> Option<impl PartialEq> {
    use nix::sys::resource::{UsageWho, getrusage};
    #[cfg(target_os = "linux")]
    const WHO: UsageWho = UsageWho::RUSAGE_THREAD;
    #[cfg(not(target_os = "linux"))]
    const WHO: UsageWho = UsageWho::RUSAGE_SELF;
    getrusage(WHO).ok().map(|usage| usage.voluntary_context_switches())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_that_sleep_are_slow() {
        let latency = ReadLatency::new();
        let spin = || {
            let began = Instant::now();
            while began.elapsed() < 2 * SLOW {}
        };
        (0..20).for_each(|_| latency.measure(spin));
        assert!(!latency.is_slow());
        (0..8).for_each(|_| latency.measure(|| std::thread::sleep(20 * SLOW)));
        assert!(latency.is_slow());
        (0..SCORE_MAX).for_each(|_| latency.measure(|| ()));
        assert!(!latency.is_slow());
    }

    #[test]
    fn a_fast_disk_is_slow_only_under_load() {
        let is_slow = |gap_us: u32, wait_us: u64| {
            let (latency, gap) = (ReadLatency::new(), Duration::from_micros(gap_us.into()));
            (0..1000).for_each(|read| latency.record(latency.created + gap * read, Duration::from_micros(wait_us)));
            latency.is_slow()
        };
        assert_eq!([is_slow(1000, 100), is_slow(150, 100), is_slow(1_000_000, 500)], [false, true, true]);
    }
}
