use std::fs;
use std::time::Instant;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::super::flush_timer::{FlushTimer, INTERVAL};
use super::super::tests::{flush, open, until};
use super::super::{FjallEngine, Settings};
use super::*;
use crate::{Batch, Engine, Ranges, Space};

const SPACES: [Space; 2] = [Space::Objects, Space::Hints];

fn write(engine: &FjallEngine, keys: Range<u8>) {
    for key in keys {
        let changes = SPACES.map(|space| (space, vec![key].into(), Some(vec![key + 1; 200].into())));
        engine.apply(Batch { changes: changes.into() }).unwrap();
    }
}

fn keys(engine: &FjallEngine, space: Space) -> Vec<u8> {
    engine.scan(space, b"", None, usize::MAX).unwrap().iter().map(|(key, _)| key[0]).collect()
}

/// A closed database with six fsynced batches, and those batches. `midway` runs after the third.
fn database(midway: fn(&FjallEngine)) -> (TempDir, Vec<Vec<u8>>) {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    write(&engine, 0..3);
    midway(&engine);
    write(&engine, 3..6);
    engine.sync().unwrap();
    for space in Space::ALL {
        engine
            .store
            .ledger
            .on_tables_changed(engine.store.keyspace(space), &engine.store.view.load().tree(space).tables);
    }
    drop(engine);
    let content = journal(dir.path());
    let batches = batches::find_all(&content).map(|(bytes, _)| content[bytes].to_vec()).collect();
    (dir, batches)
}

fn journal(database: &Path) -> Vec<u8> {
    Journals::open(database).unwrap().0[0].read_from(0).unwrap()
}

fn flush_by_timer(engine: &FjallEngine) {
    let now = Instant::now();
    FlushTimer::new(now).poll(&engine.store, now + INTERVAL.end);
    until("the flushes end", || !engine.store.view.load().is_flushing());
}

/// Returns the keys of the hints, and whether the engine reports damage.
fn salvaged(database: &Path) -> (Vec<u8>, bool) {
    let error = FjallEngine::open(database, &Settings::default()).err().expect("the loss is refused");
    assert!(error.is_journal_damage(), "{error}");
    // A crash before the last step.
    let evidence = fs::read(database.join(ledger::FILE)).unwrap();
    salvage(database).unwrap();
    fs::write(database.join(ledger::FILE), evidence).unwrap();
    salvage(database).unwrap();

    let engine = open(database);
    let found = keys(&engine, Space::Hints);
    assert!(engine.damage().is_some() || keys(&engine, Space::Objects) == found);
    engine.apply(Batch { changes: vec![(Space::Objects, vec![2].into(), Some("new".into()))] }).unwrap();
    drop(engine);
    assert!(cut::load(database).unwrap().unwrap().lacks_synced_writes);
    cut::clear(database).unwrap();

    let engine = open(database);
    assert_eq!(engine.get(Space::Objects, &[2]).unwrap().unwrap(), "new", "sequence numbers keep ascending");
    assert_eq!(cut::load(database).unwrap(), None);
    (found, engine.damage().is_some())
}

#[test]
fn a_corrupt_journal_keeps_its_prefix_and_is_copied() {
    // The header, a middle and the highest byte of the sequence number, and a value.
    for (batch, at) in [(0, 0), (2, 0), (2, 9), (2, 12), (2, 100), (5, 100)] {
        let (dir, mut batches) = database(|_| {});
        batches[batch][at] ^= 0x81;
        fs::write(dir.path().join("0.jnl"), batches.concat()).unwrap();
        assert_eq!(salvaged(dir.path()), (Vec::from_iter(0..batch as u8), false), "byte {at} of batch {batch}");
        assert_eq!(fs::read(dir.path().join("cut/1-0.jnl")).unwrap(), batches.concat());
    }
}

#[test]
fn a_lost_journal_returns_the_data_to_the_last_timed_flush() {
    let (dir, _) = database(flush_by_timer);
    fs::remove_file(dir.path().join("0.jnl")).unwrap();
    assert_eq!(salvaged(dir.path()), (vec![0, 1, 2], false));
}

