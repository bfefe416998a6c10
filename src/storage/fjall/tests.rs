//! The conformance suite on real files, and what is particular to this engine.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::opening::VERSION_FILE;
use super::*;
use crate::conformance;

struct Directory(tempfile::TempDir);

impl conformance::Opener for Directory {
    fn fresh() -> Self {
        Directory(tempfile::tempdir().unwrap())
    }

    fn open(&self) -> Arc<dyn Engine> {
        Arc::new(open(self.0.path()))
    }
}

conformance::suite!(Directory);

const SETTINGS: Settings = Settings { cache_bytes: 1 << 20, memtable_bytes: 128 << 20, reserve_bytes: 0 };

pub(super) fn open(path: &Path) -> FjallEngine {
    FjallEngine::open(path, &SETTINGS).unwrap()
}

pub(super) fn open_with_memory(path: &Path, memtable_bytes: u64) -> FjallEngine {
    FjallEngine::open(path, &Settings { memtable_bytes, ..SETTINGS }).unwrap()
}

pub(super) fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !is_done() {
        assert!(began.elapsed() < Duration::from_secs(120), "{what}");
        thread::sleep(Duration::from_millis(5));
    }
}

pub(super) fn flush(engine: &FjallEngine, space: Space) {
    engine.store.writer().flush(space);
    flushers::flush_sealed(&engine.store, None, space).unwrap();
    engine.store.refresh();
}

pub(super) fn compact(engine: &FjallEngine, space: Space) {
    major::compact(&engine.store.keyspace(space).tree, compactors::TABLE_BYTES, engine.store.visible_seqno()).unwrap();
    engine.store.refresh();
}

#[test]
fn a_table_that_is_ahead_of_the_journal_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let journal = batches::examples::written(dir.path());
    flush(&open(dir.path()), Space::Meta);
    assert!(!open(dir.path()).has_partial_batches());
    fs::write(dir.path().join("0.jnl"), &journal[..batches::examples::heads(&journal)[2]]).unwrap();
    fs::remove_file(dir.path().join(ledger::FILE)).unwrap();
    assert!(FjallEngine::open(dir.path(), &SETTINGS).is_err_and(|error| error.is_journal_damage()));
    salvage::salvage(dir.path()).unwrap();
    assert!(open(dir.path()).has_partial_batches());
}

#[test]
fn a_fresh_store_is_small() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    assert!(engine.disk_bytes() < 1 << 20, "{}", engine.disk_bytes());
}

#[test]
fn refuses_writes_below_the_reserve_and_still_reads() {
    let dir = tempfile::tempdir().unwrap();
    let mut batch = Batch::default();
    batch.put(Space::Objects, &b"key"[..], &b"value"[..]);
    open(dir.path()).apply(batch.clone()).unwrap();

    let settings = Settings { reserve_bytes: u64::MAX, ..Settings::default() };
    let mut engine = FjallEngine::open(dir.path(), &settings).unwrap();
    engine.apply(batch.clone()).expect("a large reserve leaves room for deletes");
    engine.reserve = Reserve::new(u64::MAX);
    let error = engine.apply(batch).unwrap_err();
    assert!(matches!(error, StorageError::DiskFull { .. }), "{error}");
    assert_eq!(engine.get(Space::Objects, b"key").unwrap().unwrap(), "value");
}

#[test]
fn an_idle_engine_frees_replaced_values_even_after_a_restart() {
    const VALUE_BYTES: usize = 100_000;
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let write = |number: u8, bytes: usize| {
        let mut batch = Batch::default();
        let incompressible = StdRng::seed_from_u64(number.into()).random_iter::<u8>().take(bytes);
        batch.put(Space::Objects, vec![number], Vec::from_iter(incompressible));
        engine.apply(batch).unwrap();
    };
    (0..200).for_each(|number| write(number, VALUE_BYTES));
    flush(&engine, Space::Objects);
    engine.note_replaced(199 * VALUE_BYTES as u64);
    (1..200).for_each(|number| write(number, 1));
    drop(engine);

    let (engine, began) = (open(dir.path()), std::time::Instant::now());
    // The journal stays until it has 64 MB.
    let table_bytes = || disk::used_bytes(&dir.path().join(manifest::TREES));
    assert!(table_bytes() > 15 << 20);
    while table_bytes() > 2 << 20 {
        assert!(began.elapsed() < Duration::from_secs(120), "{} bytes are left", table_bytes());
        thread::sleep(Duration::from_millis(100));
    }
    let length = |key: u8| engine.get(Space::Objects, &[key]).unwrap().unwrap().len();
    assert_eq!([0, 1, 199].map(length), [VALUE_BYTES, 1, 1]);
}

#[test]
fn a_second_opening_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let _held = open(dir.path());
    assert!(matches!(FjallEngine::open(dir.path(), &Settings::default()), Err(StorageError::Held { .. })));
}

#[test]
fn a_newer_or_unknown_version_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let refused = || FjallEngine::open(dir.path(), &Settings::default()).err().unwrap();
    fs::write(dir.path().join(VERSION_FILE), b"FJL\x04").unwrap();
    assert!(matches!(refused(), StorageError::NewerFormat { found: 4, .. }));
    fs::write(dir.path().join(VERSION_FILE), b"FJL").unwrap();
    assert!(matches!(refused(), StorageError::Corrupt { .. }));
    fs::remove_file(dir.path().join(VERSION_FILE)).unwrap();
    assert!(matches!(refused(), StorageError::Corrupt { .. }));
    fs::write(dir.path().join(VERSION_FILE), b"FJL\x03").unwrap();
    open(dir.path());
}

/// When flushes fail, the writer gets an error instead of stalling for ever.
#[test]
fn a_failure_in_the_background_poisons() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    for space in 1..=Space::ALL.len() {
        fs::remove_dir_all(dir.path().join(format!("keyspaces/{space}/tables"))).unwrap();
    }
    let mut batch = Batch::default();
    batch.put(Space::Objects, &b"key"[..], &b"value"[..]);
    let error = (0..10_000)
        .find_map(|_| {
            let applied = engine.apply(batch.clone());
            engine.store.writer().flush(Space::Objects);
            applied.err()
        })
        .unwrap();
    assert!(matches!(error, StorageError::Poisoned { .. }), "{error}");
    assert!(matches!(engine.sync(), Err(StorageError::Poisoned { .. })));
    assert_eq!(engine.get(Space::Objects, b"key").unwrap().unwrap(), "value", "reads go on");
}

#[test]
fn a_snapshot_without_queues_does_not_keep_their_memtables() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let mut batch = Batch::default();
    batch.put(Space::Queues, &b"reap/1"[..], vec![1; 100_000]);
    batch.put(Space::Pages, &b"pages/1"[..], vec![1; 1000]);
    engine.apply(batch).unwrap();
    let (snapshot, mut batch) = (engine.snapshot_without_queues().unwrap(), Batch::default());
    batch.remove(Space::Pages, &b"pages/1"[..]);
    engine.apply(batch).unwrap();
    [Space::Queues, Space::Pages].into_iter().for_each(|space| flush(&engine, space));
    until("only the page is kept", || (1000..100_000).contains(&engine.usage().snapshot_bytes));
    assert_eq!(snapshot.scan(Space::Pages, b"pages/", None, 9).unwrap().len(), 1);
    drop(snapshot);
    until("nothing is kept", || engine.usage().snapshot_bytes == 0);
}
