use std::fs;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::batches::examples::heads;
use super::super::journal::Journals;
use super::super::tests::{compact, flush, open};
use super::super::{FjallEngine, Settings};
use super::*;
use crate::{Batch, Engine, Space};

fn write(engine: &FjallEngine, space: Space, key: u8, value: Option<Vec<u8>>) {
    engine.apply(Batch { changes: vec![(space, vec![key].into(), value.map(Into::into))] }).unwrap();
}

fn write_synced(engine: &FjallEngine, space: Space, key: u8) {
    write(engine, space, key, Some(vec![key]));
    engine.sync().unwrap();
}

fn is_refused(database: &Path) -> bool {
    match FjallEngine::open(database, &Settings::default()) {
        Err(StorageError::Corrupt { .. }) => true,
        Err(error) => panic!("{error}"),
        Ok(_) => false,
    }
}

/// The batches of the only journal.
fn batches(database: &Path) -> Vec<Vec<u8>> {
    let mut content = fs::read(database.join("0.jnl")).unwrap();
    content.truncate(4096);
    content.truncate(content.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    let mut batches = Vec::from_iter(heads(&content).into_iter().rev().map(|at| content.split_off(at)));
    batches.reverse();
    batches
}

#[test]
fn the_loss_of_any_journal_or_of_its_end_is_refused_until_it_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    (0..6).for_each(|key| write_synced(&engine, Space::Objects, key));
    drop(engine);
    let batches = batches(dir.path());
    let path = |number: usize| dir.path().join(format!("{number}.jnl"));
    for (number, pair) in batches.chunks(2).enumerate() {
        fs::write(path(number), pair.concat()).unwrap();
    }
    for (number, pair) in batches.chunks(2).enumerate() {
        fs::remove_file(path(number)).unwrap();
        assert!(is_refused(dir.path()), "without journal {number}");
        let whole = pair.concat();
        for length in [0, pair[0].len(), whole.len() - 1] {
            fs::write(path(number), &whole[..length]).unwrap();
            assert!(is_refused(dir.path()), "with {length} bytes of journal {number}");
            assert_eq!(fs::read(path(number)).unwrap(), whole[..length], "a refusal changes nothing");
        }
        fs::write(path(number), whole).unwrap();
    }
    assert!(!is_refused(dir.path()));
}

#[test]
fn a_batch_is_demanded_once_an_fsync_or_a_recovery_has_covered_it() {
    for is_recovered in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        write_synced(&engine, Space::Objects, 1);
        write(&engine, Space::Objects, 2, None);
        drop(engine);
        if is_recovered {
            drop(open(dir.path()));
        }
        fs::write(dir.path().join("0.jnl"), &batches(dir.path())[0]).unwrap();
        assert_eq!(is_refused(dir.path()), is_recovered);
    }
}

#[test]
fn an_outdated_ledger_tells_a_flush_from_a_compaction() {
    for is_flushed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        write_synced(&engine, Space::Hints, 1);
        flush(&engine, Space::Hints);
        compact(&engine, Space::Hints);
        write_synced(&engine, Space::Hints, 2);
        let tables = engine.store.view.load().tree(Space::Hints).tables.clone();
        engine.store.ledger.on_tables_changed(engine.store.keyspace(Space::Hints), &tables);
        drop(tables);
        let outdated = fs::read(dir.path().join(FILE)).unwrap();
        match is_flushed {
            true => flush(&engine, Space::Hints),
            false => compact(&engine, Space::Hints),
        }
        drop(engine);
        fs::write(dir.path().join(FILE), outdated).unwrap();
        fs::write(dir.path().join("0.jnl"), []).unwrap();
        assert_eq!(is_refused(dir.path()), !is_flushed);
    }
}

/// A power loss may leave any earlier version of the file.
#[test]
fn no_version_of_the_file_demands_a_journal_that_was_deleted_on_purpose() {
    let dir = tempfile::tempdir().unwrap();
    let mut rng = StdRng::seed_from_u64(1);
    let mut incompressible = vec![0; 1 << 20];
    rng.fill(&mut incompressible[..]);
    let mut engine = open(dir.path());
    let mut versions = vec![];
    while dir.path().join("0.jnl").exists() {
        let space = [Space::Objects, Space::Hints][rng.random_range(0..2)];
        match rng.random_range(0..40) {
            0 => {
                drop(engine);
                engine = open(dir.path());
            }
            1..6 => Space::ALL.into_iter().for_each(|space| flush(&engine, space)),
            6..9 => compact(&engine, space),
            9..20 => write(&engine, space, 1, None),
            _ => write(&engine, space, 1, Some(incompressible.clone())),
        }
        engine.sync().unwrap();
        versions.push(fs::read(dir.path().join(FILE)).unwrap());
    }
    drop(engine);
    for version in versions {
        fs::write(dir.path().join(FILE), version).unwrap();
        Journals::open(dir.path()).unwrap().repair(dir.path(), false).unwrap();
    }
}