#[test]
fn damage_to_flushed_batches_costs_nothing() {
    let (dir, mut batches) = database(flush_by_timer);
    batches[1][100] ^= 1;
    fs::write(dir.path().join("0.jnl"), batches.concat()).unwrap();
    assert_eq!(salvaged(dir.path()), (Vec::from_iter(0..6), false));
}

#[test]
fn a_table_beyond_the_cut_is_damage_and_all_readable_batches_are_kept() {
    let (dir, mut batches) = database(|engine| flush(engine, Space::Objects));
    batches[1][100] ^= 1;
    fs::write(dir.path().join("0.jnl"), batches.concat()).unwrap();
    assert_eq!(salvaged(dir.path()), (vec![0, 2, 3, 4, 5], true));
}

#[test]
fn a_gap_before_a_later_journal_is_damage() {
    for lost in [0..2, 1..2, 2..4, 3..4, 4..6, 5..6] {
        let (dir, mut batches) = database(|_| {});
        batches[lost.clone()].fill(vec![]);
        fs::remove_file(dir.path().join("0.jnl")).unwrap();
        for (number, pair) in batches.chunks(2).enumerate().filter(|(_, pair)| !pair[0].is_empty()) {
            fs::write(dir.path().join(format!("{number}.jnl")), pair.concat()).unwrap();
        }
        let kept = Vec::from_iter((0..6).filter(|key| !lost.contains(&usize::from(*key))));
        assert_eq!(salvaged(dir.path()), (kept, lost.end < 6), "without {lost:?}");
    }
}

#[test]
fn any_subset_of_unsynced_sectors_may_be_lost() {
    let (dir, batches) = database(|_| {});
    let path = dir.path();
    write(&open(path), 6..40);
    let synced_bytes = batches.concat().len();
    let written = journal(path);
    let ledger = fs::read(path.join(ledger::FILE)).unwrap();
    let mut rng = StdRng::seed_from_u64(1);
    for unit in [512, 4096].repeat(20) {
        let mut torn = written.clone();
        for sector in torn.chunks_mut(unit).filter(|_| rng.random_bool(0.3)) {
            sector.fill(0);
        }
        torn[..synced_bytes].copy_from_slice(&written[..synced_bytes]);
        fs::write(path.join("0.jnl"), &torn).unwrap();
        fs::write(path.join(ledger::FILE), &ledger).unwrap();
        let intact = torn.iter().zip(&written).take_while(|(left, right)| left == right).count() / batches[0].len();

        let engine = open(path);
        assert!(SPACES.iter().all(|space| keys(&engine, *space) == Vec::from_iter(0..intact as u8)));
        let drops_batches = batches::find_all(&torn).count() > intact;
        assert_eq!(cut::load(path).unwrap().map(|cut| cut.lacks_synced_writes), drops_batches.then_some(false));
        cut::clear(path).unwrap();
    }
}

#[test]
fn a_lost_ledger_is_reported_unless_the_database_never_had_one() {
    for is_older in [false, true] {
        let (dir, _) = database(|_| {});
        fs::remove_file(dir.path().join(ledger::FILE)).unwrap();
        if is_older {
            fs::remove_file(dir.path().join(ledger::MARKER)).unwrap();
        }
        drop(open(dir.path()));
        assert_eq!(cut::load(dir.path()).unwrap().map(|cut| cut.lacks_synced_writes), (!is_older).then_some(false));
    }
}

#[test]
fn a_replayed_memtable_still_needs_the_oldest_journal() {
    let (dir, _) = database(|engine| engine.store.journal.start_next().unwrap());
    drop(open(dir.path()));
    fs::remove_file(dir.path().join("0.jnl")).unwrap();
    let error = FjallEngine::open(dir.path(), &Settings::default()).err().unwrap();
    assert!(error.to_string().contains("3 fsynced batches"), "{error}");
}
