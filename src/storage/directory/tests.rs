//! Opening, validating and quarantining data directories. A rejected directory must stay unchanged.

use std::fs::OpenOptions;
use std::io::Write;

use kv_core::id::ClusterId;

use super::*;

fn expected() -> Expected {
    Expected { cluster: Some("demo".into()), node: Some(NodeId(1)), engine: "fjall".into() }
}

fn open(path: &Path) -> Result<DataDir, StorageError> {
    DataDir::open(path, &expected(), StoreId(42))
}

fn joined() -> Joined {
    Joined { cluster: ClusterId(7), name: "demo".into(), node: NodeId(1) }
}

fn open_coordination(directory: &mut DataDir) -> Result<PathBuf, StorageError> {
    directory.open_coordination(|path| {
        OpenOptions::new().append(true).create(true).open(path).and_then(|mut file| file.write_all(b"v")).unwrap();
        Ok(path.to_path_buf())
    })
}

/// An engine that is one file.
fn open_engine(directory: &mut DataDir) -> Result<PathBuf, StorageError> {
    directory.open_engine(|path| {
        fs::create_dir_all(path).unwrap();
        let file = path.join("data");
        if !file.exists() {
            fs::write(&file, "0123456789").unwrap();
        }
        Ok(file)
    })
}

/// Creates a cluster member's directory and shuts it down cleanly.
fn made(path: &Path) {
    let mut directory = open(path).unwrap();
    directory.adopt(joined(), StoreId(42)).unwrap();
    open_engine(&mut directory).unwrap();
    directory.close().unwrap();
}

#[test]
fn start_rises_with_every_opening_and_survives() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("a/b/data");
    for start in 1..4 {
        let directory = open(&path).unwrap();
        assert_eq!((directory.identity().start, directory.identity().store), (start, StoreId(42)));
    }
}

#[test]
fn only_close_marks_a_clean_shutdown() {
    let root = tempfile::tempdir().unwrap();
    assert!(!open(root.path()).unwrap().was_clean());
    assert!(!open(root.path()).unwrap().was_clean());
    made(root.path());
    assert!(open(root.path()).unwrap().was_clean());
    assert!(!open(root.path()).unwrap().was_clean());
}

#[test]
fn one_process_holds_it() {
    let root = tempfile::tempdir().unwrap();
    let held = open(root.path()).unwrap();
    let error = open(root.path()).unwrap_err();
    assert!(matches!(&error, StorageError::Held { pid: Some(pid), .. } if *pid == std::process::id()), "{error}");
    assert!(error.to_string().contains(&root.path().display().to_string()), "{error}");
    drop(held);
    open(root.path()).unwrap();
}

#[test]
fn a_foreign_directory_is_not_touched() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("thesis.txt"), "all of it").unwrap();
    let error = open(root.path()).unwrap_err();
    assert!(matches!(&error, StorageError::Foreign { found, .. } if found == "thesis.txt"), "{error}");
    let names: Vec<_> = fs::read_dir(root.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["thesis.txt"]);
}

#[test]
fn a_mount_point_and_an_interrupted_creation_count_as_empty() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join(take::MOUNT_POINT)).unwrap();
    fs::write(root.path().join(take::LOCK), "").unwrap();
    fs::write(root.path().join("store.toml.new"), "form").unwrap();
    assert_eq!(open(root.path()).unwrap().identity().start, 1);
}

#[test]
fn a_file_is_no_directory() {
    let file = tempfile::NamedTempFile::new().unwrap();
    assert!(matches!(open(file.path()).unwrap_err(), StorageError::NotADirectory { .. }));
    assert!(matches!(open(&file.path().join("below")).unwrap_err(), StorageError::NotADirectory { .. }));
}

