//! Quarantines a store and starts a new one in the same data directory.
//!
//! A store that is damaged, was rolled back, or of which a copy is running must not keep its ID, and its data must not
//! be merged without an operator. So all of it moves into a subdirectory:
//!
//! ```text
//! set-aside-<start>-<store>/   store.toml, engine/, coordination.redb, ring, clean, progress: unchanged
//!     old-copy-<successor>     exists if the store was rolled back
//! ```
//!
//! Nothing is deleted. The subdirectory is a complete data directory, which an operator can inspect with a separate
//! node or delete.
//!
//! The first step is the commit point. The others are idempotent, and are repeated at startup if they were interrupted:
//!
//! 1. Record the successor's ID in `store.toml`.
//! 2. Write a `store.toml` without the successor into the subdirectory.
//! 3. Move everything else into the subdirectory.
//! 4. Replace `store.toml` with the successor's.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use kv_core::id::{ClusterId, StoreId};

use super::{
    COORDINATION, ENGINE, Identity, StorageError, beside, clean, disk, progress, read_identity, ring, write_identity,
};

/// The entries that move, besides `store.toml`.
pub(super) const CONTENT: [&str; 5] = [ENGINE, COORDINATION, ring::FILE, clean::FILE, progress::FILE];

const FOLDER_PREFIX: &str = "set-aside-";

/// Creates the subdirectory, unless it exists.
fn make_folder(path: &Path, identity: &Identity) -> Result<PathBuf, StorageError> {
    let folder = path.join(format!("{FOLDER_PREFIX}{}-{}", identity.start, identity.store));
    let made = match DirBuilder::new().mode(0o700).create(&folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => disk::sync_directory(path),
    };
    made.map_err(|error| StorageError::io(&folder, error))?;
    Ok(folder)
}

fn folders(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX)).map(|entry| entry.path())
}

/// Whether the directory at `path` contains a quarantined store.
pub(crate) fn is_in(path: &Path) -> bool {
    folders(path).next().is_some()
}

/// The cluster of the store that was last quarantined here.
pub(crate) fn last_cluster(path: &Path) -> Option<ClusterId> {
    let last = folders(path).max_by_key(|folder| folder.metadata().and_then(|metadata| metadata.modified()).ok())?;
    Some(read_identity(&last).ok()??.joined?.cluster)
}

fn old_copy_marker(successor: StoreId) -> String {
    format!("old-copy-{successor}")
}

pub(super) fn mark_old_copy(path: &Path, identity: &Identity, successor: StoreId) -> Result<(), StorageError> {
    let folder = make_folder(path, identity)?;
    disk::replace_file(&folder, &old_copy_marker(successor), &[]).map_err(|error| StorageError::io(&folder, error))
}

pub(crate) fn has_old_copy(path: &Path, successor: StoreId) -> bool {
    folders(path).any(|folder| !matches!(folder.join(old_copy_marker(successor)).try_exists(), Ok(false)))
}

/// Whether an entry of a data directory has keys or users in it.
pub(super) fn holds_data(name: &OsStr) -> bool {
    name.to_str()
        .is_some_and(|name| [ENGINE, COORDINATION, ring::FILE].contains(&name) || name.starts_with(FOLDER_PREFIX))
}

/// Completes the quarantine that `identity` records, if any. Returns the identity to continue with.
pub(super) fn finish(path: &Path, identity: Identity) -> Result<Identity, StorageError> {
    let Some(successor) = identity.successor else { return Ok(identity) };
    let aside = make_folder(path, &identity)?;
    let at_aside = |error| StorageError::io(&aside, error);
    write_identity(&aside, &Identity { successor: None, ..identity.clone() })?;
    for name in CONTENT {
        match fs::rename(path.join(name), aside.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StorageError::io(&path.join(name), error));
            }
            _ => {}
        }
    }
    disk::sync_directory(&aside).and_then(|()| disk::sync_directory(path)).map_err(at_aside)?;
    let fresh = Identity::fresh(&identity.engine, successor);
    write_identity(path, &fresh)?;
    beside::forget(path);
    log::warn!(
        "store {} is quarantined in {} with all its data; this node continues with the new store {successor}",
        identity.store,
        aside.display()
    );
    Ok(fresh)
}
