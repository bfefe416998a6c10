//! Replaces the parts of a data directory by older versions of themselves.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use kv_core::id::{ClusterId, NodeId};
use redb::{ReadableDatabase, ReadableTable};
use tempfile::TempDir;

use super::*;
use crate::directory::stopped::StoppedDirectory;
use crate::fjall::Settings;
use crate::fjall::versions::find_outdated;
use crate::home::disk::DiskHome;
use crate::home::{Home, Joined};
use crate::{Batch, Space};

const TABLE: redb::TableDefinition<u8, u8> = redb::TableDefinition::new("round");
const OBJECTS: &str = "engine/keyspaces/1";

fn open(path: &Path) -> Result<DiskHome, StorageError> {
    DiskHome::open(
        path,
        None,
        None,
        Settings { cache_bytes: 1 << 20, memtable_bytes: 128 << 20, reserve_bytes: 0 },
        StoreId(1),
    )
}

fn create(path: &Path, store: u128) -> DiskHome {
    let mut home = open(path).unwrap();
    home.adopt(Joined { cluster: ClusterId(7), name: "demo".into(), node: NodeId(1) }, StoreId(store)).unwrap();
    home
}

/// Advances the engine, the coordination database and the ring.
fn write(home: &mut DiskHome, round: u8) {
    let engine = home.open_engine().unwrap();
    engine.apply(Batch { changes: vec![(Space::Objects, vec![round].into(), Some("value".into()))] }).unwrap();
    engine.sync().unwrap();
    let database = home.open_coordination().unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.open_table(TABLE).unwrap().insert(0, round).unwrap();
    transaction.commit().unwrap();
    home.save_ring(&[round]).unwrap();
}

/// Moves the objects of a closed store to a table, and empties the journal as its deletion would.
fn flush(path: &Path) {
    let database = ::fjall::Database::builder(path.join("engine")).open().unwrap();
    database.keyspace("objects", Default::default).unwrap().rotate_memtable_and_wait().unwrap();
    drop(database);
    fs::write(path.join("engine/0.jnl"), []).unwrap();
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

fn replace(from: &Path, to: &Path) {
    if to.is_dir() {
        fs::remove_dir_all(to).unwrap();
    }
    copy(from, to);
}

fn contents(path: &Path) -> BTreeMap<PathBuf, u64> {
    let mut files = BTreeMap::new();
    disk::visit(path, &mut |file, found| _ = files.insert(file.strip_prefix(path).unwrap().into(), found.len()));
    files
}

/// Fails unless the store opens. Panics if it then lacks anything of the rounds up to `last`.
fn read(path: &Path, last: u8) -> Result<(), StorageError> {
    let mut home = open(path)?;
    let database = home.open_coordination()?;
    let engine = home.open_engine()?;
    assert!((0..=last).all(|round| engine.get(Space::Objects, &[round]).unwrap().is_some()));
    assert_eq!(database.begin_read().unwrap().open_table(TABLE).unwrap().get(0).unwrap().unwrap().value(), last);
    assert!(home.load_ring().is_none_or(|ring| ring == [last]));
    assert_eq!(home.journal_cut(), None);
    Ok(())
}

/// The directory `old` has round 0, and `new` has rounds 0 to 2. Round 1 is only in a table.
fn history(is_clean: bool) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("new");
    write(&mut create(&path, 1), 0);
    flush(&path);
    copy(&path, &root.path().join("old"));
    write(&mut open(&path).unwrap(), 1);
    flush(&path);
    let mut home = open(&path).unwrap();
    write(&mut home, 2);
    if is_clean {
        Box::new(home).close().unwrap();
    }
    root
}

#[test]
fn no_older_file_or_folder_passes_for_the_current_one() {
    for is_clean in [false, true] {
        let root = history(is_clean);
        let old = root.path().join("old");
        let files = contents(&old);
        let parts = std::collections::BTreeSet::from_iter(files.keys().flat_map(|file| file.ancestors()));
        // The other keyspaces have not changed.
        let is_changed = |part: &&Path| part.starts_with(OBJECTS) || part.components().count() <= 2;
        for part in parts.into_iter().filter(is_changed).skip(1) {
            // Copying a folder over another keeps the files that only the newer one has.
            let ways = if old.join(part).is_dir() { &[replace, copy][..] } else { &[copy as fn(&Path, &Path)] };
            for put_back in ways {
                let case = tempfile::tempdir().unwrap();
                copy(&root.path().join("new"), case.path());
                put_back(&old.join(part), &case.path().join(part));
                let tables = contents(&case.path().join(OBJECTS));
                let Err(error) = read(case.path(), 2) else { continue };
                assert!(
                    matches!(error, StorageError::Corrupt { .. } | StorageError::Stray { .. }),
                    "{part:?}: {error}"
                );
                assert!(!["store.toml", "ring", FILE, "engine/ledger"].map(Path::new).contains(&part), "{error}");
                assert_eq!(contents(&case.path().join(OBJECTS)), tables, "{part:?}: a refusal deletes nothing");
                assert!(read(case.path(), 2).is_err(), "{part:?}: the second start is refused too");
            }
        }
    }
}

#[test]
fn older_tables_are_named_without_a_write_and_cannot_be_salvaged() {
    let root = history(true);
    let path = root.path().join("new");
    replace(&root.path().join("old").join(OBJECTS), &path.join(OBJECTS));
    // An offline reader needs neither of these.
    let offline = root.path().join("offline");
    copy(&path, &offline);
    for name in ["store.toml", FILE] {
        fs::remove_file(offline.join(name)).unwrap();
    }
    let before = contents(&offline);
    let found = find_outdated(&offline.join("engine")).unwrap();
    assert!(matches!(&found[..], [StorageError::Corrupt { path, .. }] if path.ends_with(OBJECTS)), "{found:?}");
    assert_eq!(contents(&offline), before);

    let mut home = open(&path).unwrap();
    let error = home.open_engine().err().unwrap().to_string();
    assert!(error.contains("is older than the rest of the store") && !home.can_salvage(), "{error}");
}