#[test]
fn another_cluster_node_or_engine_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    made(root.path());
    let refused = |expected: Expected| DataDir::open(root.path(), &expected, StoreId(1)).unwrap_err();
    let error = refused(Expected { cluster: Some("other".into()), ..expected() });
    assert!(matches!(error, StorageError::OtherCluster { .. }), "{error}");
    let error = refused(Expected { node: Some(NodeId(2)), ..expected() });
    assert!(matches!(error, StorageError::OtherNode { .. }), "{error}");
    let error = refused(Expected { engine: "cask".into(), ..expected() });
    assert!(matches!(error, StorageError::OtherEngine { .. }), "{error}");
    // A joining node does not know its cluster or ID yet.
    let directory =
        DataDir::open(root.path(), &Expected { cluster: None, node: None, ..expected() }, StoreId(1)).unwrap();
    assert_eq!((directory.identity().start, directory.was_clean()), (2, true), "a refused opening left a trace");
    assert_eq!(directory.identity().joined, Some(joined()));
}

#[test]
fn a_damaged_or_newer_identity_is_refused() {
    let root = tempfile::tempdir().unwrap();
    made(root.path());
    let file = root.path().join(identity::FILE);
    let whole = fs::read(&file).unwrap();
    for damaged in [&b""[..], &whole[..whole.len() / 2], &[0; 300]] {
        fs::write(&file, damaged).unwrap();
        let error = open(root.path()).unwrap_err();
        assert!(matches!(&error, StorageError::Corrupt { path, .. } if *path == file), "{error}");
    }
    fs::write(&file, "format = 9\n").unwrap();
    assert!(matches!(open(root.path()).unwrap_err(), StorageError::NewerFormat { found: 9, .. }));
    fs::write(&file, "format = 1\n").unwrap();
    let error = open(root.path()).unwrap_err();
    assert!(matches!(error, StorageError::OlderFormat { found: 1, .. }), "{error}");
    fs::write(&file, &whole).unwrap();
    open(root.path()).unwrap();
}

#[test]
fn a_file_shortened_after_an_orderly_stop_is_noticed_until_it_is_restored() {
    let root = tempfile::tempdir().unwrap();
    made(root.path());
    let file = root.path().join("engine/data");
    fs::write(&file, "012345678").unwrap();
    for _ in 0..2 {
        let error = open(root.path()).unwrap_err();
        assert!(matches!(&error, StorageError::Corrupt { detail, .. } if detail.contains("data 10")), "{error}");
    }
    fs::write(&file, "0123456789").unwrap();
    assert!(open(root.path()).unwrap().was_clean());
}

#[test]
fn files_of_an_older_copy_are_damage_and_not_strays() {
    let root = tempfile::tempdir().unwrap();
    made(root.path());
    fs::write(root.path().join("engine/3"), "").unwrap();
    assert!(matches!(open(root.path()).unwrap_err(), StorageError::Stray { .. }));
    fs::write(root.path().join("engine/4"), "").unwrap();
    let error = open(root.path()).unwrap_err();
    assert!(matches!(&error, StorageError::Corrupt { detail, .. } if detail.contains("older copy")), "{error}");
}

#[test]
fn a_lost_engine_is_not_recreated() {
    let root = tempfile::tempdir().unwrap();
    open_engine(&mut open(root.path()).unwrap()).unwrap();
    fs::remove_dir_all(root.path().join(ENGINE)).unwrap();
    let error = open_engine(&mut open(root.path()).unwrap()).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
}

#[test]
fn a_partly_created_engine_is_recreated() {
    let root = tempfile::tempdir().unwrap();
    let broken = open(root.path()).unwrap().open_engine(|path| {
        fs::create_dir_all(path).unwrap();
        fs::write(path.join("half"), "").unwrap();
        Err::<(), _>(StorageError::Closed)
    });
    assert!(broken.is_err());
    let file = open_engine(&mut open(root.path()).unwrap()).unwrap();
    assert!(!file.with_file_name("half").exists());
}

