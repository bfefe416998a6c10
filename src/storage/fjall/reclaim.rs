//! Reclaims the space of deleted, overwritten and expired data.
//!
//! Fjall flushes only full memtables and compacts only levels that have grown, so garbage stays until enough new data
//! follows it. This module flushes the memtables, which frees the old journals, and runs a major compaction when:
//!
//! - a quarter of the data is [garbage](super::garbage), too much for the current writes to displace soon, and the
//!   compaction is likely to end before they need another. It rewrites at most three bytes for each that it frees.
//! - anything was written to a disk that is nearly full, and so accepts only deletes.
//!
//! A major compaction needs as much free space as the surviving data. It is aborted if space runs out or writes would
//! stall, and a hopeless one is not started. Space must then come from fjall's own compactions or from the operator.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ::fjall::{AbstractTree, Database, Keyspace};

use super::super::Space;
use super::garbage::{self, GarbageMeter, Reading};
use super::major;
use super::snapshots::Snapshots;
use super::space_budget::SpaceBudget;

pub(super) const LOG_TARGET: &str = "kv::storage::fjall::squeezing";

/// The minimum interval between two attempts. It doubles with each failure, unless the disk is nearly full.
const PAUSE: Duration = Duration::from_secs(10);
const DOUBLINGS_MAX: u32 = 9;
/// An attempt needs at least the space's size divided by this to be free.
const LEFT_MIN: u64 = 4;
/// At least the data's size divided by this must be garbage.
const GARBAGE_DIVISOR: u64 = 4;
/// Smaller tables are not worth a compaction, however much of them is garbage.
const TABLE_BYTES_MIN: u64 = 1 << 20;
/// Garbage that is smaller than the writes of this many seconds is left to fjall.
const WRITE_SECONDS: u64 = 60;
/// The assumed speed of a compaction.
const COMPACTION_BYTES_PER_S: u64 = 100 << 20;
/// How much may be written during a compaction: about a third of what would stall writes.
const BACKLOG_BYTES_MAX: u64 = 128 << 20;

/// What decides whether to reclaim, in bytes.
#[derive(Clone, Copy)]
struct Usage {
    size: u64,
    /// The part of `size` that is in table files. The rest is in memtables, whose garbage a compaction does not free.
    in_tables: u64,
    garbage: u64,
    written_per_s: u64,
    free: u64,
}

impl Usage {
    fn is_significant(self, bytes: u64) -> bool {
        bytes >= garbage::BYTES_MIN.max(self.written_per_s * WRITE_SECONDS)
    }

    fn needs_compaction(self) -> bool {
        self.is_significant(self.garbage)
            && self.in_tables >= TABLE_BYTES_MIN
            && self.garbage >= self.size / GARBAGE_DIVISOR
            && self.size / COMPACTION_BYTES_PER_S * self.written_per_s <= BACKLOG_BYTES_MAX
            && self.size.saturating_sub(self.garbage) < self.free
    }
}

pub(super) struct SpaceReclaimer {
    database: Database,
    spaces: Vec<Keyspace>,
    budget: Arc<SpaceBudget>,
    snapshots: Snapshots,
    meter: Arc<GarbageMeter>,
    /// [`Reading::written`] at the last polls, oldest first.
    written: [u64; 3],
    /// The size of the objects, and [`Reading::written`] when it was measured.
    measured: (u64, u64),
    /// The meter when the memtables were last flushed here.
    flushed: Reading,
    /// Whether a compaction is to follow that flush.
    is_pending: bool,
    /// The number of batches that the last compaction covered.
    compacted_batches: u64,
    last: Option<Instant>,
    failures: u32,
}

impl SpaceReclaimer {
    pub fn new(
        database: Database,
        spaces: Vec<Keyspace>,
        budget: Arc<SpaceBudget>,
        snapshots: Snapshots,
        meter: Arc<GarbageMeter>,
    ) -> SpaceReclaimer {
        SpaceReclaimer {
            database,
            spaces,
            budget,
            snapshots,
            meter,
            written: [0; 3],
            measured: (0, 0),
            flushed: Reading::default(),
            is_pending: false,
            compacted_batches: 0,
            last: None,
            failures: 0,
        }
    }

