//! Frees obsolete memtables and tables off the read path.
//!
//! Fjall drops flushed memtables and compacted tables under a lock that every read takes. The last reference frees tens
//! of megabytes in small allocations and deletes files, which was measured to stall reads, and their event loops, for
//! 20 to 200 ms. So this module keeps an extra reference and drops it after fjall.
//!
//! Fjall also releases replaced tables only when the next memtable fills, so a store that deletes much and then writes
//! little would not regain the space. This module triggers that cleanup earlier.

use std::any::Any;
use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::sync::Arc;

use ::fjall::{AbstractTree, Database, Keyspace};

use super::disposal::Disposal;
use super::numbered::number;
use super::snapshots::Snapshots;
use super::space_budget::Needs;
use super::{MEMTABLE_BYTES_MAX, tables_folder};

/// For how many polls a replaced set of tables is retained. Fjall releases it at once, unless an old snapshot is open;
/// then fjall deletes the tables itself.
const RETAIN_POLLS: u64 = 100;
/// Polls between two cleanups, and between two measurements of the unused tables.
const CLEANUP_POLLS: u64 = 50;
/// Above this size of the last level, fjall starts a new level above it.
const FIRST_LEVEL_BYTES: u64 = 256 << 20;

/// Extra references to one space's memtables and tables.
pub(super) struct DeferredCleanup {
    space: Keyspace,
    polls: u64,
    memtables: Vec<Arc<dyn Any + Send + Sync>>,
    /// The IDs of the tables in use.
    tables: BTreeSet<u64>,
    /// Recent sets of tables: version ID, the poll at which it was first seen, and the reference.
    versions: VecDeque<(u64, u64, Box<dyn Any + Send>)>,
    merge_bytes: u64,
    /// The size of the table files that are being written or have been replaced.
    passing_bytes: u64,
}

impl DeferredCleanup {
    pub fn new(space: Keyspace) -> DeferredCleanup {
        DeferredCleanup {
            space,
            polls: 0,
            memtables: vec![],
            tables: BTreeSet::new(),
            versions: VecDeque::new(),
            merge_bytes: 0,
            passing_bytes: 0,
        }
    }

    /// References new memtables and tables, and frees obsolete ones. Call it every few milliseconds.
    pub fn poll(&mut self, disposal: &mut Disposal) {
        self.polls += 1;
        let memtable: Arc<dyn Any + Send + Sync> = self.space.tree.active_memtable();
        if !self.memtables.iter().any(|held| Arc::ptr_eq(held, &memtable)) {
            self.memtables.push(memtable);
        }
        self.memtables.retain(|memtable| Arc::strong_count(memtable) > 1);

        let version = self.space.tree.current_version();
        if self.versions.back().is_none_or(|(number, ..)| *number != version.id()) {
            let tables = version.iter_tables().map(|table| table.id()).collect();
            let folder = tables_folder(&self.space);
            self.tables.difference(&tables).for_each(|replaced| disposal.hold(folder.join(replaced.to_string())));
            self.tables = tables;
            self.merge_bytes = merge_bytes(&version.iter_levels().map(|level| level.size()).collect::<Vec<_>>());
            self.versions.push_back((version.id(), self.polls, Box::new(version)));
        }
        while self.versions.get(1).is_some_and(|(_, replaced_at, _)| replaced_at + RETAIN_POLLS < self.polls) {
            self.versions.pop_front();
        }
        if self.polls.is_multiple_of(CLEANUP_POLLS) {
            let files = fs::read_dir(tables_folder(&self.space)).into_iter().flatten().flatten();
            let passing = files.filter(|file| number(&file.path()).is_some_and(|table| !self.tables.contains(&table)));
            self.passing_bytes = passing.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        }
    }

    /// Makes fjall delete its replaced tables, unless a snapshot may read them.
    pub fn delete_replaced_tables(&self, database: &Database, snapshots: &Snapshots) {
        if self.polls.is_multiple_of(CLEANUP_POLLS)
            && self.space.tree.version_free_list_len() > 0
            && let Some(unread) = snapshots.unread_before(database)
            && let Err(error) = self.space.tree.get_version_history_lock().maintenance(self.space.path(), unread)
        {
            log::warn!("cannot delete compacted tables yet; will retry: {error}");
        }
    }

    /// Whether anything is left to free or delete.
    pub fn is_busy(&self) -> bool {
        self.memtables.len() > 1
            || self.versions.len() > 1
            || self.passing_bytes > 0
            || self.space.tree.version_free_list_len() > 0
    }