#[test]
fn a_lost_coordination_file_is_not_recreated() {
    let root = tempfile::tempdir().unwrap();
    let file = open_coordination(&mut open(root.path()).unwrap()).unwrap();
    fs::remove_file(&file).unwrap();
    let error = open_coordination(&mut open(root.path()).unwrap()).unwrap_err();
    assert!(matches!(&error, StorageError::Corrupt { path, .. } if *path == file), "{error}");
    let mut directory = open(root.path()).unwrap();
    directory.drop_coordination().unwrap();
    open_coordination(&mut directory).unwrap();
}

#[test]
fn a_partly_created_or_dropped_coordination_file_is_recreated() {
    let root = tempfile::tempdir().unwrap();
    let broken = open(root.path()).unwrap().open_coordination(|path| {
        fs::write(path, "half").unwrap();
        Err::<(), _>(StorageError::Closed)
    });
    assert!(broken.is_err());
    let file = open_coordination(&mut open(root.path()).unwrap()).unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"v");

    open(root.path()).unwrap().drop_coordination().unwrap();
    fs::write(&file, "what the crash left").unwrap();
    open_coordination(&mut open(root.path()).unwrap()).unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"v");
}

#[test]
fn a_corrupt_ring_is_ignored() {
    let root = tempfile::tempdir().unwrap();
    let directory = open(root.path()).unwrap();
    assert_eq!(directory.load_ring(), None);
    for ring in [&b""[..], b"one", b"another"] {
        directory.save_ring(ring).unwrap();
        assert_eq!(directory.load_ring().unwrap(), ring);
    }
    let file = root.path().join(ring::FILE);
    let whole = fs::read(&file).unwrap();
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&file, &flipped).unwrap();
        assert_eq!(directory.load_ring(), None);
    }
    for cut in 0..whole.len() {
        fs::write(&file, &whole[..cut]).unwrap();
        assert_eq!(directory.load_ring(), None);
    }
}

/// A store with all possible files, reopened after a clean shutdown.
fn full(path: &Path) -> DataDir {
    let mut directory = open(path).unwrap();
    directory.adopt(joined(), StoreId(42)).unwrap();
    open_engine(&mut directory).unwrap();
    open_coordination(&mut directory).unwrap();
    directory.save_ring(b"ring").unwrap();
    directory.close().unwrap();
    open(path).unwrap()
}

/// Undoes the quarantine step by step to produce every state that a crash can leave. From each, the next open must
/// complete it.
#[test]
fn an_interrupted_quarantine_is_completed() {
    let steps = aside::CONTENT.len() + 3;
    for undone in 0..=steps {
        let root = tempfile::tempdir().unwrap();
        let path = root.path();
        let mut directory = full(path);
        let old = directory.identity().clone();
        directory.set_aside(StoreId(43)).unwrap();
        drop(directory);
        let aside = path.join(format!("set-aside-2-{}", old.store));
        if undone > 0 {
            write_identity(path, &Identity { successor: Some(StoreId(43)), ..old.clone() }).unwrap();
        }
        for name in aside::CONTENT.iter().rev().take(undone.saturating_sub(1)) {
            // The clean-shutdown marker had already been removed.
            let _ = fs::rename(aside.join(name), path.join(name));
        }
        if undone > steps - 2 {
            fs::remove_file(aside.join(identity::FILE)).unwrap();
        }
        if undone > steps - 1 {
            fs::remove_dir(&aside).unwrap();
        }

        let mut directory = open(path).unwrap();
        let fresh = Identity { start: 2, ..Identity::fresh("fjall", StoreId(43)) };
        assert_eq!((directory.identity(), directory.was_clean()), (&fresh, false), "{undone} undone");
        assert_eq!((directory.load_ring(), directory.coordination_file().exists()), (None, false));
        open_engine(&mut directory).unwrap();

        let mut old_again = open(&aside).unwrap();
        assert_eq!(*old_again.identity(), Identity { start: 3, ..old }, "{undone} undone");
        assert_eq!(old_again.load_ring().unwrap(), b"ring");
        assert_eq!(fs::read(open_engine(&mut old_again).unwrap()).unwrap(), b"0123456789");
        assert_eq!(fs::read(open_coordination(&mut old_again).unwrap()).unwrap(), b"vv");
    }
}

