//! Counts the point reads, and tells whether any read has needed the disk recently.

use std::cell::Cell;
use std::ffi::c_long;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

const RECENT_MS: u64 = 1000;
/// A faster read does no harm, so it is not worth the system call that tells whether it has used the disk.
const SLOW: Duration = Duration::from_micros(200);

thread_local! {
    /// [`blocks_read`] after this thread's last slow read.
    static BLOCKS_READ: Cell<Option<c_long>> = const { Cell::new(Some(0)) };
}

pub(super) struct ReadStats {
    pub reads: AtomicU64,
    pub slow_reads: AtomicU64,
    created: Instant,
    /// In milliseconds since `created`. Zero once that time has passed, which saves reading the clock.
    slow_until_ms: AtomicU64,
}

impl ReadStats {
    pub fn new() -> ReadStats {
        let (reads, slow_reads, slow_until_ms) = Default::default();
        ReadStats { reads, slow_reads, created: Instant::now(), slow_until_ms }
    }

    /// Runs a read that may wait for the disk.
    pub fn watch<T>(&self, read: impl FnOnce() -> T) -> T {
        let (began, result) = (Instant::now(), read());
        if began.elapsed() >= SLOW && BLOCKS_READ.replace(blocks_read()) != BLOCKS_READ.get() {
            self.slow_reads.fetch_add(1, Relaxed);
            self.on_disk_read();
        }
        result
    }

    pub fn on_disk_read(&self) {
        self.slow_until_ms.store(self.elapsed_ms() + RECENT_MS, Relaxed);
    }

    pub fn has_recent_disk_read(&self) -> bool {
        let until_ms = self.slow_until_ms.load(Relaxed);
        until_ms > 0
            && (self.elapsed_ms() < until_ms
                || self.slow_until_ms.compare_exchange(until_ms, 0, Relaxed, Relaxed).is_err())
    }

    fn elapsed_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }
}

/// How much this thread has read from disks.
fn blocks_read() -> Option<c_long> {
    use nix::sys::resource::{UsageWho, getrusage};
    getrusage(UsageWho::RUSAGE_THREAD).ok().map(|usage| usage.block_reads())
}