    /// Starts or continues an attempt if one is needed. Call it once a second.
    pub fn poll(&mut self) {
        if self.is_pending {
            return self.compact();
        }
        self.measure();
        let reading = self.meter.read();
        let written_per_s = (reading.written - self.written[0]) / self.written.len() as u64;
        self.written = [self.written[1], self.written[2], reading.written];
        let is_short = self.budget.is_short();
        let pause = PAUSE * (1 << if is_short { 0 } else { self.failures.min(DOUBLINGS_MAX) });
        if self.last.is_some_and(|last| last.elapsed() < pause) {
            return;
        }
        let free = self.budget.bytes_for_merges();
        let in_tables = garbage::SPACES.iter().map(|space| self.spaces[*space as usize].tree.disk_space()).sum();
        let usage = Usage { size: self.measured.0, in_tables, garbage: reading.garbage, written_per_s, free };
        self.is_pending = usage.needs_compaction() || is_short && reading.batches != self.compacted_batches;
        let has_old_journals = self.database.journal_count() > 1;
        if self.is_pending || has_old_journals && usage.is_significant(reading.replaced - self.flushed.replaced) {
            self.flushed = reading;
            for space in &self.spaces {
                if let Err(error) = space.rotate_memtable() {
                    log::warn!(target: LOG_TARGET, "cannot flush the memtables to reclaim disk space: {error}");
                }
            }
        }
    }

    /// Tells the meter how much fjall has freed since the last call.
    fn measure(&mut self) {
        let trees = garbage::SPACES.map(|space| &self.spaces[space as usize].tree);
        let (written, memtables) = (self.meter.read().written, trees.map(|tree| tree.active_memtable()));
        // The size of a memtable that is being flushed is not available.
        let is_flushing = trees.iter().any(|tree| tree.sealed_memtable_count() > 0);
        let size = trees.iter().zip(memtables).map(|(tree, memtable)| tree.disk_space() + memtable.size()).sum();
        if !is_flushing {
            let (size_before, written_before) = std::mem::replace(&mut self.measured, (size, written));
            self.meter.on_freed((size_before + written - written_before).saturating_sub(size));
        }
    }

    fn compact(&mut self) {
        let is_flushing = self.spaces.iter().any(|space| space.tree.sealed_memtable_count() > 0);
        if is_flushing || self.database.active_compactions() > 0 {
            return;
        }
        // While a snapshot is open, as during a backup, the old tables could not be deleted anyway.
        let Some(watermark) = self.snapshots.unread_before(&self.database) else { return };
        let mut is_done = true;
        for (name, space) in Space::ALL.into_iter().zip(&self.spaces) {
            let size = space.tree.disk_space();
            if size / LEFT_MIN > self.budget.bytes_for_merges() {
                is_done = false;
            } else if size > 0
                && let Err(error) = major::compact(space, watermark)
            {
                log::info!(target: LOG_TARGET, "a compaction to reclaim disk space was abandoned: {error}");
                is_done = false;
            } else if name == Space::Objects {
                self.meter.on_freed(self.flushed.garbage);
                self.measured = (0, self.meter.read().written);
            }
        }
        self.failures = if is_done { 0 } else { self.failures + 1 };
        (self.compacted_batches, self.is_pending, self.last) = (self.flushed.batches, false, Some(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn a_compaction_must_be_worthwhile_and_affordable() {
        let idle = Usage { size: GIB, in_tables: GIB, garbage: GIB / 2, written_per_s: 0, free: GIB };
        assert!(idle.needs_compaction());
        assert!(Usage { written_per_s: MIB, ..idle }.needs_compaction());
        assert!(!Usage { written_per_s: 10 * MIB, ..idle }.needs_compaction(), "new data will displace it");
        assert!(!Usage { garbage: GIB / 5, ..idle }.needs_compaction(), "it would rewrite too much");
        assert!(!Usage { size: MIB, garbage: MIB, ..idle }.needs_compaction(), "it would free too little");
        assert!(!Usage { in_tables: 0, ..idle }.needs_compaction(), "it would only add a table");
        assert!(!Usage { free: GIB / 4, ..idle }.needs_compaction(), "its output does not fit");
        let large = Usage { size: 100 * GIB, garbage: 50 * GIB, free: 100 * GIB, ..idle };
        assert!(large.needs_compaction());
        assert!(!Usage { written_per_s: MIB, ..large }.needs_compaction(), "writes would stall");
    }
}
