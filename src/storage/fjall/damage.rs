//! Corrupts each file of a database in many places, one at a time. No value may be wrong and no loss silent.

use std::fs;
use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;
use crate::first_readable;

const BATCHES: u32 = 60;

/// The result of opening and reading a corrupt database.
#[derive(Debug)]
enum Outcome {
    Refused,
    /// The number of leading batches present, whether a read failed, and how many bytes recovery reported as dropped.
    Opened {
        batches: u32,
        read_failed: bool,
        discarded_bytes: u64,
    },
}

fn settings() -> Settings {
    Settings { cache_bytes: 1 << 20, memtable_bytes: 128 << 20, reserve_bytes: 0 }
}

fn value(batch: u32) -> Vec<u8> {
    vec![batch as u8; 50 + batch as usize]
}

/// A database with half of its batches in tables and half in the journal.
fn make(path: &Path) {
    let engine = FjallEngine::open(path, &settings()).unwrap();
    for number in 0..BATCHES {
        let mut batch = Batch::default();
        batch.put(Space::Objects, number.to_be_bytes().to_vec(), value(number));
        batch.put(Space::Hints, number.to_be_bytes().to_vec(), value(number));
        engine.apply(batch).unwrap();
        if number == BATCHES / 2 {
            Space::ALL.into_iter().for_each(|space| super::tests::flush(&engine, space));
        }
    }
    engine.sync().unwrap();
    let used_bytes = engine.store.journal.position();
    drop(engine);
    // Only zeros follow, and a copy should be small.
    fs::File::options().write(true).open(path.join("0.jnl")).unwrap().set_len(used_bytes).unwrap();
    remove_old_manifests(path);
}

/// Removes obsolete manifests, whose corruption is harmless. Fjall removes them at an unpredictable time.
fn remove_old_manifests(database: &Path) {
    disk::visit(database, &mut |path, _| {
        if let Some(number) = manifest_number(path) {
            let current = fs::read(path.with_file_name("current")).unwrap();
            if current[..8] != number.to_le_bytes() {
                fs::remove_file(path).unwrap();
            }
        }
    });
}

fn manifest_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_prefix('v')?.parse().ok()
}

