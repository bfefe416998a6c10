//! Tests what a store retains after failed fsyncs and power losses.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kv_core::id::StoreId;
use kv_storage::fjall::{FjallEngine, Settings};
use kv_storage::home::Home;
use kv_storage::home::disk::DiskHome;
use kv_storage::{Batch, Engine, Space};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use super::{Scene, lose_power_after, prepare};

const TABLE: TableDefinition<u8, u8> = TableDefinition::new("table");
const PAGE: usize = 4096;

fn open(root: &Path) -> FjallEngine {
    FjallEngine::open(&root.join("engine"), &Settings::default()).unwrap()
}

/// Several pages of incompressible data.
fn value(number: u8) -> Vec<u8> {
    (0..10_000u32).flat_map(|at| (at + u32::from(number)).wrapping_mul(2_654_435_761).to_le_bytes()).collect()
}

fn apply(engine: &FjallEngine, number: u8) {
    let mut batch = Batch::default();
    batch.put(Space::Objects, vec![number], value(number));
    engine.apply(batch).unwrap();
}

fn holds(engine: &FjallEngine, number: u8) -> bool {
    engine.get(Space::Objects, &[number]).unwrap().is_some_and(|found| found == value(number))
}

/// Makes the next sync of a file whose name ends with `name_end` fail and lose its data. See `powerloss.h`.
fn fail_next_sync(root: &Path, name_end: &str) {
    fs::write(root.with_file_name("shadow/failing"), name_end).unwrap();
}

/// The directories under the root whose directory entries were never synced.
fn nameless_directories(scene: &Scene) -> Vec<PathBuf> {
    const READ_BY_OTHERS: u32 = 0o004;
    let (mut nameless, mut left) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(place) = left.pop() {
        for entry in fs::read_dir(scene.root().join(&place)).unwrap().map(Result::unwrap) {
            if entry.file_type().unwrap().is_dir() {
                let place = place.join(entry.file_name());
                let known = fs::metadata(scene.shadow().join("tree").join(&place));
                if !known.is_ok_and(|known| known.mode() & READ_BY_OTHERS != 0) {
                    nameless.push(place.clone());
                }
                left.push(place);
            }
        }
    }
    nameless
}

/// After a failed sync, the page cache has data that the disk lacks. A restarted process treats that data as durable.
#[test]
fn what_a_failed_sync_leaves_is_durable_once_it_is_shown() {
    let steps: [fn(&Path); 2] = [
        |root| {
            let engine = open(root);
            apply(&engine, 1);
            engine.sync().unwrap();
            apply(&engine, 2);
            fail_next_sync(root, ".jnl");
            engine.sync().unwrap_err();
            std::mem::forget(engine);
        },
        |root| {
            let engine = open(root);
            assert!(holds(&engine, 1) && holds(&engine, 2));
            std::mem::forget(engine);
        },
    ];
    let Some(scene) = lose_power_after(&steps) else {
        return;
    };
    let engine = open(&scene.root());
    assert!(holds(&engine, 1) && holds(&engine, 2));
}

/// A flush also syncs the journal. If that fails, a sync waiting on it must not report success.
#[test]
fn a_sync_behind_a_failed_one_fails() {
    let steps: [fn(&Path); 1] = [|root| {
        let engine = open(root);
        apply(&engine, 1);
        engine.sync().unwrap();
        apply(&engine, 2);
        fail_next_sync(root, ".jnl");
        let results = std::thread::scope(|scope| {
            [(); 4].map(|()| scope.spawn(|| engine.sync())).map(|syncing| syncing.join().unwrap())
        });
        assert!(results.iter().all(Result::is_err), "what was never written is acknowledged");
        std::mem::forget(engine);
    }];
    lose_power_after(&steps);
}

/// Pages reach the disk in any order.
#[test]
fn a_batch_that_lacks_a_page_is_cut_off() {
    let steps: [fn(&Path); 1] = [|root| {
        let engine = open(root);
        apply(&engine, 1);
        engine.sync().unwrap();
        apply(&engine, 2);
        std::mem::forget(engine);
    }];
    let Some(powerloss) = prepare(&steps) else { return };
    let scene = Scene::new();
    scene.run(&powerloss, 0);
    let written = fs::read(scene.path("engine/0.jnl")).unwrap();
    scene.cut().unwrap();
    let journal = scene.path("engine/0.jnl");
    let durable = fs::read(&journal).unwrap();
    let pages: Vec<usize> = (0..durable.len() / PAGE)
        .map(|page| page * PAGE)
        .filter(|&page| durable[page..page + PAGE] != written[page..page + PAGE])
        .collect();
    assert!(pages.len() > 3, "{pages:?}");
    for &page in &pages {
        let mut torn = written.clone();
        torn[page..page + PAGE].copy_from_slice(&durable[page..page + PAGE]);
        fs::write(&journal, torn).unwrap();
        let engine = open(&scene.root());
        assert!(holds(&engine, 1) && !holds(&engine, 2), "without the page at {page}");
        assert!(engine.discarded_bytes() > 0);
    }
}

fn open_home(root: &Path) -> DiskHome {
    DiskHome::open(&root.join("a/new/folder"), None, None, Settings::default(), StoreId(1)).unwrap()
}

#[test]
fn every_folder_of_a_new_store_has_a_durable_name() {
    let steps: [fn(&Path); 1] = [|root| {
        let mut home = open_home(root);
        let opened = (home.open_engine().unwrap(), home.open_coordination().unwrap());
        std::mem::forget((opened, home));
    }];
    let Some(powerloss) = prepare(&steps) else { return };
    let scene = Scene::new();
    scene.run(&powerloss, 0);
    assert_eq!(nameless_directories(&scene), Vec::<PathBuf>::new());
}

/// A Raft vote that has been read once must not be lost, or the node could vote twice.
#[test]
fn what_the_coordination_service_reads_after_a_failed_sync_is_durable() {
    fn read(home: &mut DiskHome) -> u8 {
        let database = home.open_coordination().unwrap();
        let table = database.begin_read().unwrap().open_table(TABLE).unwrap();
        table.get(0u8).unwrap().unwrap().value()
    }
    fn write(database: &redb::Database, vote: u8) -> Result<(), redb::Error> {
        let transaction = database.begin_write()?;
        {
            let mut table = transaction.open_table(TABLE)?;
            table.insert(0u8, vote)?;
        }
        Ok(transaction.commit()?)
    }
    let steps: [fn(&Path); 2] = [
        |root| {
            let mut home = open_home(root);
            let database = home.open_coordination().unwrap();
            write(&database, 1).unwrap();
            fail_next_sync(root, ".redb");
            write(&database, 2).unwrap_err();
            std::mem::forget((database, home));
        },
        |root| fs::write(root.with_file_name("shown"), [read(&mut open_home(root))]).unwrap(),
    ];
    let Some(scene) = lose_power_after(&steps) else { return };
    let shown = fs::read(scene.root().with_file_name("shown")).unwrap();
    assert_eq!(shown, [read(&mut open_home(&scene.root()))]);
}
