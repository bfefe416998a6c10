//! Reclaims the space of deleted, overwritten and expired data.
//!
//! Memtables are flushed only when full, and levels are compacted only when they have grown, so garbage stays until
//! enough new data follows it. This module flushes the memtables, which frees the old journals, and compacts when:
//!
//! - a quarter of the data is [garbage](super::garbage), too much for the current writes to displace soon. That
//!   rewrites at most three bytes for each that it frees.
//! - a quarter of the keys are removed ones, which take little space, but which every scan must pass.
//! - anything was written to a disk that is nearly full, and so accepts only deletes.
//!
//! A large keyspace is compacted [in steps](super::stepwise) if possible. Otherwise it gets a major compaction, if
//! that is likely to end before the writes need another. A major compaction needs as much free space as the
//! surviving data. It is aborted if space runs out or writes would stall, and a hopeless one is not started. Space must
//! then come from ordinary compactions or from the operator.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use kv_core::backoff::Backoff;

use super::compactors::TABLE_BYTES;
use super::garbage::{self, Reading};
use super::pacing::CompactionPacer;
use super::stepwise::compact_in_steps;
use super::store::Store;
use super::tree_view::TreeView;
use super::view::View;
use super::{integrity, major, table_size, watermark};
use crate::Space;

/// The minimum interval between two attempts. It doubles with each failure, unless the disk is nearly full.
const PAUSE: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(PAUSE, Duration::from_secs(5120));
/// An attempt needs at least the space's size divided by this to be free.
const LEFT_MIN: u64 = 4;
/// At least the data's size divided by this must be garbage.
const GARBAGE_DIVISOR: u64 = 4;
/// Smaller tables are not worth a compaction, however much of them is garbage.
const TABLE_BYTES_MIN: u64 = 1 << 20;
/// Garbage that is smaller than the writes of this many seconds is left to ordinary compactions.
const WRITE_SECONDS: u64 = 60;
/// The assumed speed of a compaction.
const COMPACTION_BYTES_PER_S: u64 = 100 << 20;
/// How much may be written during a compaction: about a third of what would stall writes.
const BACKLOG_BYTES_MAX: u64 = 128 << 20;
/// A smaller keyspace would be rewritten in one step anyway.
const STEPWISE_BYTES_MIN: u64 = 16 * TABLE_BYTES;
/// A scan passes fewer removed keys within some milliseconds.
const TOMBSTONES_MIN: u64 = 16 << 10;
/// At a lower rate of writes, no flush follows for minutes.
const QUIET_BYTES_PER_S: u64 = 256 << 10;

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
            && self.size.saturating_sub(self.garbage) < self.free
    }
}

/// Whether a major compaction of this size is likely to end before the writes need another compaction.
fn ends_in_time(bytes: u64, written_per_s: u64) -> bool {
    bytes / COMPACTION_BYTES_PER_S * written_per_s <= BACKLOG_BYTES_MAX
}

/// Whether removed keys slow down the scans of clients.
fn has_many_tombstones(store: &Store) -> bool {
    let view = store.view.load();
    [Space::Objects, Space::Records].into_iter().any(|space| {
        let tree = view.tree(space);
        let mut tombstones = store.meter.unflushed_removals(space);
        let mut entries = tree.memtables[0].key_count() as u64;
        for table in tree.tables.iter() {
            tombstones += table.tombstone_count();
            entries += table.metadata.item_count;
        }
        tombstones >= TOMBSTONES_MIN.max(entries / GARBAGE_DIVISOR)
    })
}

/// The keyspaces whose garbage the meter counts.
fn metered(view: &View) -> impl Iterator<Item = &TreeView> {
    Space::ALL.into_iter().filter(|space| *space != Space::Hints).map(|space| view.tree(space))
}

