//! The threads that flush full memtables, no faster than the writes require.
//!
//! Fjall writes a memtable at full speed, and journal fsyncs wait up to 100 ms behind that. A flusher takes the
//! keyspace's flush lock before the memtable is sealed. Fjall's worker then still rotates and deletes the journals, but
//! finds nothing to write. Without a free flusher, the worker flushes as usual.

use std::convert::Infallible;
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use ::fjall::{AbstractTree, Error, Keyspace, PersistMode, Slice};
use kv_core::sync::lock;
use lsm_tree::Memtable;

use super::pacing::CompactionPacer;
use super::store::Store;
use super::throttle;
use super::tree_view::memory_bytes;
use crate::Space;

pub(super) const THREADS: usize = 2;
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

struct Request {
    space: Space,
    /// Dropped once the flusher has the flush lock.
    locked: Sender<Infallible>,
    sealed: Receiver<Arc<Memtable>>,
    /// The flusher's own channel, which it returns to the idle ones.
    channel: Sender<Request>,
}

/// `None` unless the flushers are running.
#[derive(Default)]
pub(super) struct IdleFlushers(Mutex<Option<Vec<Sender<Request>>>>);

impl IdleFlushers {
    /// Passes the active memtable to a flusher if possible. `rotate` returns whether it has sealed that.
    pub fn seal<E>(
        &self,
        keyspace: &Keyspace,
        space: Space,
        rotate: impl FnOnce() -> Result<bool, E>,
    ) -> Result<(), E> {
        let memtable = keyspace.tree.active_memtable();
        // An earlier flush would have the lock, and its table must be registered first.
        let is_paced = memtable.size() > STEP_BYTES && keyspace.tree.sealed_memtable_count() == 0;
        let flusher = is_paced.then(|| self.reserve(space)).flatten();
        // Fjall may have sealed a memtable by itself meanwhile.
        let is_oldest =
            keyspace.tree.active_memtable().id() == memtable.id() && keyspace.tree.sealed_memtable_count() == 0;
        if rotate()?
            && let Some(flusher) = flusher.filter(|_| is_oldest)
        {
            drop(flusher.send(memtable));
        }
        Ok(())
    }

    /// Returns once a flusher has the keyspace's flush lock.
    fn reserve(&self, space: Space) -> Option<Sender<Arc<Memtable>>> {
        let channel = lock(&self.0).as_mut()?.pop()?;
        let ((locked, has_lock), (sender, sealed)) = (mpsc::channel(), mpsc::channel());
        channel.clone().send(Request { space, locked, sealed, channel }).ok()?;
        let Err(_) = has_lock.recv();
        Some(sender)
    }
}

/// Dropping this waits for the running flushes.
pub(super) struct Flushers {
    store: Arc<Store>,
    threads: Vec<JoinHandle<()>>,
}

impl Flushers {
    pub fn start(store: &Arc<Store>, pacer: &CompactionPacer) -> io::Result<Flushers> {
        let mut flushers = Flushers { store: store.clone(), threads: vec![] };
        for _ in 0..THREADS {
            let (sender, requests) = mpsc::channel();
            lock(&store.flushers.0).get_or_insert_default().push(sender);
            let (store, pacer) = (store.clone(), pacer.clone());
            flushers.threads.push(thread::Builder::new().name("kv-flush".into()).spawn(move || {
                for Request { space, locked, sealed, channel } in requests {
                    let _flushing = store.keyspace(space).tree.get_flush_lock();
                    drop(locked);
                    if let Ok(memtable) = sealed.recv()
                        && let Err(error) = flush(&store, &pacer, space, &memtable)
                    {
                        store.write_failed(error);
                    }
                    if let Some(idle) = lock(&store.flushers.0).as_mut() {
                        idle.push(channel);
                    }
                }
            })?);
        }
        Ok(flushers)
    }
}

impl Drop for Flushers {
    fn drop(&mut self) {
        *lock(&self.store.flushers.0) = None;
        // A panic has already been logged.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn flush(store: &Store, pacer: &CompactionPacer, space: Space, memtable: &Memtable) -> Result<(), Error> {
    // Otherwise a power loss could keep the part of a batch that is in this table, and lose the rest.
    store.ledger.sync(|| store.database.persist(PersistMode::SyncData))?;
    let (mut step_bytes, mut last, count) = (0, None::<Slice>, memtable.len() as f64);
    let mut schedule = Schedule::default();
    let paced = memtable.iter().enumerate().filter_map(|(index, entry)| {
        let key = &entry.key.user_key;
        if last.replace(key.clone()).as_ref() == Some(key) {
            return None;
        }
        step_bytes += (key.len() + entry.value.len()) as u64;
        if step_bytes >= STEP_BYTES {
            step_bytes = 0;
            if may_pause(store, space, &mut schedule, index as f64 / count) {
                pacer.pause();
            }
        }
        Some(Ok(entry))
    });
    let lsm = &store.keyspace(space).tree;
    if let Some((tables, _)) = lsm.flush_to_tables(paced)? {
        lsm.register_tables(&tables, None, None, &[memtable.id()], store.database.visible_seqno())?;
    }
    Ok(())
}

/// `progress` is the fraction of the entries that the flush has written.
fn may_pause(store: &Store, space: Space, schedule: &mut Schedule, progress: f64) -> bool {
    let view = store.view.load();
    let filled = memory_bytes(&view.tree(space).memtables[0]) as f64 / store.memtables.typical_bytes as f64;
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
        assert!(engine.store.database.write_buffer_size() > 1_000_000, "fjall counts only its own flushes");
        drop(engine);
        let engine = open(dir.path());
        assert!((0..500u16).all(|key| engine.get(Space::Objects, &key.to_be_bytes()).unwrap() == value(key, 2)));
    }

    #[test]
    fn an_old_memtable_is_flushed_before_the_journals_reach_their_limit() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let write = |space, bytes: u64| {
            let mut batch = Batch::default();
            batch.put(space, &b"key"[..], vec![0; bytes as usize]);
            engine.apply(batch).unwrap();
        };
        let hints = || engine.store.view.load().trees[Space::Hints as usize].clone();
        write(Space::Hints, 2 * STEP_BYTES);
        for _ in 0..8 {
            (0..20).for_each(|_| write(Space::Objects, AGE_BYTES_MAX / 160));
            assert_eq!(hints().memtables[0].len(), 1);
            flush(&engine, Space::Objects);
        }
        write(Space::Objects, 1);
        assert!(hints().memtables[0].is_empty());
        until("the hints are flushed", || hints().tables.bytes() > 0);
    }
}
