//! The maintenance threads, which keep fjall's background work from delaying requests or filling the disk.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::compactors::{Compactors, Requests};
use super::disposal::Disposal;
use super::flushers::Flushers;
use super::layout::Tree;
use super::leftovers::{TableFiles, free_retired};
use super::migration::{Migration, Progress};
use super::numbered::Numbered;
use super::pacing::{CompactionPacer, Load};
use super::reclaim::SpaceReclaimer;
use super::store::{Store, lock};
use super::tables_folder;
use super::writeback::Writeback;

/// The polling interval while tables are being written or deleted files truncated.
const TICK: Duration = Duration::from_millis(10);
/// The polling interval otherwise.
const REST: Duration = Duration::from_millis(30);
/// An idle engine is polled once, and then left alone for this many intervals unless it is written to.
const IDLE_SKIPS: u32 = 7;
const ROOM_CHECK: Duration = Duration::from_secs(1);
/// After each step, a migration pauses this many times as long.
const MIGRATION_PAUSES: u32 = 4;

/// Dropping this stops and joins the threads, which hold handles on the database.
pub(super) struct Maintenance {
    pacer: CompactionPacer,
    _threads: [Repeating; 2],
    _flushers: Flushers,
    _compactors: Compactors,
}

impl Maintenance {
    pub fn start(store: &Arc<Store>, pacer: CompactionPacer) -> io::Result<Maintenance> {
        let (flushers, compactors) = (Flushers::start(store, &pacer)?, Compactors::start(store, &pacer)?);
        let (mut reclaimer, mut polled) = (SpaceReclaimer::new(store.clone(), pacer.clone()), None::<Instant>);
        let (mut migration, migrated) = (Migration::default(), store.clone());
        let rewriting = Repeating::start("kv-reclaim", move || {
            let began = Instant::now();
            let (progress, took) = (migration.step(&migrated), began.elapsed());
            if progress != Progress::Moved || polled.is_none_or(|polled| polled.elapsed() >= ROOM_CHECK) {
                reclaimer.poll(progress == Progress::NeedsSpace);
                polled = Some(Instant::now());
            }
            if progress == Progress::Moved { (took * MIGRATION_PAUSES).min(ROOM_CHECK) } else { ROOM_CHECK }
        })?;
        let mut poller = Poller::new(store.clone(), pacer.clone(), compactors.requests.clone());
        let polling = Repeating::start("kv-maintenance", move || poller.poll())?;
        Ok(Maintenance { pacer, _threads: [polling, rewriting], _flushers: flushers, _compactors: compactors })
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
    tables: [(TableFiles, Writeback); Tree::ALL.len()],
    journals: Numbered,
    disposal: Disposal,
    batches: u64,
    skips_left: u32,
}

impl Poller {
    fn new(store: Arc<Store>, pacer: CompactionPacer, compactions: Requests) -> Poller {
        Poller {
            pacer,
            load: Load::new(),
            compactions,
            tables: Tree::ALL.map(|tree| (TableFiles::new(tree), Writeback::new(tables_folder(store.space(tree))))),
            journals: Numbered::new(store.path.clone()),
            disposal: Disposal::default(),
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
            return REST;
        }
        store.refresh();
        let (view, mut is_busy) = (store.view.load_full(), has_writes);
        for (files, writeback) in &mut self.tables {
            writeback.poll();
            if files.poll(store, view.tree(files.tree), &mut self.disposal) {
                self.compactions.add(files.tree);
            }
            is_busy |= files.is_busy() || view.tree(files.tree).sealed > 0;
        }
        store.budget.note(self.tables.iter().map(|(files, _)| files.needs(view.tree(files.tree))).sum());
        self.pacer.set_backlog(view.young_runs(), self.load.compaction_share(store, view.young_runs()));
        drop(view);
        self.journals.begun().into_iter().for_each(|journal| self.disposal.hold(journal));
        free_retired(store);
        self.disposal.poll(self.disposal.is_busy() && store.budget.is_short());
        let is_writing = self.disposal.is_busy() || self.tables.iter().any(|(_, writeback)| writeback.are_written());
        let is_idle = !is_busy && !is_writing && lock(&store.retired).is_empty();
        self.skips_left = if is_idle { IDLE_SKIPS } else { 0 };
        if is_writing { TICK } else { REST }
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