#[test]
fn two_stores_are_set_aside_one_after_the_other() {
    let root = tempfile::tempdir().unwrap();
    let mut directory = full(root.path());
    for fresh in [43, 44] {
        directory.set_aside(StoreId(fresh)).unwrap();
        open_engine(&mut directory).unwrap();
    }
    let mut names: Vec<String> = fs::read_dir(root.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.starts_with("set-aside-"))
        .collect();
    names.sort();
    assert_eq!(names, [format!("set-aside-1-{}", StoreId(43)), format!("set-aside-2-{}", StoreId(42))]);
}

/// What is in a directory, by name.
fn names(path: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn fresh(path: &Path) -> DataDir {
    DataDir::open(path, &expected(), StoreId(99)).unwrap()
}

/// A machine may start before its disks are mounted, leaving an empty mount point.
#[test]
fn an_empty_directory_reports_the_missing_store() {
    let root = tempfile::tempdir().unwrap();
    let (path, disk) = (root.path().join("node1"), root.path().join("disk"));
    made(&path);
    open(&path).unwrap().note_beside();
    fs::rename(&path, &disk).unwrap();
    fs::create_dir(&path).unwrap();
    for _ in 0..2 {
        let directory = fresh(&path);
        let (note, file) = directory.missing().unwrap();
        assert_eq!((note.store, note.node, note.cluster.as_str()), (StoreId(42), NodeId(1), "demo"));
        assert_eq!((file, directory.is_unmounted()), (root.path().join("node1.store.toml"), false));
    }
    // The store was on its own disk, which is not mounted.
    let note = fs::read_to_string(root.path().join("node1.store.toml")).unwrap();
    fs::write(root.path().join("node1.store.toml"), note.replace("is_mounted = false", "is_mounted = true")).unwrap();
    assert!(fresh(&path).is_unmounted());
    // Removing the directory is deliberate.
    fs::remove_dir_all(&path).unwrap();
    assert!(fresh(&path).missing().is_none());
    assert_eq!(names(root.path()), ["disk", "node1"]);
}

/// The disk is mounted after the node has created a new store at the mount point.
#[test]
fn a_disk_mounted_over_the_directory_is_not_modified() {
    let root = tempfile::tempdir().unwrap();
    let (path, disk) = (root.path().join("node1"), root.path().join("disk"));
    made(&disk);
    let before = (names(&disk), fs::read(disk.join(identity::FILE)).unwrap());
    let mut directory = fresh(&path);
    assert!(directory.is_in_place());
    fs::rename(&path, root.path().join("beneath")).unwrap();
    fs::rename(&disk, &path).unwrap();
    assert!(!directory.is_in_place());
    let covered = |result: Result<(), StorageError>| assert!(matches!(result, Err(StorageError::Covered { .. })));
    covered(directory.adopt(joined(), StoreId(99)));
    covered(open_engine(&mut directory).map(drop));
    covered(open_coordination(&mut directory).map(drop));
    covered(directory.save_ring(b"ring"));
    covered(directory.set_aside(StoreId(100)));
    covered(directory.close());
    assert_eq!((names(&path), fs::read(path.join(identity::FILE)).unwrap()), before);
    assert!(open(&path).unwrap().was_clean());
}

#[test]
fn a_quarantined_store_is_private() {
    use std::os::unix::fs::PermissionsExt;

    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("data");
    made(&path);
    open(&path).unwrap().set_aside(StoreId(43)).unwrap();
    let mut entries = fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
    let quarantine = entries.find(|entry| entry.is_dir()).unwrap();
    let mode = || fs::metadata(&quarantine).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o700);
    // As an earlier release left it.
    fs::set_permissions(&quarantine, fs::Permissions::from_mode(0o755)).unwrap();
    open(&path).unwrap();
    assert_eq!(mode(), 0o700);
}
