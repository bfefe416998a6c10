//! Writes sealed memtables to tables, no faster than the writes require, and then deletes the journals that they
//! needed.
//!
//! At full speed, a flush would make the journal's fsyncs wait for up to 100 ms.

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use kv_core::sync::lock;
use lsm_tree::{AbstractTree, SeqNo};

use super::memtable::Memtable;
use super::pacing::CompactionPacer;
use super::pool::Pool;
use super::store::Store;
use super::throttle;
use crate::{Space, StorageError};

const THREADS: usize = 3;
/// A flush pauses as a compaction does, after this much. It takes about a millisecond.
const STEP_BYTES: u64 = 160 << 10;
/// A flush should end before the next memtable is this full.
const FILLED_MAX: f64 = 0.4;
/// A flush that is too late for that still pauses if it would let the memtable grow by at most this much more.
const LATE_GROWTH: f64 = 0.15;
/// A flush does not pause at this [pressure](throttle::pressure), or if the next memtable is this full.
const URGENT: f64 = 0.75;
/// The schedule is renewed after this fraction of the entries.
const SCHEDULE_PROGRESS: f64 = 1.0 / 32.0;

pub(super) fn start(store: &Arc<Store>, pacer: &CompactionPacer) -> io::Result<Pool> {
    let requests = store.flushes.clone();
    let store = store.clone();
    let pacer = pacer.clone();
    Pool::start("kv-flush", THREADS, requests, move |space| {
        // The engine also reports the failure to the next write.
        if let Err(error) = run(&store, &pacer, space) {
            log::error!("cannot flush a memtable: {error}");
        }
    })
}

fn run(store: &Store, pacer: &CompactionPacer, space: Space) -> Result<(), StorageError> {
    let failed = |error: io::Error| store.write_failed(error);
    if store.journal.is_full() {
        // This leaves little for the fsync that holds up the writes.
        store.sync()?;
        let _writer = store.writer();
        // A journal must not be sealed with the part of a batch that has failed.
        if store.journal.is_full() && !store.is_poisoned() {
            store.journal.start_next().map_err(failed)?;
        }
    }
    flush_sealed(store, Some(pacer), space)?;
    store.refresh();
    let first_needed = || {
        let view = store.view.load();
        let memtables = view.trees.iter().flat_map(|tree| &tree.memtables);
        memtables.filter_map(|memtable| memtable.journal_position()).min().unwrap_or(u64::MAX)
    };
    store.journal.delete_unneeded(first_needed).map_err(failed)
}

/// Flushes all sealed memtables of the keyspace, oldest first. The caller may hold the store's writer.
pub(super) fn flush_sealed(store: &Store, pacer: Option<&CompactionPacer>, space: Space) -> Result<(), StorageError> {
    let keyspace = store.keyspace(space);
    let _flushing = keyspace.tree.get_flush_lock();
    let next = *lock(&keyspace.flushed_below);
    let sealed = store.view.load().tree(space).memtables[1..].to_vec();
    for memtable in sealed.into_iter().rev().filter(|memtable| memtable.id >= next) {
        store.check()?;
        // Otherwise a power loss could keep the part of a batch that is in this table, and lose the rest.
        if !store.ledger.is_synced(memtable.highest_seqno()) {
            store.sync()?;
        }
        write_tables(store, pacer, space, &memtable).map_err(|error| store.write_failed(error))?;
    }
    Ok(())
}

fn write_tables(
    store: &Store,
    pacer: Option<&CompactionPacer>,
    space: Space,
    memtable: &Memtable,
) -> lsm_tree::Result<()> {
    let count = memtable.key_count() as f64;
    let mut step_bytes = 0;
    let mut schedule = Schedule::default();
    let entries = memtable.entries((Bound::Unbounded, Bound::Unbounded), SeqNo::MAX);
    let paced = entries.enumerate().map(|(index, entry)| {
        step_bytes += (entry.key.user_key.len() + entry.value.len()) as u64;
        if step_bytes >= STEP_BYTES {
            step_bytes = 0;
            if let Some(pacer) = pacer.filter(|_| may_pause(store, space, &mut schedule, index as f64 / count)) {
                pacer.pause();
            }
        }
        Ok(entry)
    });
    let keyspace = store.keyspace(space);
    let tables = keyspace.tree.flush_to_tables(paced)?.map(|(tables, _)| tables).unwrap_or_default();
    let mut flushed_below = lock(&keyspace.flushed_below);
    keyspace.tree.register_tables(&tables, None, None, &[], store.visible_seqno())?;
    *flushed_below = memtable.id + 1;
    Ok(())
}

