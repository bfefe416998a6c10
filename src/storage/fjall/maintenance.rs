//! The maintenance threads, which keep background work from delaying requests or filling the disk.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::disposal::Disposal;
use super::flush_timer::FlushTimer;
use super::leftovers::{self, TableFiles};
use super::load::Load;
use super::numbered::Numbered;
use super::pacing::CompactionPacer;
use super::pool::{Pool, Requests};
use super::preload::preload_new_tables;
use super::reclaim::SpaceReclaimer;
use super::store::Store;
use super::writeback::Writeback;
use super::{compactors, flushers, integrity, tables_folder};
use crate::Space;

/// The polling interval while tables are being written or deleted files truncated, unless that work is slow.
const TICK: Duration = Duration::from_millis(10);
/// The polling interval otherwise.
const REST: Duration = Duration::from_millis(30);
/// An idle engine is polled once, and then left alone for this many intervals unless it is written to.
const IDLE_SKIPS: u32 = 2;
const IDLE_INTERVAL: Duration = Duration::from_millis(90);
/// Background work counts as slow below this share of the time.
const SLOW_SHARE: f64 = 0.1;
/// Deleted files are freed urgently unless the spare space is this many times their size.
const SPARE_FACTOR: u64 = 8;
const ROOM_CHECK: Duration = Duration::from_secs(1);
const PRELOAD_CHECK: Duration = Duration::from_millis(500);

/// Dropping this stops and joins the threads, which hold handles on the database.
pub(super) struct Maintenance {
    pacer: CompactionPacer,
    _threads: [Repeating; 3],
    _flushers: Pool,
    _compactors: Pool,
}

impl Maintenance {
    pub fn start(store: &Arc<Store>, pacer: CompactionPacer) -> io::Result<Maintenance> {
        let (flushers, compactors) = (flushers::start(store, &pacer)?, compactors::start(store, &pacer)?);
        let mut reclaimer = SpaceReclaimer::new(store.clone(), pacer.clone());
        let reclaim = move || {
            reclaimer.poll();
            ROOM_CHECK
        };
        let reclaiming = Repeating::start("kv-reclaim", reclaim)?;
        let (preloaded, preload_pacer) = (store.clone(), pacer.clone());
        let preload = move || {
            preload_new_tables(&preloaded, &preload_pacer);
            integrity::poll(&preloaded, &preload_pacer);
            PRELOAD_CHECK
        };
        let preloading = Repeating::start("kv-preload", preload)?;
        let mut poller = Poller::new(store.clone(), pacer.clone(), compactors.requests.clone());
        let polling = Repeating::start("kv-maintenance", move || poller.poll())?;
        Ok(Maintenance {
            pacer,
            _threads: [polling, reclaiming, preloading],
            _flushers: flushers,
            _compactors: compactors,
        })
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.pacer.close();
    }
}

/// Follows the files and the backlog of all keyspaces.
struct Poller {
    store: Arc<Store>,
    pacer: CompactionPacer,
    load: Load,
    compactions: Requests,
    tables: [(TableFiles, Writeback); Space::ALL.len()],
    journals: Numbered,
    disposal: Disposal,
    flush_timer: FlushTimer,
    polled: Instant,
    batches: u64,
    skips_left: u32,
}

impl Poller {
    fn new(store: Arc<Store>, pacer: CompactionPacer, compactions: Requests) -> Poller {
        Poller {
            pacer,
            load: Load::new(),
            compactions,
            tables: Space::ALL
                .map(|space| (TableFiles::new(space), Writeback::new(tables_folder(store.keyspace(space))))),
            journals: Numbered::journals(store.path.clone()),
            disposal: Disposal::default(),
            flush_timer: FlushTimer::new(Instant::now()),
            polled: Instant::now(),
            batches: 0,
            skips_left: 0,
            store,
        }
    }

    /// Returns the delay until the next call.
    fn poll(&mut self) -> Duration {
        let store = &*self.store;
        let has_writes = std::mem::replace(&mut self.batches, store.meter.read().batches) != self.batches;
        if !has_writes && self.skips_left > 0 {
            self.skips_left -= 1;
            return IDLE_INTERVAL;
        }
        store.refresh();
        self.flush_timer.poll(store, Instant::now());
        let (view, mut is_busy) = (store.view.load_full(), has_writes);
        for (files, writeback) in &mut self.tables {
            writeback.poll();
            if files.poll(store, view.tree(files.space), &mut self.disposal) {
                store.ledger.on_tables_changed(store.keyspace(files.space), &view.tree(files.space).tables);
                self.compactions.add(files.space);
            }
            is_busy |= files.is_busy() || view.tree(files.space).sealed() > 0;
        }
        store.budget.note(self.tables.iter().map(|(files, _)| files.needs(view.tree(files.space))).sum());
        self.load.measure(store, &view);
        let share = self.load.compaction_share(store, &view);
        self.pacer.set_backlog(view.young_runs(), share);
        drop(view);
        // The next poll repeats a listing that has failed.
        for journal in self.journals.begun().into_iter().flatten() {
            self.disposal.hold_journal(journal);
        }
        let has_retired_views = leftovers::free_retired_views(store);
        let (backlog, budget) = (self.disposal.backlog_bytes(), &store.budget);
        let is_short =
            backlog > 0 && budget.bytes_free().saturating_sub(budget.bytes_wanted()) < SPARE_FACTOR * backlog;
        let elapsed = std::mem::replace(&mut self.polled, Instant::now()).elapsed().min(2 * REST);
        self.disposal.poll((self.load.disposal_bytes_per_s(backlog) * elapsed.as_secs_f64()) as u64, is_short);
        let is_writing =
            self.disposal.backlog_bytes() > 0 || self.tables.iter().any(|(_, writeback)| writeback.are_written());
        let is_idle = !is_busy && !is_writing && !has_retired_views;
        self.skips_left = if is_idle { IDLE_SKIPS } else { 0 };
        if is_short || is_writing && share >= SLOW_SHARE { TICK } else { REST }
    }
}

/// A thread that runs a task repeatedly until this is dropped.
struct Repeating(Option<(Sender<Infallible>, JoinHandle<()>)>);

impl Repeating {
    /// `work` returns the delay until its next run.
    fn start(name: &str, mut work: impl FnMut() -> Duration + Send + 'static) -> io::Result<Repeating> {
        let (running, ended) = mpsc::channel();
        let thread = thread::Builder::new().name(name.into()).spawn(move || {
            let mut pause = TICK;
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                pause = work();
            }
        })?;
        Ok(Repeating(Some((running, thread))))
    }
}

impl Drop for Repeating {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            // A panic has already been logged, and nothing depends on the thread.
            let _ = thread.join();
        }
    }
}
