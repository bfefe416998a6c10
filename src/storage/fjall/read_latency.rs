//! Tells whether reads are waiting for the disk.
//!
//! A read from the page cache costs less than a hop to another thread, and one from a disk ten to a thousand times as
//! much. Fjall does not say which it will be, so this judges by the recent reads. A read also takes long if its thread
//! is preempted, so after a long one the next ones are checked for a voluntary context switch.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

const SLOW: Duration = Duration::from_micros(80);
/// A read that waits adds this to the score, and any other subtracts 1. The score rises if 1 read in 64 waits.
const PENALTY: u32 = 64;
const SCORE_SLOW: u32 = 2 * PENALTY;
const SCORE_MAX: u32 = 8 * PENALTY;

#[derive(Default)]
pub(super) struct ReadLatency {
    score: AtomicU32,
    pub reads: AtomicU64,
    /// The reads that were seen to wait.
    pub slow_reads: AtomicU64,
}

impl ReadLatency {
    pub fn is_slow(&self) -> bool {
        self.score.load(Relaxed) > SCORE_SLOW
    }

    pub fn measure<T>(&self, read: impl FnOnce() -> T) -> T {
        self.reads.fetch_add(1, Relaxed);
        let switches = (self.score.load(Relaxed) > 0).then(voluntary_switches);
        let began = Instant::now();
        let result = read();
        let is_long = began.elapsed() >= SLOW;
        // Concurrent reads may overwrite each other's update, which only delays the verdict.
        let score = self.score.load(Relaxed);
        match switches {
            None if is_long => self.score.store(score.max(PENALTY), Relaxed),
            None => {}
            Some(before) if is_long && (before.is_none() || before != voluntary_switches()) => {
                self.slow_reads.fetch_add(1, Relaxed);
                self.score.store((score + PENALTY).min(SCORE_MAX), Relaxed);
            }
            Some(_) => self.score.store(score.saturating_sub(1), Relaxed),
        }
        result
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
        let latency = ReadLatency::default();
        let spin = || {
            let began = Instant::now();
            while began.elapsed() < 2 * SLOW {}
        };
        (0..20).for_each(|_| latency.measure(spin));
        assert!(!latency.is_slow());
        (0..4).for_each(|_| latency.measure(|| std::thread::sleep(10 * SLOW)));
        assert!(latency.is_slow());
        (0..SCORE_MAX).for_each(|_| latency.measure(|| ()));
        assert!(!latency.is_slow());
    }
}
