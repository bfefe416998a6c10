//! Decides whether a table is permanently damaged.
//!
//! One failed read proves nothing, so a maintenance thread reads the block again. A second checksum failure is damage,
//! and so is an `EIO` that persists, which is how a disk reports a bad sector.
//!
//! A compaction cannot pass a damaged block, and dropping the block would bring back the older versions of its keys. So
//! the keyspace is no longer compacted, and the engine takes writes only until its backlog is too large. The node uses
//! that time to replace the store.

use std::fmt::Display;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use lsm_tree::Error as LsmError;

use super::pacing::CompactionPacer;
use super::store::Store;
use super::table_reader::is_eio;
use super::table_scan::TableScan;
use super::view::View;
use super::{is_corruption, tables_folder};
use crate::Space;

/// A block that returns `EIO` for this long is damaged. Further ones need to fail only twice.
const UNREADABLE_TIME: Duration = Duration::from_secs(60);
/// A search for damage pauses after this much.
const STEP_BYTES: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Integrity {
    damage: OnceLock<String>,
    is_compaction_blocked: [AtomicBool; Space::ALL.len()],
    has_searched: AtomicBool,
}

impl Integrity {
    /// Describes the first damage that was confirmed.
    pub fn damage(&self) -> Option<&String> {
        self.damage.get()
    }

    pub fn is_compaction_blocked(&self, space: Space) -> bool {
        self.is_compaction_blocked[space as usize].load(Relaxed)
    }

    /// The most level-0 runs in a keyspace that cannot be compacted.
    pub fn blocked_runs(&self, view: &View) -> usize {
        let blocked = Space::ALL.into_iter().filter(|space| self.is_compaction_blocked(*space));
        blocked.map(|space| view.tree(space).tables.young_runs).max().unwrap_or(0)
    }

    pub fn report(&self, path: &Path, error: &dyn Display) {
        if self.damage.set(format!("{} is damaged", path.display())).is_ok() {
            log::error!("{} is damaged: {error}", path.display());
        }
    }
}

/// Returns whether damage was the cause. No further compaction of the keyspace may start then.
pub(super) fn on_compaction_failed(store: &Store, space: Space, error: &LsmError) -> bool {
    if is_corruption(error) {
        store.integrity.report(&tables_folder(store.keyspace(space)), error);
        store.integrity.is_compaction_blocked[space as usize].store(true, Relaxed);
    }
    is_corruption(error)
}

/// Repeats the reads that have failed. Call it about once a second.
pub(super) fn poll(store: &Store, pacer: &CompactionPacer) {
    let view = store.view.load_full();
    // A compaction does not say whether its `EIO` was from a read.
    if store.is_poisoned() && store.integrity.damage().is_none() && !store.integrity.has_searched.swap(true, Relaxed) {
        read_until_error(&view, pacer);
    }
    let tables = || view.trees.iter().flat_map(|tree| tree.tables.iter());
    for table in tables().filter(|table| !table.has_bad_sector.load(Relaxed)) {
        let Some((error, failing_for)) = table.repeat_failed_read() else { continue };
        let is_bad_sector = is_eio(&error)
            && (failing_for >= UNREADABLE_TIME || tables().any(|other| other.has_bad_sector.load(Relaxed)));
        table.has_bad_sector.store(is_bad_sector, Relaxed);
        if is_corruption(&error) || is_bad_sector {
            store.integrity.report(&table.path, &error);
        }
    }
}