/// `progress` is the fraction of the entries that the flush has written.
fn may_pause(store: &Store, space: Space, schedule: &mut Schedule, progress: f64) -> bool {
    let view = store.view.load();
    let filled = view.tree(space).memtables[0].memory_bytes() as f64 / store.memtables.typical_bytes as f64;
    schedule.is_ahead(progress, filled) && filled.max(throttle::pressure(&view, &store.memtables)) < URGENT
}

/// A recent progress of a flush, and how full the next memtable was then. Measuring from there spreads the delay from
/// a burst of writes over the rest of the flush.
#[derive(Default)]
struct Schedule {
    progress: f64,
    filled: f64,
}

impl Schedule {
    fn is_ahead(&mut self, progress: f64, filled: f64) -> bool {
        let growth_max = ((FILLED_MAX - self.filled) / (1.0 - self.progress)).max(LATE_GROWTH);
        let is_ahead = filled - self.filled <= (progress - self.progress) * growth_max;
        if progress - self.progress >= SCHEDULE_PROGRESS {
            *self = Schedule { progress, filled };
        }
        is_ahead
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::memtables::AGE_BYTES_MAX;
    use super::super::tests::{flush, open, until};
    use super::*;
    use crate::{Batch, Engine, Space};

    /// Models a flush of 300 steps. Returns the most steps without a pause, and how full the next memtable gets.
    fn model(mut filled: f64, growth_per_pause: f64) -> (u32, f64) {
        let (mut schedule, mut steps, mut steps_max) = (Schedule::default(), 0, 0);
        for step in 1..300 {
            steps += 1;
            steps_max = steps_max.max(steps);
            if schedule.is_ahead(f64::from(step) / 300.0, filled) {
                (steps, filled) = (0, filled + growth_per_pause);
            }
        }
        (steps_max, filled)
    }

    #[test]
    fn a_flush_keeps_up_with_the_writes_in_short_bursts() {
        for (burst, growth, filled_max) in [(0.0, 0.004, 0.42), (0.2, 0.0004, 0.4), (0.5, 0.0004, 0.65)] {
            let (steps, filled) = model(burst, growth);
            assert!(steps <= 11 && filled <= filled_max, "after {burst}: {steps} steps, {filled} full");
        }
    }

    #[test]
    fn a_flusher_writes_the_newest_version_of_each_key() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let value = |key: u16, round: u8| (!key.is_multiple_of(3) || round == 0).then(|| vec![round; 1000].into());
        for round in 0..3 {
            let changes = (0..500u16).map(|key| (Space::Objects, key.to_be_bytes().to_vec().into(), value(key, round)));
            let mut batch = Batch::default();
            batch.changes.extend(changes);
            engine.apply(batch).unwrap();
            if round != 1 {
                flush(&engine, Space::Objects);
            }
        }
        let counts = Vec::from_iter(
            engine.store.view.load().tree(Space::Objects).tables.iter().map(|table| table.metadata.item_count),
        );
        assert_eq!(counts, [500, 500]);
        drop(engine);
        let engine = open(dir.path());
        assert!((0..500u16).all(|key| engine.get(Space::Objects, &key.to_be_bytes()).unwrap() == value(key, 2)));
    }

    #[test]
    fn an_old_memtable_is_flushed_before_the_journals_reach_their_limit() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let incompressible = Bytes::from_iter(StdRng::seed_from_u64(1).random_iter::<u8>().take(1 << 20));
        let write = |space| {
            let mut batch = Batch::default();
            batch.put(space, &b"key"[..], incompressible.clone());
            engine.apply(batch).unwrap();
        };
        let hints = || engine.store.view.load().trees[Space::Hints as usize].clone();
        write(Space::Hints);
        while engine.store.journal.position() < AGE_BYTES_MAX {
            assert_eq!(hints().memtables[0].key_count(), 1);
            until("no flush is running", || !engine.store.view.load().is_flushing());
            write(Space::Objects);
        }
        until("no flush is running", || !engine.store.view.load().is_flushing());
        write(Space::Objects);
        until("the hints are flushed", || hints().tables.bytes() > 0);
        until("the first journal is deleted", || !dir.path().join("0.jnl").exists());
    }
}
