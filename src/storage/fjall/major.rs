//! Runs a major compaction that can be aborted.
//!
//! Only a compaction filter can abort a compaction, and `lsm-tree` then leaves the output behind. The filter is created
//! on the compacting thread, which is how it learns that its compaction is this one.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;

use lsm_tree::{AbstractTree, AnyTree, Error as LsmError, SeqNo};

use super::numbered::number;

thread_local! {
    static COMPACTING: RefCell<Option<AnyTree>> = const { RefCell::new(None) };
}

/// Rewrites all tables of a space without the versions that were replaced before `watermark`. Other compactions of the
/// space wait meanwhile.
pub(super) fn compact(tree: &AnyTree, table_bytes: u64, watermark: SeqNo) -> Result<(), LsmError> {
    COMPACTING.set(Some(tree.clone()));
    let result = tree.major_compact(table_bytes, watermark);
    COMPACTING.set(None);
    result
}

/// A running major compaction.
pub(super) struct MajorCompaction {
    tree: AnyTree,
    first_table: u64,
    young_runs: usize,
}

impl MajorCompaction {
    /// The compaction that this thread is starting, if it is a major one.
    pub fn of_this_thread() -> Option<MajorCompaction> {
        let tree = COMPACTING.with_borrow(Clone::clone)?;
        Some(MajorCompaction { first_table: tree.next_table_id(), young_runs: usize::MAX, tree })
    }

    /// Whether a memtable was flushed since the first call, so that other compactions are waiting.
    pub fn blocks_others(&mut self) -> bool {
        let young_runs = self.tree.l0_run_count();
        self.young_runs = self.young_runs.min(young_runs);
        young_runs > self.young_runs
    }

    /// Call this before an aborted compaction returns. Until then only flushes can have added tables, and none is
    /// running while the flush lock is held, so every new table that is not in use is output.
    pub fn delete_output(&self) {
        let _no_flush = self.tree.get_flush_lock();
        let used: BTreeSet<u64> = self.tree.current_version().iter_tables().map(|table| table.id()).collect();
        let files = fs::read_dir(self.tree.tree_config().path.join(lsm_tree::file::TABLES_FOLDER))
            .into_iter()
            .flatten()
            .flatten();
        for table in files.map(|entry| entry.path()) {
            if number(&table).is_some_and(|id| id >= self.first_table && !used.contains(&id))
                && let Err(error) = fs::remove_file(&table)
            {
                log::warn!("cannot delete the unfinished table {}: {error}", table.display());
            }
        }
    }
}