fn copy(from: &Path, to: &Path) {
    disk::visit(from, &mut |path, _| {
        let target = to.join(path.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(path, target).unwrap();
    });
}

fn attempt(path: &Path) -> Outcome {
    let engine = match FjallEngine::open(path, &settings()) {
        Ok(engine) => engine,
        Err(StorageError::Corrupt { .. } | StorageError::NewerFormat { .. }) => return Outcome::Refused,
        Err(error) => panic!("damage is called something else: {error}"),
    };
    let (mut batches, mut read_failed, mut ended) = (0, false, false);
    for number in 0..BATCHES {
        let found = [Space::Objects, Space::Hints].map(|space| engine.get(space, &number.to_be_bytes()));
        match found {
            [Ok(Some(object)), Ok(Some(hint))] => {
                assert!(object == value(number) && hint == value(number), "a wrong value of batch {number}");
                assert!(!ended, "batch {number} is there, but not one before it");
                batches += 1;
            }
            [Ok(None), Ok(None)] => ended = true,
            [Ok(None), Ok(_)] | [Ok(_), Ok(None)] => panic!("half of batch {number}"),
            [Err(error), _] | [_, Err(error)] => {
                assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
                read_failed = true;
            }
        }
    }
    Outcome::Opened { batches, read_failed, discarded_bytes: engine.discarded_bytes() }
}

/// Corrupts a file's content at an offset.
type Damage = fn(&mut Vec<u8>, usize);

/// Corrupts each `chosen` file at every `step`th byte, and calls `check` with the outcome, the file and the offset.
fn damage_each(chosen: fn(&str) -> bool, step: usize, damage: Damage, check: impl Fn(Outcome, &Path, usize)) {
    let root = tempfile::tempdir().unwrap();
    let whole = root.path().join("whole");
    make(&whole);
    let mut files = Vec::new();
    disk::visit(&whole, &mut |path, _| files.push(path.strip_prefix(&whole).unwrap().display().to_string()));
    files.retain(|file| chosen(file));
    assert!(!files.is_empty());
    for file in files {
        let content = fs::read(whole.join(&file)).unwrap();
        for at in (0..content.len()).step_by(step) {
            let case = tempfile::tempdir().unwrap();
            copy(&whole, case.path());
            let damaged_file = case.path().join(&file);
            let mut damaged = content.clone();
            damage(&mut damaged, at);
            fs::write(&damaged_file, damaged).unwrap();
            check(attempt(case.path()), &damaged_file, at);
        }
    }
}

fn is_journal(file: &str) -> bool {
    file.ends_with(".jnl")
}

fn is_manifest(file: &str) -> bool {
    file.ends_with("/current") || manifest_number(Path::new(file)).is_some()
}

const FLIP: Damage = |content, at| content[at] ^= 0x81;
const CUT: Damage = Vec::truncate;

/// Without a ledger, recovery keeps the batches before the cut and reports how many bytes it dropped.
#[test]
fn a_cut_journal_is_refused_and_keeps_a_prefix_without_a_ledger() {
    damage_each(is_journal, 97, CUT, |outcome, journal, at| {
        assert!(matches!(outcome, Outcome::Refused), "cut at {at}: {outcome:?}");
        fs::remove_file(journal.with_file_name(ledger::FILE)).unwrap();
        let outcome = attempt(journal.parent().unwrap());
        // Recovery has extended the file with zeros.
        let mut content = vec![];
        fs::File::open(journal).unwrap().take(at as u64).read_to_end(&mut content).unwrap();
        let left = batches::find_all(&content).count() as u32;
        if (1..=BATCHES / 2).contains(&left) {
            return assert!(matches!(outcome, Outcome::Refused), "the tables are ahead of the cut at {at}");
        }
        let Outcome::Opened { batches, read_failed: false, discarded_bytes } = outcome else {
            panic!("cut at {at}: {outcome:?}");
        };
        assert!((BATCHES / 2 + 1..BATCHES).contains(&batches), "cut at {at}: {batches} batches are left");
        let kept = batches::find_all(&content).last().map_or(0, |(bytes, _)| bytes.end);
        let dropped = (at - kept) as u64;
        assert_eq!(discarded_bytes > 0, dropped > 0, "cut at {at}");
        assert!(discarded_bytes <= dropped, "cut at {at}");
    });
}

#[test]
fn a_flipped_bit_in_a_journal_is_refused_or_harmless() {
    damage_each(is_journal, 61, FLIP, |outcome, _, at| match outcome {
        Outcome::Refused => {}
        Outcome::Opened { batches, read_failed, .. } => {
            assert!(!read_failed);
            assert_eq!(batches, BATCHES, "flip at {at}");
        }
    });
}

/// A table is checked block by block as it is read.
#[test]
fn a_flipped_bit_in_a_table_is_refused_or_fails_the_read() {
    damage_each(
        |file| file.contains("tables"),
        131,
        FLIP,
        |outcome, table, at| match outcome {
            Outcome::Refused => {}
            Outcome::Opened { batches, read_failed, .. } => {
                assert!(batches == BATCHES || read_failed, "flip at {at} of {table:?}: {batches} batches are left");
            }
        },
    );
}

#[test]
fn a_cut_table_is_refused() {
    damage_each(
        |file| file.contains("tables"),
        499,
        Vec::truncate,
        |outcome, table, at| {
            assert!(matches!(outcome, Outcome::Refused), "cut at {at} of {table:?}: {outcome:?}");
        },
    );
}

#[test]
fn a_damaged_manifest_is_refused() {
    for damage in [FLIP, CUT] {
        damage_each(is_manifest, 37, damage, |outcome, manifest, at| {
            assert!(matches!(outcome, Outcome::Refused), "damage at {at} of {manifest:?}: {outcome:?}");
        });
    }
}

/// Fjall may be stopped before it deletes the manifest that it replaced.
#[test]
fn a_corrupt_obsolete_manifest_is_harmless() {
    let dir = tempfile::tempdir().unwrap();
    make(dir.path());
    fs::write(dir.path().join("keyspaces/1/v999"), b"rubbish").unwrap();
    let outcome = attempt(dir.path());
    assert!(
        matches!(outcome, Outcome::Opened { batches: BATCHES, read_failed: false, discarded_bytes: 0 }),
        "{outcome:?}"
    );
}

#[test]
fn a_lost_file_or_space_is_refused() {
    let lost =
        ["keyspaces", "keyspaces/0", "keyspaces/1", "keyspaces/1/current", "keyspaces/1/tables", "version", "0.jnl"];
    let root = tempfile::tempdir().unwrap();
    let whole = root.path().join("whole");
    make(&whole);
    for name in lost {
        let case = tempfile::tempdir().unwrap();
        copy(&whole, case.path());
        let path = case.path().join(name);
        if path.is_dir() {
            fs::remove_dir_all(path).unwrap()
        } else {
            fs::remove_file(path).unwrap()
        }
        let outcome = attempt(case.path());
        assert!(matches!(outcome, Outcome::Refused), "{name}: {outcome:?}");
    }
}

/// Scans everything, skipping corrupt ranges. Also returns whether there were any.
fn walk(engine: &FjallEngine) -> (Vec<u32>, bool) {
    let (mut read, mut after, mut met) = (vec![], None::<bytes::Bytes>, false);
    loop {
        match engine.scan(Space::Objects, &[], after.as_deref(), 1) {
            Ok(entries) => {
                let Some((key, value)) = entries.into_iter().next() else { return (read, met) };
                let number = u32::from_be_bytes(key[..].try_into().unwrap());
                assert_eq!(value, self::value(number), "a wrong value");
                read.push(number);
                after = Some(key);
            }
            Err(StorageError::Corrupt { .. }) => {
                met = true;
                let reads = |place: &[u8]| engine.scan(Space::Objects, &[], Some(place), 1).is_ok();
                after = first_readable(&[], after.as_deref(), &reads);
                if after.is_none() {
                    return (read, met);
                }
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Data in the journal is unaffected by a corrupt table.
#[test]
fn data_after_a_corrupt_block_is_readable() {
    let root = tempfile::tempdir().unwrap();
    let whole = root.path().join("whole");
    make(&whole);
    let mut tables = Vec::new();
    disk::visit(&whole, &mut |path, _| tables.push(path.strip_prefix(&whole).unwrap().to_path_buf()));
    tables.retain(|path| path.to_string_lossy().contains("tables"));
    let mut met = 0;
    for table in tables {
        let content = fs::read(whole.join(&table)).unwrap();
        for at in (0..content.len()).step_by(173) {
            let case = tempfile::tempdir().unwrap();
            copy(&whole, case.path());
            let mut damaged = content.clone();
            FLIP(&mut damaged, at);
            fs::write(case.path().join(&table), damaged).unwrap();
            let opened = catch_unwind(AssertUnwindSafe(|| FjallEngine::open(case.path(), &settings())));
            let Ok(Ok(engine)) = opened else { continue };
            let (read, met_damage) = walk(&engine);
            met += usize::from(met_damage);
            assert!(read.is_sorted(), "{read:?}");
            let expected = BATCHES / 2 + 1..BATCHES;
            assert!(expected.clone().all(|number| read.contains(&number)), "flip at {at} of {table:?}: {read:?}");
            assert!(met_damage || read.len() as u32 == BATCHES, "flip at {at} of {table:?}: {read:?}");
        }
    }
    assert!(met > 0, "no damage was met");
}