    pub fn needs(&self) -> Needs {
        let full = self.space.tree.sealed_memtable_count() as u64;
        Needs {
            in_memory_bytes: self.space.tree.active_memtable().size() + full * MEMTABLE_BYTES_MAX,
            merge_bytes: self.merge_bytes,
            passing_bytes: self.passing_bytes,
        }
    }
}

/// The size of the next compaction, given the level sizes: all of level 0 plus the first non-empty level.
fn merge_bytes(levels: &[u64]) -> u64 {
    let Some((new, older)) = levels.split_first() else { return 0 };
    let first = older.iter().position(|bytes| *bytes > 0).filter(|first| {
        let is_last = first + 1 == older.len();
        !is_last || older[*first] <= FIRST_LEVEL_BYTES
    });
    new + first.map_or(0, |first| older[first])
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use ::fjall::{Database, KeyspaceCreateOptions};

    use super::*;

    struct Fixture {
        space: Keyspace,
        leftovers: DeferredCleanup,
        disposal: Disposal,
        database: Database,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        fn new() -> Fixture {
            let dir = tempfile::tempdir().unwrap();
            let database = Database::builder(dir.path()).open().unwrap();
            let space = database.keyspace("objects", KeyspaceCreateOptions::default).unwrap();
            let leftovers = DeferredCleanup::new(space.clone());
            let mut fixture = Fixture { space, leftovers, disposal: Disposal::default(), database, _dir: dir };
            fixture.poll(1);
            fixture
        }

        fn write_out(&self) {
            self.space.insert([1], [1]).unwrap();
            self.space.rotate_memtable_and_wait().unwrap();
        }

        fn poll(&mut self, times: u64) {
            for _ in 0..times {
                self.leftovers.poll(&mut self.disposal);
                self.disposal.poll();
            }
        }

        /// Flushes until `is_over`, since fjall releases old data only on a flush.
        fn go_on_until(&mut self, is_over: impl Fn(&DeferredCleanup) -> bool) {
            for _ in 0..20 {
                if is_over(&self.leftovers) {
                    return;
                }
                self.write_out();
                self.poll(RETAIN_POLLS + 2);
            }
            panic!("still held");
        }
    }

    #[test]
    fn obsolete_data_is_freed_after_fjall_releases_it() {
        let mut fixture = Fixture::new();
        let first = Arc::downgrade(&fixture.leftovers.memtables[0]);
        fixture.write_out();
        assert!(first.upgrade().is_some(), "freed by fjall");
        fixture.poll(1);
        assert_eq!(fixture.leftovers.versions.len(), 2, "with a table, and without");
        fixture.go_on_until(|leftovers| first.upgrade().is_none() && leftovers.versions.len() == 1);
    }

    #[test]
    fn merged_tables_are_deleted_though_nothing_is_written_any_more() {
        let mut fixture = Fixture::new();
        fixture.write_out();
        fixture.poll(1);
        let replaced = fs::read_dir(tables_folder(&fixture.space)).unwrap().next().unwrap().unwrap().path();
        fixture.space.major_compact().unwrap();
        let snapshots = Snapshots::default();
        let reading = snapshots.begin();
        let mut poll = |times: u64| {
            for _ in 0..times {
                fixture.poll(1);
                fixture.leftovers.delete_replaced_tables(&fixture.database, &snapshots);
            }
        };
        poll(2 * (RETAIN_POLLS + CLEANUP_POLLS));
        assert!(replaced.exists(), "somebody may read it");
        drop(reading);
        poll(2 * (RETAIN_POLLS + CLEANUP_POLLS));
        assert!(!replaced.exists());
    }

    #[test]
    fn new_tables_are_merged_with_the_first_level() {
        const MIB: u64 = 1 << 20;
        for (levels, bytes) in [
            ([0, 0, 0, 0], 0),
            ([7, 0, 0, 0], 7),
            ([7, 0, 0, 100], 107),
            ([7, 0, 0, 300], 7),
            ([7, 0, 300, 100], 307),
            ([7, 5, 300, 100], 12),
        ] {
            assert_eq!(merge_bytes(&levels.map(|mib| mib * MIB)), bytes * MIB, "{levels:?}");
        }
    }

    #[test]
    fn merged_tables_are_shortened_when_they_are_deleted() {
        let mut fixture = Fixture::new();
        fixture.write_out();
        fixture.poll(1);
        let table = fs::read_dir(tables_folder(&fixture.space)).unwrap().next().unwrap().unwrap();
        let table = File::open(table.path()).unwrap();
        fixture.space.major_compact().unwrap();
        fixture.go_on_until(|_| table.metadata().unwrap().len() == 0);
    }
}
