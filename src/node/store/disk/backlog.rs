//! The size and the latency of the disk writer's queue, for admission control.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::runtime::env::{Moment, now};

#[derive(Debug)]
pub(super) struct Backlog {
    /// Submitted and not yet reported to the replicas.
    pub(super) bytes: AtomicUsize,
    /// The longest wait in the last group commit.
    waited_us: AtomicU64,
    /// When the current group commit began, in microseconds since `made` plus one; zero if none is running.
    begun_us: AtomicU64,
    made: Moment,
}

impl Backlog {
    pub(super) fn new() -> Arc<Backlog> {
        let [waited_us, begun_us] = [0, 0].map(AtomicU64::new);
        Arc::new(Backlog { bytes: AtomicUsize::new(0), waited_us, begun_us, made: now() })
    }

    pub(super) fn begin(&self) {
        self.begun_us.store(self.made.elapsed().as_micros() as u64 + 1, Ordering::Relaxed);
    }

    pub(super) fn end(&self, waited: Duration) {
        self.waited_us.store(waited.as_micros() as u64, Ordering::Relaxed);
        self.begun_us.store(0, Ordering::Relaxed);
    }

    /// The latency of the last group commit or the age of the current one, whichever is greater.
    pub(super) fn delay(&self) -> Duration {
        let begun = self.begun_us.load(Ordering::Relaxed);
        if begun == 0 && self.bytes.load(Ordering::Relaxed) == 0 {
            return Duration::ZERO;
        }
        let taken = if begun == 0 { 0 } else { (self.made.elapsed().as_micros() as u64 + 1).saturating_sub(begun) };
        Duration::from_micros(taken.max(self.waited_us.load(Ordering::Relaxed)))
    }
}
