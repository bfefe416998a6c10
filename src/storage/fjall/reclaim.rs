//! Reclaims the space of deleted data when the disk is nearly full.
//!
//! Deleted data stays on disk until a compaction meets its tombstone, and fjall compacts only levels that have grown.
//! That would never happen on a disk that accepts only deletes. So after any write to such a disk, this module flushes
//! the memtables, which also frees journals, and runs a major compaction of each space.
//!
//! That needs as much free space as the surviving data. If space runs out, the compaction is aborted and its output
//! deleted; a hopeless one is not started. Space must then come from fjall's own compactions or from the operator.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ::fjall::{AbstractTree, Database, Keyspace};

use super::numbered::number;
use super::space_budget::SpaceBudget;
use super::tables_folder;

const LOG_TARGET: &str = "kv::storage::fjall::squeezing";

pub(super) const THREAD: &str = "squeezing";

/// The minimum interval between two attempts.
const PAUSE: Duration = Duration::from_secs(10);

/// An attempt needs at least the space's size divided by this to be free.
const LEFT_MIN: u64 = 4;

pub(super) fn is_this_thread() -> bool {
    thread::current().name() == Some(THREAD)
}

pub(super) struct SpaceReclaimer {
    database: Database,
    spaces: Vec<Keyspace>,
    budget: Arc<SpaceBudget>,
    /// The number of batches applied.
    applied: Arc<AtomicU64>,
    /// The value of `applied` that the last attempt covered.
    merged: u64,
    /// The value of `applied` when the current attempt flushed the memtables.
    flushed: Option<u64>,
    last: Option<Instant>,
}

impl SpaceReclaimer {
    pub fn new(
        database: Database,
        spaces: Vec<Keyspace>,
        budget: Arc<SpaceBudget>,
        applied: Arc<AtomicU64>,
    ) -> SpaceReclaimer {
        SpaceReclaimer { database, spaces, budget, applied, merged: 0, flushed: None, last: None }
    }

    /// Starts or continues an attempt if one is needed. Call it about once a second.
    pub fn poll(&mut self) {
        if !self.budget.is_short() {
            self.flushed = None;
            return;
        }
        let applied = self.applied.load(Ordering::Relaxed);
        match self.flushed {
            None if applied != self.merged && self.last.is_none_or(|last| last.elapsed() >= PAUSE) => {
                self.flushed = Some(applied);
                for space in &self.spaces {
                    if let Err(error) = space.rotate_memtable() {
                        log::warn!(target: LOG_TARGET, "cannot flush the memtables to reclaim disk space: {error}");
                    }
                }
            }
            Some(flushed) if !self.is_busy() => {
                self.spaces.iter().for_each(|space| self.merge(space));
                (self.merged, self.flushed, self.last) = (flushed, None, Some(Instant::now()));
            }
            _ => {}
        }
    }

    fn is_busy(&self) -> bool {
        self.database.active_compactions() > 0 || self.spaces.iter().any(|space| space.tree.sealed_memtable_count() > 0)
    }

    fn merge(&self, space: &Keyspace) {
        if space.tree.disk_space() / LEFT_MIN > self.budget.bytes_for_merges() {
            return;
        }
        // Compactions start after a flush, so with this lock no other table is created meanwhile.
        let _alone = space.tree.get_flush_lock();
        if let Err(error) = space.major_compact() {
            log::info!(target: LOG_TARGET, "compaction could not reclaim disk space; delete more data: {error}");
            delete_unfinished(space);
        }
    }
}

/// Deletes the output of an aborted compaction: the tables numbered above all that are in use.
fn delete_unfinished(space: &Keyspace) {
    let newest = space.tree.current_version().iter_tables().map(|table| table.id()).max();
    for table in fs::read_dir(tables_folder(space)).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if number(&table) > newest
            && let Err(error) = fs::remove_file(&table)
        {
            log::warn!(target: LOG_TARGET, "cannot delete the unfinished table {}: {error}", table.display());
        }
    }
}
