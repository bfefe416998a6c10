//! The maintenance threads, which keep fjall's background work from delaying requests or filling the disk.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ::fjall::{Database, Keyspace};

use super::disposal::Disposal;
use super::garbage::GarbageMeter;
use super::leftovers::DeferredCleanup;
use super::numbered::Numbered;
use super::pacing::CompactionPacer;
use super::reclaim::SpaceReclaimer;
use super::snapshots::Snapshots;
use super::space_budget::SpaceBudget;
use super::tables_folder;
use super::writeback::Writeback;

/// The polling interval while tables are being written or deleted files truncated.
const TICK: Duration = Duration::from_millis(10);
/// The polling interval otherwise.
const REST: Duration = Duration::from_millis(30);
/// An idle engine is polled once, and then left alone for this many intervals unless it is written to.
const IDLE_SKIPS: u32 = 7;
const ROOM_CHECK: Duration = Duration::from_secs(1);

pub(super) struct MaintenanceParts {
    pub database: Database,
    pub spaces: Vec<Keyspace>,
    pub pacer: CompactionPacer,
    pub budget: Arc<SpaceBudget>,
    pub snapshots: Snapshots,
    pub meter: Arc<GarbageMeter>,
}

/// Dropping this stops and joins the threads, which hold handles on the database.
pub(super) struct Maintenance {
    pacer: CompactionPacer,
    _threads: [Repeating; 2],
}

impl Maintenance {
    pub fn start(path: &Path, parts: MaintenanceParts) -> io::Result<Maintenance> {
        let MaintenanceParts { database, spaces, pacer, budget, snapshots, meter } = parts;
        let mut reclaim =
            SpaceReclaimer::new(database.clone(), spaces.clone(), budget.clone(), snapshots.clone(), meter.clone());
        let reclaim = Repeating::start("squeezing", move || {
            reclaim.poll();
            ROOM_CHECK
        })?;
        let (mut journals, mut disposal) = (Numbered::new(path.into()), Disposal::default());
        let mut tables: Vec<Writeback> = spaces.iter().map(|space| Writeback::new(tables_folder(space))).collect();
        let mut leftovers: Vec<DeferredCleanup> = spaces.iter().cloned().map(DeferredCleanup::new).collect();
        let pace = pacer.clone();
        let (mut batches, mut skips_left) = (0, 0);
        let polling = Repeating::start("attendant", move || {
            let has_writes = std::mem::replace(&mut batches, meter.read().batches) != batches;
            if !has_writes && skips_left > 0 {
                skips_left -= 1;
                return REST;
            }
            tables.iter_mut().for_each(Writeback::poll);
            for space in &mut leftovers {
                space.poll(&mut disposal);
                space.delete_replaced_tables(&database, &snapshots);
            }
            budget.note(leftovers.iter().map(DeferredCleanup::needs).sum());
            journals.begun().into_iter().for_each(|journal| disposal.hold(journal));
            disposal.poll();
            pace.poll(&spaces);
            let is_writing = disposal.is_busy() || tables.iter().any(Writeback::are_written);
            let is_idle = !has_writes && !is_writing && !leftovers.iter().any(DeferredCleanup::is_busy);
            skips_left = if is_idle { IDLE_SKIPS } else { 0 };
            if is_writing { TICK } else { REST }
        })?;
        Ok(Maintenance { pacer, _threads: [polling, reclaim] })
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        // Closing fjall waits for its compactions.
        self.pacer.hurry();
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
