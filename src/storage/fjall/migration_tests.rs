//! Tests of the move to separate keyspaces.

use std::collections::BTreeMap;
use std::fs::{self, File};

use ::fjall::Database;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::migration::{Migration, Progress};
use super::tests::{flush, open, open_separated, until};
use super::*;

type Model = BTreeMap<Bytes, Bytes>;

const PREFIXES: [&[u8]; 5] = [b"a", b"pages/", b"reap/", b"groups/1234567812345678d", b"groups/1234567812345678l"];

fn change(engine: &FjallEngine, model: &mut Model, rng: &mut StdRng, count: usize) {
    let mut batch = Batch::default();
    for _ in 0..count {
        let key = [PREFIXES[rng.random_range(0..PREFIXES.len())], &rng.random_range(0..600u16).to_be_bytes()].concat();
        let (key, value) =
            (Bytes::from(key), rng.random_bool(0.8).then(|| Bytes::from(rng.random::<[u8; 9]>().to_vec())));
        match value.clone() {
            Some(value) => model.insert(key.clone(), value),
            None => model.remove(&key),
        };
        batch.changes.push((Space::Meta, key, value));
    }
    engine.apply(batch).unwrap();
}

fn contents(ranges: &dyn Ranges) -> Model {
    let mut all = ranges.scan(Space::Meta, b"", None, usize::MAX).unwrap();
    all.retain(|(key, _)| key != garbage::KEY);
    assert!(all.is_sorted_by(|(a, _), (b, _)| a < b), "a key is in two keyspaces");
    all.into_iter().collect()
}

/// Half of its data is in tables, and half in the journal.
fn old_store(path: &Path, rng: &mut StdRng) -> (FjallEngine, Model) {
    let (engine, mut model) = (open(path), Model::new());
    change(&engine, &mut model, rng, 2000);
    flush(&engine, Tree::Meta);
    change(&engine, &mut model, rng, 2000);
    (engine, model)
}

/// Lets the test take the steps of the migration.
fn without_maintenance(engine: FjallEngine) -> Arc<Store> {
    engine.store.clone()
}

fn finish(engine: &FjallEngine) {
    until("the migration ends", || !engine.usage().is_migrating);
    let view = engine.store.view.load_full();
    for prefix in layout::MOVED_PREFIXES {
        let first = view.newest().page_in(Tree::Meta, prefix, None, 1).unwrap();
        let mut pages = std::iter::successors(Some(first), |page| {
            Some(view.newest().page_in(Tree::Meta, prefix, Some(page.next.as_ref()?), 1).unwrap())
        });
        assert!(pages.all(|page| page.entries.is_empty()));
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        match entry.path().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => _ = fs::copy(entry.path(), to.join(entry.file_name())).unwrap(),
        }
    }
}

#[test]
fn reads_and_writes_continue_during_the_migration() {
    let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(1));
    let (engine, mut model) = old_store(dir.path(), &mut rng);
    let (snapshot, before) = (engine.snapshot().unwrap(), model.clone());
    engine.separate_keyspaces();
    assert!(engine.usage().is_migrating);
    until("the migration ends", || {
        change(&engine, &mut model, &mut rng, 20);
        assert_eq!(contents(&engine), model);
        let (key, value) = model.iter().nth(rng.random_range(0..model.len())).unwrap();
        assert_eq!(engine.get(Space::Meta, key).unwrap().as_ref(), Some(value));
        !engine.usage().is_migrating
    });
    finish(&engine);
    assert_eq!(contents(&*snapshot), before);
}

/// A power loss cuts the journal anywhere after the last fsync.
#[test]
fn a_power_loss_at_any_step_loses_nothing() {
    let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(2));
    let (engine, model) = old_store(dir.path(), &mut rng);
    drop(engine);
    // Opening trims the journal to what has been written.
    let store = without_maintenance(open(dir.path()));
    let journal_bytes = || fs::metadata(dir.path().join("0.jnl")).unwrap().len();
    let (mut migration, mut lengths) = (Migration::default(), vec![journal_bytes()]);
    migration::begin(&store);
    while migration.step(&store) == Progress::Moved {
        let (start, end) = (lengths[lengths.len() - 1], journal_bytes());
        lengths.extend((end > start).then(|| [rng.random_range(start..end), end]).into_iter().flatten());
    }
    drop(store);
    assert!(lengths.len() > 10, "{lengths:?}");
    for length in lengths {
        let crashed = tempfile::tempdir().unwrap();
        copy(dir.path(), crashed.path());
        File::options().write(true).open(crashed.path().join("0.jnl")).unwrap().set_len(length).unwrap();
        let engine = open_separated(crashed.path(), MEMTABLE_BYTES_DEFAULT);
        assert_eq!(contents(&engine), model, "after {length} bytes");
        finish(&engine);
        assert_eq!(contents(&engine), model, "after {length} bytes");
    }
}

#[test]
fn the_migration_waits_while_the_disk_is_nearly_full() {
    let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(3));
    let (engine, mut model) = old_store(dir.path(), &mut rng);
    drop(engine);
    let full = Settings { reserve_bytes: u64::MAX / 2, ..Settings::default() };
    let engine = FjallEngine::open_with(dir.path(), &full, MEMTABLE_BYTES_DEFAULT, true, false).unwrap();
    assert_eq!(Migration::default().step(&engine.store), Progress::NeedsSpace);
    change(&engine, &mut model, &mut rng, 100);
    assert!(engine.usage().is_migrating && contents(&engine) == model);
    drop(engine);
    let engine = open_separated(dir.path(), MEMTABLE_BYTES_DEFAULT);
    finish(&engine);
    assert_eq!(contents(&engine), model);
}

#[test]
fn an_interrupted_creation_of_a_keyspace_is_repeated() {
    for leftover in ["keyspaces/4", "keyspaces/4/tables"] {
        let dir = tempfile::tempdir().unwrap();
        let released = Database::builder(dir.path()).open().unwrap();
        for name in ["objects", "hints", "meta"] {
            released.keyspace(name, Default::default).unwrap().insert("pages/1", "value").unwrap();
        }
        drop(released);
        fs::create_dir_all(dir.path().join(leftover)).unwrap();
        drop(open(dir.path()));
        let engine = open_separated(dir.path(), MEMTABLE_BYTES_DEFAULT);
        finish(&engine);
        assert_eq!(contents(&engine), Model::from([("pages/1".into(), "value".into())]));
    }
}
