//! Damages a database in many places, one at a time, and compares what is read with what was written.

use std::path::PathBuf;

use super::super::batches;
use super::super::tests::{flush, open};
use super::*;
use crate::{Batch, Engine};

const KEYS: u32 = 200;
const VALUE_BYTES: usize = 400;
/// Blocks have about 4 KiB.
const BLOCK_KEYS_MAX: usize = 4096 / VALUE_BYTES + 1;

type Map = BTreeMap<Bytes, Bytes>;

/// Round 0 writes all keys, round 1 replaces a third of them, and round 2 removes another third.
fn write(engine: &dyn Engine, round: u32, expected: &mut Map) {
    for number in (0..KEYS).filter(|number| round == 0 || number % 3 == round) {
        let key = Bytes::from(number.to_be_bytes().to_vec());
        let value = (round < 2).then(|| Bytes::from(format!("{round}{number:0VALUE_BYTES$}")));
        match &value {
            Some(value) => expected.insert(key.clone(), value.clone()),
            None => expected.remove(&key),
        };
        engine.apply(Batch { changes: vec![(Space::Objects, key, value)] }).unwrap();
    }
    engine.sync().unwrap();
}

/// The first `flushed` rounds each get a table.
fn create(path: &Path, flushed: u32) -> Map {
    let engine = open(path);
    let mut expected = Map::new();
    for round in 0..3 {
        write(&engine, round, &mut expected);
        if round < flushed {
            flush(&engine, Space::Objects);
        }
    }
    drop(engine);
    // This cuts the journal to its data.
    drop(open(path));
    expected
}

/// Also returns the keys that differ from the expected ones.
fn compare(path: &Path, expected: &Map) -> (DamagedDatabase, BTreeSet<Bytes>) {
    let database = DamagedDatabase::open(path, false, vec![]).unwrap();
    let found = Map::from_iter(database.scan(Space::Objects, &[], None, usize::MAX).unwrap());
    let wrong = found.keys().chain(expected.keys()).filter(|key| found.get(*key) != expected.get(*key));
    (database, wrong.cloned().collect())
}

fn tables(path: &Path) -> Vec<PathBuf> {
    fs::read_dir(path.join("keyspaces/1/tables")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Calls `check` with the offset of each flipped bit.
fn flip_each(file: &Path, offsets: impl FnOnce(&[u8]) -> Vec<usize>, mut check: impl FnMut(usize)) {
    let intact = fs::read(file).unwrap();
    for at in offsets(&intact) {
        let mut damaged = intact.clone();
        damaged[at] ^= 0x10;
        fs::write(file, damaged).unwrap();
        check(at);
    }
    fs::write(file, intact).unwrap();
}

#[test]
fn a_damaged_table_costs_one_block_whose_keys_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let expected = create(dir.path(), 2);
    let journal = dir.path().join("0.jnl");
    let content = fs::read(&journal).unwrap();
    let flushed_batches = (KEYS + KEYS.div_ceil(3)) as usize;
    fs::write(&journal, &content[batches::examples::heads(&content)[flushed_batches]..]).unwrap();
    let mut losses = 0;
    for table in tables(dir.path()) {
        let offsets = |content: &[u8]| Vec::from_iter((0..content.len()).step_by(53));
        flip_each(&table, offsets, |at| {
            let (database, wrong) = compare(dir.path(), &expected);
            assert!(wrong.len() <= BLOCK_KEYS_MAX, "at {at}: {wrong:?}");
            assert!(wrong.iter().all(|key| !database.is_current(Space::Objects, key).unwrap()), "at {at}");
            assert!(wrong.is_empty() || database.table_damage(Space::Objects).count() == 1, "at {at}");
            losses += wrong.len();
        });
    }
    assert!(losses > 0);
}

#[test]
fn a_damaged_journal_costs_one_batch_and_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let expected = create(dir.path(), 1);
    let (database, wrong) = compare(dir.path(), &expected);
    assert!(wrong.is_empty() && database.general_damage().is_empty());
    // These cover the headers and the trailers of a replaced key and of some removed ones.
    let offsets = |content: &[u8]| {
        let head = batches::examples::heads(content)[KEYS as usize + 5];
        Vec::from_iter((head - 14..head + 40).chain(content.len() - 130..content.len()))
    };
    flip_each(&dir.path().join("0.jnl"), offsets, |at| {
        let (database, wrong) = compare(dir.path(), &expected);
        assert!(wrong.len() <= 1, "at {at}: {wrong:?}");
        assert!(wrong.is_empty() || !database.general_damage().is_empty(), "at {at}");
    });
}

#[test]
fn the_journal_replaces_a_table_or_a_manifest_that_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let expected = create(dir.path(), 3);
    for file in [dir.path().join("keyspaces/1/current")].into_iter().chain(tables(dir.path())) {
        let content = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        let (database, wrong) = compare(dir.path(), &expected);
        assert!(wrong.is_empty() && database.table_damage(Space::Objects).count() == 1, "{file:?}");
        fs::write(file, content).unwrap();
    }
}

#[test]
fn the_input_of_a_finished_compaction_brings_no_key_back() {
    use lsm_tree::AbstractTree;
    let dir = tempfile::tempdir().unwrap();
    let expected = create(dir.path(), 3);
    let oldest = tables(dir.path()).into_iter().min_by_key(|path| number(path)).unwrap();
    let content = fs::read(&oldest).unwrap();
    let engine = open(dir.path());
    engine.store.keyspace(Space::Objects).tree.major_compact(u64::MAX, SeqNo::MAX).unwrap();
    drop(engine);
    fs::write(oldest, content).unwrap();
    let (database, wrong) = compare(dir.path(), &expected);
    assert!(wrong.is_empty() && database.table_damage(Space::Objects).count() == 0);
}
