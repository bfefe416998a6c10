//! Flushes all memtables every few minutes, which limits how far back the loss of a journal takes the data.
//!
//! Otherwise a salvage could undo a delete whose tombstone the other replicas have reaped, and the key would return.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::store::Store;
use crate::Space;

/// Random, so that the replicas of a partition do not flush at the same time.
pub(super) const INTERVAL: Range<Duration> = Duration::from_secs(300)..Duration::from_secs(600);

pub(super) struct FlushTimer {
    due: Instant,
}

impl FlushTimer {
    pub fn new(now: Instant) -> FlushTimer {
        FlushTimer { due: now + rand::random_range(INTERVAL) }
    }

    pub fn poll(&mut self, store: &Store, now: Instant) {
        // A second sealed memtable would stop all writes. On a full disk, `reclaim.rs` decides when to flush.
        if now < self.due || store.view.load().is_flushing() || store.budget.is_short() {
            return;
        }
        *self = FlushTimer::new(now);
        // No batch comes between the keyspaces, so their tables are consistent without the journal.
        let writer = store.writer();
        let trees = Space::ALL.into_iter().filter(|space| !store.integrity.is_compaction_blocked(*space));
        trees.for_each(|space| writer.flush(space));
    }
}