#[test]
fn a_flush_of_a_running_engine_is_recorded() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("new");
    write(&mut create(&path, 1), 0);
    copy(&path, &root.path().join("old"));
    let settings = Settings { memtable_bytes: 1 << 20, reserve_bytes: 0, ..Settings::default() };
    let mut home = DiskHome::open(&path, None, None, settings, StoreId(1)).unwrap();
    let engine = home.open_engine().unwrap();
    let began = Instant::now();
    while find_outdated(&root.path().join("old/engine")).unwrap().is_empty() {
        assert!(began.elapsed() < Duration::from_secs(120), "no flush was recorded");
        let value = Some(vec![0; 1 << 20].into());
        engine.apply(Batch { changes: vec![(Space::Objects, vec![1].into(), value)] }).unwrap();
        fs::copy(path.join(FILE), root.path().join("old").join(FILE)).unwrap();
    }
}

#[test]
fn an_older_engine_of_the_same_start_counts_as_a_cut_journal() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("new");
    let mut home = create(&path, 1);
    write(&mut home, 0);
    copy(&path.join("engine"), &root.path().join("engine"));
    write(&mut home, 1);
    drop(home);
    replace(&root.path().join("engine"), &path.join("engine"));

    let mut home = open(&path).unwrap();
    assert!(home.open_engine().is_err() && home.can_salvage());
    home.salvage().unwrap();
    assert!(home.open_engine().unwrap().get(Space::Objects, &[0]).unwrap().is_some());
    assert!(home.journal_cut().unwrap().lacks_synced_writes);
}

#[test]
fn an_older_identity_neither_lowers_the_start_number_nor_costs_the_engine() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path();
    let file = path.join(crate::identity::FILE);
    let mut home = create(path, 1);
    let without_engine = fs::read(&file).unwrap();
    write(&mut home, 0);
    let of_first_start = fs::read(&file).unwrap();
    drop(home);
    drop(open(path).unwrap());

    fs::write(&file, without_engine).unwrap();
    assert!(matches!(open(path), Err(StorageError::Corrupt { path, .. }) if path == file));
    fs::write(&file, &of_first_start).unwrap();
    let mut home = open(path).unwrap();
    assert_eq!(home.identity().start, 3);
    home.set_generation(1).unwrap();
    drop(home);
    fs::write(&file, of_first_start).unwrap();
    assert!(matches!(open(path), Err(StorageError::Corrupt { path, .. }) if path == file));
}

#[test]
fn the_engine_of_another_store_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let [former, current] = ["former", "current"].map(|name| root.path().join(name));
    write(&mut create(&former, 1), 0);
    write(&mut create(&current, 2), 0);
    replace(&former.join("engine"), &current.join("engine"));
    let error = read(&current, 0).unwrap_err().to_string();
    assert!(error.contains(&format!("belongs to store {}", StoreId(1))), "{error}");
}

#[test]
fn a_keyspace_or_a_journal_of_another_store_is_refused() {
    for part in [OBJECTS, "engine/0.jnl"] {
        let root = tempfile::tempdir().unwrap();
        let own = root.path().join("own");
        let other = root.path().join("other");
        // The other store has more batches, so that no count reveals its journal.
        for (path, store, rounds) in [(&own, 2, 0..2), (&other, 3, 10..20)] {
            let mut home = create(path, store);
            let engine = home.open_engine().unwrap();
            for round in rounds {
                engine.apply(Batch { changes: vec![(Space::Objects, vec![round].into(), Some("".into()))] }).unwrap();
                engine.sync().unwrap();
            }
        }
        replace(&other.join(part), &own.join(part));
        let database = StoppedDirectory::open(&own).unwrap().open_database().unwrap();
        assert!(database.general_damage().iter().any(|damage| damage.contains("another store")), "{part}");
        let error = open(&own).and_then(|mut home| home.open_engine()).err().unwrap();
        assert!(error.to_string().contains("belongs to another store") && !error.is_journal_damage(), "{error}");
    }
}

/// A power loss can leave any sector at an earlier version, and an older release leaves all of them so.
#[test]
fn an_outdated_or_damaged_progress_file_raises_no_alarm() {
    let root = history(false);
    let [old, new] = ["old", "new"].map(|name| fs::read(root.path().join(name).join(FILE)).unwrap());
    for at in (0..FILE_BYTES).step_by(SECTOR_BYTES) {
        for sector in [&old[at..at + SECTOR_BYTES], &[1; SECTOR_BYTES]] {
            let case = tempfile::tempdir().unwrap();
            copy(&root.path().join("new"), case.path());
            let mut mixed = new.clone();
            mixed[at..at + SECTOR_BYTES].copy_from_slice(sector);
            fs::write(case.path().join(FILE), mixed).unwrap();
            read(case.path(), 2).unwrap();
        }
    }
}

#[test]
fn a_declared_snapshot_is_accepted() {
    let root = history(false);
    let old = root.path().join("old");
    fs::copy(root.path().join("new").join(FILE), old.join(FILE)).unwrap();
    read(&old, 0).unwrap_err();
    let mut home = open(&old).unwrap();
    home.declare_snapshot(1 << 40).unwrap();
    home.open_coordination().unwrap();
    assert!(home.open_engine().unwrap().get(Space::Objects, &[0]).unwrap().is_some());
}
