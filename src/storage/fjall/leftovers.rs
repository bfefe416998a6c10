//! Frees obsolete memtables and tables off the paths of reads and writes.
//!
//! The last reference frees tens of megabytes in small allocations, or deletes a file, which takes 20 to 200 ms. Fjall
//! would drop it under a lock that every write takes, and only when the next memtable fills. This module ends fjall's
//! references as soon as possible, so that those of a [retired view](super::store::Store::retired) are the last.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::fjall::AbstractTree;
use kv_core::sync::lock;

use super::compactors::{TABLE_BYTES, merge_width};
use super::disposal::Disposal;
use super::numbered::number;
use super::space_budget::Needs;
use super::store::Store;
use super::tables_folder;
use super::tree_view::{TreeView, memory_bytes};
use crate::Space;

/// Polls between two measurements of the unused tables.
const MEASURE_POLLS: u64 = 50;
/// How long a poll frees memory at the full share, and how many entries it frees between two readings of the clock.
const FREEING_TIME: Duration = Duration::from_millis(30);
const FREEING_STEP: usize = 64;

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
    /// milliseconds, before [`ViewCollector::poll`].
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
            if let Err(error) = history.maintenance(keyspace.path(), store.database.visible_seqno()) {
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
            in_memory_bytes: view.memtables.iter().map(|memtable| memtable.size()).sum(),
            merge_bytes: merge_bytes(&view.tables.level_bytes, first_level_bytes),
            passing_bytes: self.passing_bytes,
        }
    }
}

/// Frees the retired views that no reader has, and their memtables in steps.
#[derive(Default)]
pub(super) struct ViewCollector {
    /// The original size of each memtable, and an iterator that frees one of its entries per item.
    memtables: VecDeque<(u64, Box<dyn Iterator<Item = ()>>)>,
}

impl ViewCollector {
    /// `share` is the share of the time that background work may take.
    pub fn poll(&mut self, store: &Store, share: f64) {
        let unread = Vec::from_iter(lock(&store.retired).extract_if(.., |view| Arc::strong_count(view) == 1));
        let trees = unread.into_iter().filter_map(Arc::into_inner).flat_map(|view| view.trees);
        for memtable in trees.filter_map(Arc::into_inner).flat_map(|tree| tree.memtables).filter_map(Arc::into_inner) {
            self.memtables.push_back((memory_bytes(&memtable), Box::new(memtable.items.into_iter().map(drop))));
        }
        while self.memtables.iter().map(|(bytes, _)| bytes).sum::<u64>() > store.memtables.total_bytes / 2 {
            self.memtables.pop_front();
        }
        let (began, limit) = (Instant::now(), FREEING_TIME.mul_f64(share));
        while !self.memtables.is_empty() && began.elapsed() < limit {
            self.memtables.pop_front_if(|(_, entries)| entries.nth(FREEING_STEP).is_none());
        }
    }

    pub fn is_busy(&self, store: &Store) -> bool {
        !self.memtables.is_empty() || !lock(&store.retired).is_empty()
    }
}

/// The memory of the flushed memtables that snapshots still need.
pub(super) fn pinned_bytes(store: &Store) -> u64 {
    let (current, retired) = (store.view.load(), lock(&store.retired));
    let mut seen = BTreeSet::from_iter(current.trees.iter().flat_map(|tree| &tree.memtables).map(Arc::as_ptr));
    let memtables = retired.iter().flat_map(|view| &view.trees).flat_map(|tree| &tree.memtables);
    memtables.filter(|memtable| seen.insert(Arc::as_ptr(memtable))).map(|memtable| memory_bytes(memtable)).sum()
}

/// The size of the next compaction, given the level sizes: all of level 0 plus the first non-empty level. If the last
/// level is larger than `first_level_bytes`, fjall starts a new level above it.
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