fn read_until_error(view: &View, pacer: &CompactionPacer) {
    use std::ops::Bound::Unbounded;
    let tables = view.trees.iter().flat_map(|tree| tree.tables.iter());
    let entries = tables.flat_map(|table| TableScan::new(table, (Unbounded, Unbounded)));
    let mut bytes = 0;
    for entry in entries.map_while(Result::ok).take_while(|_| !pacer.is_closing()) {
        bytes += entry.key.user_key.len() + entry.value.len();
        if bytes >= STEP_BYTES {
            bytes = 0;
            pacer.pause();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use super::super::FjallEngine;
    use super::super::tests::{flush, open, until};
    use super::super::throttle::YOUNG_RUNS_HIGH;
    use super::*;
    use crate::{Batch, Engine, Ranges, Space, StorageError};

    fn add_table(engine: &FjallEngine) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        batch.put(Space::Objects, "key", vec![1; 100]);
        engine.apply(batch).map(|()| flush(engine, Space::Objects))
    }

    fn damaged_engine(path: &Path) -> FjallEngine {
        let engine = open(path);
        add_table(&engine).unwrap();
        let table = engine.store.view.load().tree(Space::Objects).tables.iter().next().unwrap().path.clone();
        File::options().write(true).open(&*table).unwrap().write_all_at(b"damage", 40).unwrap();
        engine
    }

    #[test]
    fn a_failed_read_names_the_damaged_table() {
        let dir = tempfile::tempdir().unwrap();
        let engine = damaged_engine(dir.path());
        assert_eq!(engine.damage(), None);
        engine.get(Space::Objects, b"key").unwrap_err();
        until("the damage is confirmed", || engine.damage().is_some_and(|damage| damage.contains("1/tables/")));
    }

    #[test]
    fn a_new_prefix_is_readable_within_the_range_of_a_damaged_block() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let write = |keys: &[&'static str]| {
            let mut batch = Batch::default();
            for key in keys {
                batch.put(Space::Objects, *key, vec![1; 100]);
            }
            engine.apply(batch).unwrap();
        };
        write(&["a", "n", "z"]);
        flush(&engine, Space::Objects);
        let table = engine.store.view.load().tree(Space::Objects).tables.iter().next().unwrap().path.clone();
        File::options().write(true).open(&*table).unwrap().write_all_at(b"damage", 40).unwrap();
        engine.scan(Space::Objects, b"m", None, 10).unwrap_err();

        engine.note_new_prefix(Space::Objects, b"m");
        write(&["m1", "m2"]);
        flush(&engine, Space::Objects);
        write(&["m3"]);
        assert_eq!(engine.scan(Space::Objects, b"m", None, 10).unwrap().len(), 3);
        assert_eq!(engine.snapshot().unwrap().scan(Space::Objects, b"m", Some(b"m1"), 10).unwrap().len(), 2);
        assert!(engine.get(Space::Objects, b"m1").unwrap().is_some());
        assert_eq!(engine.get(Space::Objects, b"m4").unwrap(), None);
        // Reads that reach beyond the prefix must not take the damaged keys for absent.
        engine.scan(Space::Objects, b"", Some(b"m1"), 10).unwrap_err();
        engine.get(Space::Objects, b"n").unwrap_err();
    }

    #[test]
    fn a_readable_scan_has_every_key_that_a_lookup_finds() {
        const KEYS: u32 = 3000;
        let dir = tempfile::tempdir().unwrap();
        let value = |key: u32, step: u32| format!("{step} {:0100}", u64::from(key).pow(5));
        let write = |engine: &FjallEngine, step: u32| {
            let mut batch = Batch::default();
            for key in (0..KEYS).step_by(step as usize) {
                batch.put(Space::Objects, key.to_be_bytes().to_vec(), value(key, step));
            }
            engine.apply(batch).unwrap();
        };
        let engine = open(dir.path());
        for step in [1, 10] {
            write(&engine, step);
            flush(&engine, Space::Objects);
        }
        write(&engine, 7);
        let newer = engine.store.view.load().tree(Space::Objects).tables.iter().next().unwrap().path.clone();
        File::options().write(true).open(&*newer).unwrap().write_all_at(b"damage", 40).unwrap();
        engine.scan(Space::Objects, &[], None, 1).unwrap_err();

        let mut scanned = vec![];
        let mut next = Some(bytes::Bytes::new());
        while let Some(after) = next {
            let page = engine.scan_readable(Space::Objects, &[], Some(&after), 13).unwrap();
            scanned.extend(page.entries);
            next = page.next;
        }
        let keys = (0..KEYS).map(|key| bytes::Bytes::from(key.to_be_bytes().to_vec()));
        let found = keys.filter_map(|key| Some((key.clone(), engine.get(Space::Objects, &key).ok()??)));
        assert!(scanned.iter().cloned().eq(found));
        let is_scanned = |key: u32| scanned.iter().any(|(scanned, _)| *scanned == key.to_be_bytes()[..]);
        assert_eq!([1, 7, 10, KEYS - 10].map(is_scanned), [true, true, false, true]);
    }

    #[test]
    fn writes_continue_after_a_failed_compaction_and_then_fail_instead_of_hanging() {
        let dir = tempfile::tempdir().unwrap();
        let engine = damaged_engine(dir.path());
        (1..YOUNG_RUNS_HIGH).for_each(|_| add_table(&engine).unwrap());
        until("a compaction has failed", || engine.store.integrity.is_compaction_blocked(Space::Objects));
        let error = (0..2).find_map(|_| add_table(&engine).err()).unwrap();
        assert!(matches!(error, StorageError::Poisoned { .. }) && engine.damage().is_some(), "{error}");
    }

    #[test]
    fn an_unexplained_failure_starts_a_search_for_damage() {
        let dir = tempfile::tempdir().unwrap();
        let engine = damaged_engine(dir.path());
        engine.store.write_failed(std::io::Error::other("the disk has failed"));
        until("the damage is found", || engine.damage().is_some());
    }
}