pub(super) struct SpaceReclaimer {
    store: Arc<Store>,
    pacer: CompactionPacer,
    /// [`Reading::written`] at the last polls, oldest first.
    written: [u64; 3],
    /// Likewise for [`Reading::replaced`].
    replaced: [u64; 3],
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
    pub fn new(store: Arc<Store>, pacer: CompactionPacer) -> SpaceReclaimer {
        SpaceReclaimer {
            store,
            pacer,
            written: [0; 3],
            replaced: [0; 3],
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
        let store = self.store.clone();
        store.refresh();
        let (reading, journals) = (store.meter.read(), store.journal.journal_count());
        let written_per_s = (reading.written - self.written[0]) / self.written.len() as u64;
        self.written = [self.written[1], self.written[2], reading.written];
        let replaced_per_s = (reading.replaced - self.replaced[0]) / self.replaced.len() as u64;
        self.replaced = [self.replaced[1], self.replaced[2], reading.replaced];
        let was_pending = self.is_pending;
        if was_pending {
            self.compact(written_per_s);
        }
        // The engine reports a failure to the next write.
        drop(watermark::restore(&store));
        if was_pending {
            return;
        }
        self.measure();
        let is_short = store.budget.is_short();
        let pause = BACKOFF.delay(if is_short { 0 } else { self.failures });
        // A second sealed memtable would stop all writes until the running flush has ended.
        let would_stall = !is_short && store.view.load().is_flushing();
        if would_stall || self.last.is_some_and(|last| last.elapsed() < pause) {
            return;
        }
        let free = store.budget.bytes_for_merges();
        let in_tables = metered(&store.view.load()).map(|tree| tree.tables.bytes()).sum();
        let usage = Usage { size: self.measured.0, in_tables, garbage: reading.garbage, written_per_s, free };
        // A compaction would rewrite data that is about to be removed as well.
        let is_emptying = replaced_per_s > written_per_s && replaced_per_s * WRITE_SECONDS > reading.garbage;
        // While writes continue, their own compactions drop the tombstones.
        let has_slow_scans = written_per_s < QUIET_BYTES_PER_S && has_many_tombstones(&store);
        self.is_pending = usage.needs_compaction() && !is_emptying
            || (is_short || has_slow_scans) && reading.batches != self.compacted_batches;
        if self.is_pending || journals > 1 && usage.is_significant(reading.replaced - self.flushed.replaced) {
            self.flushed = reading;
            Space::ALL.into_iter().for_each(|space| store.writer().flush(space));
        }
    }

    /// Tells the meter how much flushes and compactions have freed since the last call.
    fn measure(&mut self) {
        let (written, view) = (self.store.meter.read().written, self.store.view.load());
        if !view.is_flushing() {
            let size = metered(&view).map(|tree| tree.tables.bytes() + tree.memtables[0].data_bytes()).sum();
            let (size_before, written_before) = std::mem::replace(&mut self.measured, (size, written));
            self.store.meter.on_freed((size_before + written - written_before).saturating_sub(size));
        }
    }

    fn compact(&mut self, written_per_s: u64) {
        let store = self.store.clone();
        let is_compacting = store.compactions.load(Relaxed) > 0;
        // While a snapshot is open, as during a backup, the old tables could not be deleted anyway.
        if store.view.load().is_flushing() || is_compacting || store.has_snapshots() {
            return;
        }
        if !store.budget.is_short() && self.compact_logs(written_per_s) && !has_many_tombstones(&store) {
            self.is_pending = false;
            self.last = Some(Instant::now());
            return;
        }
        let is_done = Space::ALL.map(|space| self.compact_tree(space, written_per_s));
        if !is_done.contains(&false) {
            store.refresh();
            store.meter.on_freed(self.flushed.garbage);
            self.measured = (0, store.meter.read().written);
        }
        self.failures = if is_done.contains(&false) { self.failures + 1 } else { 0 };
        (self.compacted_batches, self.is_pending, self.last) = (self.flushed.batches, false, Some(Instant::now()));
    }

    /// Compacts only the logs, and returns whether that and the flush have left too little garbage to rewrite the data.
    fn compact_logs(&mut self, written_per_s: u64) -> bool {
        self.compact_tree(Space::Queues, written_per_s);
        self.store.refresh();
        self.measure();
        let garbage = self.store.meter.read().garbage;
        self.flushed.garbage = self.flushed.garbage.min(garbage);
        garbage < self.measured.0 / GARBAGE_DIVISOR
    }

    /// Returns whether the keyspace's tables are free of garbage.
    fn compact_tree(&self, space: Space, written_per_s: u64) -> bool {
        let store = &*self.store;
        let tables = self.store.view.load().tree(space).tables.clone();
        let (bytes, is_short) = (tables.bytes(), store.budget.is_short());
        if tables.level_bytes.last() == Some(&bytes) && tables.iter().all(|table| table.tombstone_count() == 0) {
            return true;
        }
        let table_bytes = table_size::target_bytes(&tables);
        // The reference would keep the input of each step on the disk.
        drop(tables);
        if bytes / LEFT_MIN > store.budget.bytes_for_merges() || store.integrity.is_compaction_blocked(space) {
            return false;
        }
        if bytes >= STEPWISE_BYTES_MIN && !is_short && compact_in_steps(store, &self.pacer, space, table_bytes) {
            return true;
        }
        (is_short || ends_in_time(bytes, written_per_s))
            && major::compact(&store.keyspace(space).tree, table_bytes, store.visible_seqno())
                .inspect_err(|error| {
                    integrity::on_compaction_failed(store, space, error);
                    log::info!("a compaction to reclaim disk space was abandoned: {error}");
                })
                .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use lsm_tree::AbstractTree;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::tests::{flush, open, until};
    use super::*;
    use crate::{Batch, Engine, Space};

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn reclaiming_does_not_stop_the_writes_during_a_flush() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let (store, batch) = (&engine.store, Batch { changes: vec![(Space::Objects, "key".into(), Some("1".into()))] });
        let mut reclaimer = SpaceReclaimer::new(store.clone(), CompactionPacer::new(store.budget.clone()));
        // Only the garbage of tables is worth a compaction.
        let incompressible = Vec::from_iter(StdRng::seed_from_u64(1).random_iter::<u8>().take(2 * MIB as usize));
        engine.apply(Batch { changes: vec![(Space::Objects, "key".into(), Some(incompressible.into()))] }).unwrap();
        flush(&engine, Space::Objects);
        let running_flush = store.keyspace(Space::Objects).tree.get_flush_lock();
        engine.apply(batch.clone()).unwrap();
        store.writer().flush(Space::Objects);
        engine.apply(batch).unwrap();
        engine.note_replaced(GIB);
        // The first polls take the sudden garbage for a deletion that is still running.
        for _ in 0..=reclaimer.replaced.len() {
            reclaimer.poll();
        }
        let pressure_percent = engine.usage().pressure_percent;
        drop(running_flush);
        assert_eq!(pressure_percent, 0);
        until("the attempt begins", || {
            reclaimer.poll();
            reclaimer.is_pending
        });
    }

    #[test]
    fn removed_keys_are_purged_although_they_take_little_space() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let write = |value: Option<&'static str>| {
            let keys = (0..2 * TOMBSTONES_MIN as u32).map(|key| key.to_be_bytes().to_vec().into());
            let changes = keys.map(|key| (Space::Objects, key, value.map(Into::into))).collect();
            engine.apply(Batch { changes }).unwrap();
        };
        write(Some("1"));
        flush(&engine, Space::Objects);
        write(None);
        until("only the watermark is left", || {
            let view = engine.store.view.load();
            view.tree(Space::Objects).tables.iter().map(|table| table.metadata.item_count).sum::<u64>() <= 1
        });
    }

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
        assert!(Usage { written_per_s: MIB, ..large }.needs_compaction(), "steps can run beside the writes");
        assert!(ends_in_time(large.size, 0) && !ends_in_time(large.size, MIB), "writes would stall");
    }
}
