//! Opens data directories as older releases have left them.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use ::fjall::{Database, KeyspaceCreateOptions};
use kv_core::id::StoreId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::super::{NAME, Settings, batches, layout, ledger};
use super::*;
use crate::directory::read_identity;
use crate::directory::stopped::StoppedDirectory;
use crate::home::Home;
use crate::home::disk::DiskHome;
use crate::identity::{self, Identity};
use crate::{Ranges, disk, progress};

type Model = BTreeMap<Bytes, Bytes>;

const SETTINGS: Settings = Settings { cache_bytes: 1 << 20, memtable_bytes: 128 << 20, reserve_bytes: 0 };
const PREFIXES: [&[u8]; 6] =
    [b"a", b"changes/", b"pages/", b"reap/", b"groups/1234567812345678d", b"groups/1234567812345678l"];
const META_TABLES: &str = "engine/keyspaces/3/tables";

fn write_identity(path: &Path, format: u64) {
    let identity = Identity { format, engine_made: true, ..Identity::fresh(NAME, StoreId(1)) };
    fs::write(path.join(identity::FILE), identity.encode().unwrap()).unwrap();
}

fn format_of(path: &Path) -> u64 {
    read_identity(path).unwrap().unwrap().format
}

/// Half of its data is in a table, and half in the journal.
fn store_of_format_3() -> (TempDir, Model) {
    let dir = tempfile::tempdir().unwrap();
    let database = Database::builder(dir.path().join("engine")).open().unwrap();
    let [_, _, meta] =
        ["objects", "hints", "meta"].map(|name| database.keyspace(name, KeyspaceCreateOptions::default).unwrap());
    let mut rng = StdRng::seed_from_u64(1);
    let mut model = Model::new();
    for number in 0..6000 {
        let prefix = PREFIXES[rng.random_range(0..PREFIXES.len())];
        let key = Bytes::from([prefix, &rng.random_range(0..600u16).to_be_bytes()].concat());
        if rng.random_bool(0.8) {
            let value = Bytes::from(rng.random::<[u8; 30]>().to_vec());
            meta.insert(key.clone(), value.clone()).unwrap();
            model.insert(key, value);
        } else {
            meta.remove(key.clone()).unwrap();
            model.remove(&key);
        }
        if number == 3000 {
            meta.rotate_memtable_and_wait().unwrap();
        }
    }
    write_identity(dir.path(), 3);
    (dir, model)
}

/// As release 0.1.4 has left it: a third of the keys has moved, and some of those were replaced or removed since.
fn half_moved_store() -> (TempDir, Model) {
    let (dir, mut model) = store_of_format_3();
    let database = Database::builder(dir.path().join("engine")).open().unwrap();
    let spaces =
        Space::ALL.map(|space| database.keyspace(layout::name(space), KeyspaceCreateOptions::default).unwrap());
    let moved = model.clone().into_iter().filter(|(key, _)| Space::of(key) != Space::Meta).step_by(3);
    for (number, (key, value)) in moved.enumerate() {
        let own = &spaces[Space::of(&key) as usize];
        let mut batch = database.batch();
        batch.remove(&spaces[Space::Meta as usize], key.clone());
        match [Some(value), Some("replaced".into()), None][number % 3].clone() {
            Some(value) => {
                batch.insert(own, key.clone(), value.clone());
                model.insert(key, value);
            }
            None => {
                batch.remove(own, key.clone());
                model.remove(&key);
            }
        }
        batch.commit().unwrap();
    }
    write_identity(dir.path(), 4);
    (dir, model)
}

fn open(path: &Path, settings: Settings) -> DiskHome {
    DiskHome::open(path, None, None, settings, StoreId(2)).unwrap()
}

fn contents(ranges: &dyn Ranges) -> Model {
    let mut all = Model::new();
    for prefix in PREFIXES {
        all.extend(ranges.scan(Space::of(prefix), prefix, None, usize::MAX).unwrap());
    }
    all
}

/// Starts a node's storage, and checks both ways to read it.
fn assert_opens_with(path: &Path, model: &Model) {
    let engine = open(path, SETTINGS).open_engine().unwrap();
    assert!(contents(&*engine) == *model);
    for (key, value) in model {
        assert_eq!(engine.get(Space::of(key), key).unwrap().as_ref(), Some(value));
    }
    let left = engine.scan(Space::Meta, b"", None, usize::MAX).unwrap();
    assert!(left.iter().all(|(key, _)| Space::of(key) == Space::Meta));
    assert_eq!(format_of(path), FORMAT_NEW);
}

fn rescued(path: &Path) -> Model {
    contents(&StoppedDirectory::open(path).unwrap().open_database().unwrap())
}

