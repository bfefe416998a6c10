//! Creates, validates and locks a data directory.

use std::fs::{self, DirBuilder, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use super::{Expected, Identity, StorageError, aside, disk, identity};
use crate::file_lock::LockedFile;

pub(super) const LOCK: &str = "lock";

/// Created by the file system if the data directory is a mount point.
pub(super) const MOUNT_POINT: &str = "lost+found";

pub(super) fn make_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if path.exists() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    // Only the directory itself is private, not the parents that are created for it.
    path.parent().filter(|parent| !parent.exists()).map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Rejects a directory without `store.toml`, unless it holds only what an interrupted creation leaves.
pub(super) fn refuse_foreign(path: &Path) -> Result<(), StorageError> {
    let at_path = |source| StorageError::io(path, source);
    if path.join(identity::FILE).try_exists().map_err(at_path)? {
        return Ok(());
    }
    let unfinished = format!("{}{}", identity::FILE, disk::UNFINISHED);
    for entry in fs::read_dir(path).map_err(at_path)? {
        let name = entry.map_err(at_path)?.file_name();
        if aside::CONTENT.iter().any(|own| name == *own) {
            let gone = StorageError::corrupt(
                &path.join(identity::FILE),
                "it is missing, but the directory contains a store's files",
            );
            return Err(gone.at_stake(path, "a store whose identity is unknown"));
        }
        if name != LOCK && name != MOUNT_POINT && *name != *unfinished && !disk::is_litter(&name) {
            return Err(StorageError::Foreign { path: path.into(), found: name.to_string_lossy().into() });
        }
    }
    Ok(())
}

/// Takes the lock and writes this process's id into it.
pub(super) fn take_lock(path: &Path) -> Result<LockedFile, StorageError> {
    let lock_path = path.join(LOCK);
    let at_lock = |source| StorageError::io(&lock_path, source);
    let mut lock =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&lock_path).map_err(at_lock)?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut pid = String::new();
            let pid = lock.read_to_string(&mut pid).ok().and_then(|_| pid.trim().parse().ok());
            return Err(StorageError::Held { path: path.into(), pid });
        }
        Err(TryLockError::Error(error)) => return Err(at_lock(error)),
    }
    let locked = LockedFile(lock);
    let mut file = &locked.0;
    file.set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| writeln!(file, "{}", std::process::id()))
        .map_err(at_lock)?;
    Ok(locked)
}

/// The device and inode of the directory at `path`.
pub(super) fn place(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|there| (there.dev(), there.ino()))
}

/// Whether `path` is a mount point.
pub(super) fn is_mounted(path: &Path) -> bool {
    let above = path.canonicalize().ok().and_then(|path| place(path.parent()?));
    place(path).zip(above).is_some_and(|((disk, _), (above, _))| disk != above)
}

/// Rejects a store of another cluster, node or engine.
pub(super) fn refuse_other(path: &Path, identity: &Identity, expected: &Expected) -> Result<(), StorageError> {
    let path = path.to_path_buf();
    if let Some(joined) = &identity.joined {
        if let Some(expected) = expected.cluster.clone().filter(|expected| *expected != joined.name) {
            return Err(StorageError::OtherCluster { path, found: joined.name.clone(), expected });
        }
        if let Some(expected) = expected.node.filter(|expected| *expected != joined.node) {
            return Err(StorageError::OtherNode { path, found: joined.node, expected });
        }
    }
    if identity.engine != expected.engine {
        let (found, expected) = (identity.engine.clone(), expected.engine.clone());
        return Err(StorageError::OtherEngine { path, found, expected });
    }
    Ok(())
}
