//! Frees obsolete memtables and tables off the paths of reads and writes.
//!
//! The last reference frees tens of megabytes, or deletes a file, which takes 20 to 200 ms. A tree would drop it under
//! its lock, and only with its next version. This module ends the trees' references as soon as possible, so that those
//! of a [retired view](super::store::Store::retired) are the last.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use kv_core::sync::lock;
use lsm_tree::AbstractTree;

use super::compactors::{TABLE_BYTES, merge_width};
use super::disposal::Disposal;
use super::numbered::number;
use super::space_budget::Needs;
use super::store::Store;
use super::tables_folder;
use super::tree_view::TreeView;
use crate::Space;

/// Polls between two measurements of the unused tables.
const MEASURE_POLLS: u64 = 50;

/// Follows the table files of one keyspace.
pub(super) struct TableFiles {
    pub space: Space,
    polls: u64,
    version: Option<u64>,
    /// The IDs of the tables in use.
    tables: BTreeSet<u64>,
    /// The size of the files that are being written or have been replaced.
    passing_bytes: u64,
}

impl TableFiles {
    pub fn new(space: Space) -> TableFiles {
        TableFiles { space, polls: 0, version: None, tables: BTreeSet::new(), passing_bytes: 0 }
    }

    /// Passes the replaced tables to `disposal`, and returns whether the tables have changed. Call it every few
    /// milliseconds, before [`free_retired_views`].
    pub fn poll(&mut self, store: &Store, view: &TreeView, disposal: &mut Disposal) -> bool {
        let keyspace = store.keyspace(self.space);
        let has_changed = self.version.replace(view.tables.version) != Some(view.tables.version);
        if has_changed {
            let tables = view.tables.iter().map(|table| table.id()).collect();
            let folder = tables_folder(keyspace);
            self.tables.difference(&tables).for_each(|replaced| disposal.hold(folder.join(replaced.to_string())));
            self.tables = tables;
        }
        if keyspace.tree.version_free_list_len() > 0 {
            let mut history = keyspace.tree.get_version_history_lock();
            if let Err(error) = history.maintenance(keyspace.path(), store.visible_seqno()) {
                log::debug!("cannot delete compacted tables yet; will retry: {error}");
            }
        }
        self.polls += 1;
        if self.polls.is_multiple_of(MEASURE_POLLS) {
            let files = fs::read_dir(tables_folder(keyspace)).into_iter().flatten().flatten();
            let passing = files.filter(|file| number(&file.path()).is_some_and(|table| !self.tables.contains(&table)));
            self.passing_bytes = passing.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        }
        has_changed
    }

    /// Whether a file is left to complete or delete.
    pub fn is_busy(&self) -> bool {
        self.passing_bytes > 0
    }

    pub fn needs(&self, view: &TreeView) -> Needs {
        let first_level_bytes = TABLE_BYTES * u64::from(merge_width(self.space, view.tables.bytes()));
        Needs {
            in_memory_bytes: view.memtables.iter().map(|memtable| memtable.data_bytes()).sum(),
            merge_bytes: merge_bytes(&view.tables.level_bytes, first_level_bytes),
            passing_bytes: self.passing_bytes,
        }
    }
}

/// Frees the retired views that no reader has, and returns whether others are left.
pub(super) fn free_retired_views(store: &Store) -> bool {
    let mut retired = lock(&store.retired);
    let unread = Vec::from_iter(retired.extract_if(.., |view| Arc::strong_count(view) == 1));
    let has_others = !retired.is_empty();
    drop(retired);
    drop(unread);
    has_others
}

/// The memory of the flushed memtables that snapshots still need.
pub(super) fn pinned_bytes(store: &Store) -> u64 {
    let (current, retired) = (store.view.load(), lock(&store.retired));
    let mut seen = BTreeSet::from_iter(current.trees.iter().flat_map(|tree| &tree.memtables).map(Arc::as_ptr));
    let memtables = retired.iter().flat_map(|view| &view.trees).flat_map(|tree| &tree.memtables);
    memtables.filter(|memtable| seen.insert(Arc::as_ptr(memtable))).map(|memtable| memtable.memory_bytes()).sum()
}

/// The size of the next compaction, given the level sizes: all of level 0 plus the first non-empty level. If the last
/// level is larger than `first_level_bytes`, `lsm-tree` starts a new level above it.
fn merge_bytes(levels: &[u64], first_level_bytes: u64) -> u64 {
    let Some((new, older)) = levels.split_first() else { return 0 };
    let first = older.iter().position(|bytes| *bytes > 0).filter(|first| {
        let is_last = first + 1 == older.len();
        !is_last || older[*first] <= first_level_bytes
    });
    new + first.map_or(0, |first| older[first])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_tables_are_merged_with_the_first_level() {
        for (levels, bytes) in [
            ([0, 0, 0, 0], 0),
            ([7, 0, 0, 0], 7),
            ([7, 0, 0, 100], 107),
            ([7, 0, 0, 300], 7),
            ([7, 0, 300, 100], 307),
            ([7, 5, 300, 100], 12),
        ] {
            assert_eq!(merge_bytes(&levels, 256), bytes, "{levels:?}");
        }
    }
}