/// Damages the data blocks of `meta`, which come first in a table.
fn damage_meta(path: &Path) {
    disk::visit(&path.join(META_TABLES), &mut |table, _| {
        let mut content = fs::read(table).unwrap();
        let data_bytes = content.len() / 2;
        for at in (100..data_bytes).step_by(1000) {
            content[at] ^= 0x81;
        }
        fs::write(table, content).unwrap();
    });
}

#[test]
fn an_older_store_is_rescued_and_migrated_whole() {
    for (dir, model) in [store_of_format_3(), half_moved_store()] {
        let path = dir.path();
        assert!(rescued(path) == model);
        let old_bytes = disk::used_bytes(&path.join(META_TABLES));
        // The second start finds nothing to do.
        for _ in 0..2 {
            assert_opens_with(path, &model);
            assert!(rescued(path) == model);
        }
        assert!(disk::used_bytes(&path.join(META_TABLES)) < old_bytes, "the old copies are left");
        assert!(path.join(progress::FILE).exists() && path.join("engine").join(ledger::FILE).exists());
    }
}

/// A power loss cuts the journal anywhere after the last fsync.
#[test]
fn a_power_loss_at_any_step_loses_nothing() {
    let (dir, model) = store_of_format_3();
    let engine_path = dir.path().join("engine");
    let engine = FjallEngine::open_with(&engine_path, &SETTINGS, true, false).unwrap();
    // Without the engine's threads, nothing is flushed.
    let store = engine.store.clone();
    drop(engine);
    let synced_bytes = store.journal.position() as usize;
    write_identity(dir.path(), FORMAT_NEW);
    move_keys(&store, 0).unwrap();
    drop(store);

    let journal = fs::read(engine_path.join("0.jnl")).unwrap();
    let steps = Vec::from_iter(batches::find_all(&journal).filter(|(bytes, _)| bytes.start >= synced_bytes));
    assert!(steps.len() > 5, "{steps:?}");
    for length in steps.into_iter().flat_map(|(bytes, _)| [bytes.start.midpoint(bytes.end), bytes.end]) {
        let crashed = tempfile::tempdir().unwrap();
        assert!(Command::new("cp").arg("-aT").args([dir.path(), crashed.path()]).status().unwrap().success());
        fs::write(crashed.path().join("engine/0.jnl"), &journal[..length]).unwrap();
        assert_opens_with(crashed.path(), &model);
    }
}

#[test]
fn without_space_the_start_fails_and_the_older_release_keeps_its_data() {
    let (dir, model) = store_of_format_3();
    let full = Settings { reserve_bytes: u64::MAX / 2, ..SETTINGS };
    let error = open(dir.path(), full.clone()).open_engine().err().unwrap();
    assert!(matches!(error, StorageError::NoSpaceToMigrate { .. }), "{error}");
    assert_eq!(format_of(dir.path()), 3);
    let database = Database::builder(dir.path().join("engine")).open().unwrap();
    assert_eq!(database.keyspace("meta", KeyspaceCreateOptions::default).unwrap().len().unwrap(), model.len());
    drop(database);

    assert_opens_with(dir.path(), &model);
    open(dir.path(), full).open_engine().expect("a migrated store needs no space");
}

#[test]
fn damage_prevents_only_an_unfinished_migration() {
    let (dir, _) = store_of_format_3();
    damage_meta(dir.path());
    let error = open(dir.path(), SETTINGS).open_engine().err().unwrap();
    assert!(matches!(error, StorageError::Corrupt { stake: Some(_), .. }), "{error}");
    assert_eq!(format_of(dir.path()), 3);

    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path(), SETTINGS).open_engine().unwrap());
    let database = Database::builder(dir.path().join("engine")).open().unwrap();
    let meta = database.keyspace("meta", KeyspaceCreateOptions::default).unwrap();
    // One block spans all moved prefixes.
    for key in ["a", "z"] {
        meta.insert(key, StdRng::seed_from_u64(key.as_bytes()[0].into()).random::<[u8; 1500]>()).unwrap();
    }
    meta.rotate_memtable_and_wait().unwrap();
    drop((meta, database));
    damage_meta(dir.path());
    let engine = open(dir.path(), SETTINGS).open_engine().unwrap();
    assert!(matches!(engine.get(Space::Meta, b"a"), Err(StorageError::Corrupt { .. })));
    drop(engine);
    fs::remove_file(dir.path().join("engine").join(FINISHED_MARKER)).unwrap();
    assert!(matches!(open(dir.path(), SETTINGS).open_engine(), Err(StorageError::Corrupt { .. })));
}

#[test]
fn an_interrupted_creation_of_a_keyspace_is_repeated() {
    for leftover in ["engine/keyspaces/4", "engine/keyspaces/4/tables"] {
        let (dir, model) = store_of_format_3();
        fs::create_dir_all(dir.path().join(leftover)).unwrap();
        assert_opens_with(dir.path(), &model);
    }
}
