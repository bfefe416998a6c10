//! The data directory of a store.
//!
//! ```text
//! lock                locked by the running process; contains its PID
//! store.toml          format, engine, store ID, start number and, after joining: cluster, node, generation
//! clean               the engine's files and their lengths at the last clean shutdown
//! engine/             the storage engine's files
//! coordination.redb   the coordination service's Raft log, vote and snapshots
//! ring                the last known ring
//! progress            how far the other files have advanced, which reveals an older version of one
//! spare               reserved space for starting on a full disk
//! set-aside-…/        a quarantined store (see `aside.rs`)
//! ```
//!
//! A file next to the directory records which store belongs in it (see `beside.rs`).
//!
//! A missing or empty directory is initialized with a *fresh* store, which has a random ID and no cluster yet. A
//! directory with other contents is rejected unchanged. Each open durably increments the *start number* before touching
//! anything else, so the cluster can detect a directory that was rolled back to an older copy.
//!
//! If a disk is mounted over the directory while it is open, nothing on that disk is changed
//! ([`DataDir::is_in_place`]).

pub(crate) mod aside;
mod beside;
mod clean;
mod private;
mod ring;
mod spare;
pub mod stopped;
mod take;

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

pub use beside::Note;
use kv_core::id::{NodeId, StoreId};
pub use spare::has_room;
pub(crate) use spare::shrink as shrink_spare;

use super::identity::{self, Identity, Joined};
use super::progress::{self, Progress, Recorded};
use super::{StorageError, disk};
use crate::file_lock::LockedFile;
use crate::fjall::versions;

pub(crate) const ENGINE: &str = "engine";
const COORDINATION: &str = "coordination.redb";

/// What an existing data directory must match.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expected {
    /// The cluster's name. `None` matches any, since a joining node learns the name later.
    pub cluster: Option<String>,
    /// `None` matches any node.
    pub node: Option<NodeId>,
    pub engine: String,
}

/// A locked data directory. Dropping it releases the lock without a clean shutdown.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    progress: Progress,
    was_clean: bool,
    /// The store that should have been in this directory and was not.
    missing: Option<Note>,
    /// The device and inode at the time of opening.
    place: Option<(u64, u64)>,
    _lock: LockedFile,
}

impl DataDir {
    /// Opens the directory and increments its start number, first completing any interrupted quarantine. A missing or
    /// empty directory gets a new store with the ID `fresh`, which must be random.
    pub fn open(path: &Path, expected: &Expected, fresh: StoreId) -> Result<DataDir, StorageError> {
        let at_path = |source| StorageError::io(path, source);
        if fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            // An unmounted disk would leave its mount point, so the directory was removed on purpose.
            beside::forget(path);
        }
        take::make_directory(path).map_err(at_path)?;
        take::refuse_foreign(path)?;
        spare::give_up(path);
        let lock = take::take_lock(path)?;

        let before = read_identity(path).map_err(|error| error.at_stake(path, "a store whose identity is unknown"))?;
        let at_progress = |source| StorageError::io(&path.join(progress::FILE), source);
        let (identity, progress, was_clean) = match before {
            None => {
                disk::sync_parents(path).map_err(at_path)?;
                let identity = Identity::fresh(&expected.engine, fresh);
                write_identity(path, &identity)?;
                let progress = Progress::create(path, &identity).map_err(at_progress)?;
                (identity, progress, false)
            }
            Some(identity) => {
                take::refuse_other(path, &identity, expected)?;
                let mut identity = aside::finish(path, identity)?;
                let holds = identity.describe();
                let recorded = Recorded::read(path, Some(&identity))?;
                update_older_identity(path, &mut identity, recorded.as_ref())
                    .map_err(|error| error.at_stake(path, &holds))?;
                let was_clean = check_clean(path, identity.start).map_err(|error| error.at_stake(path, &holds))?;
                identity.start += 1;
                // In this order, because `progress` does not count while its start number is the lower one.
                let progress = match recorded {
                    Some(_) => Progress::open(path).and_then(|file| file.record_identity(&identity).map(|()| file)),
                    None => Progress::create(path, &identity),
                };
                let progress = progress.map_err(at_progress)?;
                write_identity(path, &identity)?;
                (identity, progress, was_clean)
            }
        };
        private::restrict_all(path);
        // The new start number has already invalidated the marker; removing it only avoids confusion.
        let _ = fs::remove_file(path.join(clean::FILE));
        spare::keep(path);
        let missing = beside::read(path).filter(|note| identity.joined.is_none() && note.store != identity.store);
        let place = take::place(path);
        Ok(DataDir { path: path.into(), identity, progress, was_clean, missing, place, _lock: lock })
    }

    /// The store that should be in this directory and is not, and the file that records it.
    pub fn missing(&self) -> Option<(&Note, PathBuf)> {
        self.missing.as_ref().zip(beside::file(&self.path)).filter(|(_, file)| file.exists())
    }

    /// Whether the missing store was on its own disk, which is not mounted.
    pub fn is_unmounted(&self) -> bool {
        self.missing().is_some_and(|(note, _)| note.is_mounted) && !take::is_mounted(&self.path)
    }

    /// Records next to the directory which store belongs in it. Best effort.
    pub fn note_beside(&self) {
        beside::note(&self.path, &self.identity);
    }

    /// False if the path leads to another directory than the one that was opened, for example after a mount.
    pub fn is_in_place(&self) -> bool {
        take::place(&self.path).is_none_or(|there| Some(there) == self.place)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether the last shutdown was clean; `false` for a new directory.
    pub fn was_clean(&self) -> bool {
        self.was_clean
    }

    /// See [`Home::adopt`](super::home::Home::adopt).
    pub fn adopt(&mut self, joined: Joined, store: StoreId) -> Result<(), StorageError> {
        self.try_change(|identity, path| identity.adopt(path, joined, store))
    }

    /// See [`Home::set_generation`](super::home::Home::set_generation).
    pub fn set_generation(&mut self, generation: u32) -> Result<(), StorageError> {
        self.try_change(|identity, path| identity.raise(path, generation))
    }

    /// Durably raises the format to at least `format`, so that older releases refuse the directory.
    pub(crate) fn raise_format(&mut self, format: u64) -> Result<(), StorageError> {
        if self.identity.format >= format {
            return Ok(());
        }
        self.change(|identity| identity.format = format)?;
        // No earlier release has used a directory that this start has created.
        if self.identity.start > 1 {
            log::info!(
                "upgraded the data directory to format {format}, so a release without that format cannot open it"
            );
        }
        Ok(())
    }

    /// Durably decrements the start number, so that the next open uses the same number again.
    pub fn withdraw_start(&mut self) -> Result<(), StorageError> {
        self.change(Identity::withdraw_start)
    }

    /// Also forgets how far the files had advanced, because an operator has declared them an old copy.
    pub(crate) fn raise_start(&mut self, start: u64) -> Result<(), StorageError> {
        self.check_place()?;
        self.reset_progress()?;
        self.change(|identity| identity.start = identity.start.max(start))
    }

    /// Call it before [`DataDir::set_aside`].
    pub(crate) fn mark_old_copy(&self, fresh: StoreId) -> Result<(), StorageError> {
        self.check_place()?;
        aside::mark_old_copy(&self.path, &self.identity, fresh)
    }

    /// Quarantines the store in `set-aside-<start>-<store>/` and starts a new one with the random ID `fresh`. The
    /// engine and the coordination database must be closed. After a crash, either the old store is unchanged or the
    /// next open completes the move.
    pub fn set_aside(&mut self, fresh: StoreId) -> Result<(), StorageError> {
        self.change(|identity| identity.successor = Some(fresh))?;
        self.identity = aside::finish(&self.path, self.identity.clone())?;
        (self.was_clean, self.missing) = (false, None);
        self.reset_progress()
    }

    /// Calls `open` with the engine's directory, which is either absent or complete. A partly created one is deleted
    /// first; it never held an acknowledged write.
    pub fn open_engine<T>(&mut self, open: impl FnOnce(&Path) -> Result<T, StorageError>) -> Result<T, StorageError> {
        self.check_place()?;
        let path = self.path.join(ENGINE);
        if self.identity.engine_made {
            return match holds_anything(&path) {
                Ok(true) => open(&path),
                Ok(false) => {
                    Err(StorageError::corrupt(&path, "it is empty, but this store was in use; is its disk mounted?"))
                }
                Err(error) => Err(StorageError::missing_or_io(&path, error)),
            }
            .map_err(|error| self.at_stake(error));
        }
        if let Err(error) = fs::remove_dir_all(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(StorageError::io(&path, error));
        }
        let engine = open(&path)?;
        private::restrict(&path);
        disk::sync_directories(&path).map_err(|error| StorageError::io(&path, error))?;
        self.change(|identity| identity.engine_made = true)?;
        Ok(engine)
    }

    /// The engine's directory, for changes to its files.
    pub(crate) fn engine_path(&self) -> Result<PathBuf, StorageError> {
        self.check_place().map(|()| self.path.join(ENGINE))
    }

    /// The coordination service's Raft log, vote and snapshots.
    pub fn coordination_file(&self) -> PathBuf {
        self.path.join(COORDINATION)
    }

    /// Calls `open` with the coordination file, which it must create if absent. Fails if the file once existed and is
    /// missing, because a Raft member that has lost its vote must not vote again. Recover with [`DataDir::set_aside`].
    pub fn open_coordination<T>(
        &mut self,
        open: impl FnOnce(&Path) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.check_place()?;
        let path = self.coordination_file();
        if self.identity.coordination_made {
            return make_durable(&path)
                .map_err(|error| StorageError::missing_or_io(&path, error))
                .and_then(|()| open(&path))
                .map_err(|error| self.at_stake(error));
        }
        let forgotten = self.progress.record_coordination_commit(0).and_then(|()| self.progress.sync());
        forgotten.map_err(|error| self.progress_failed(error))?;
        remove_file(&path)?;
        let opened = open(&path)?;
        private::restrict(&path);
        disk::sync_directory(&self.path).map_err(|error| StorageError::io(&path, error))?;
        self.change(|identity| identity.coordination_made = true)?;
        Ok(opened)
    }

    /// The commit that an existing coordination file must have, and a handle to record later ones.
    pub(crate) fn coordination_progress(&self) -> Result<(u64, Progress), StorageError> {
        self.check_place()?;
        let commit = Recorded::read(&self.path, Some(&self.identity))?.map_or(0, |known| known.coordination_commit);
        Ok((commit, Progress::open(&self.path).map_err(|error| self.progress_failed(error))?))
    }

    /// Deletes the coordination file after a forced recovery on another node, so that the next open creates an empty
    /// one. The file must be closed, and [`DataDir::set_generation`] must first have given the store a new Raft
    /// identity.
    pub fn drop_coordination(&mut self) -> Result<(), StorageError> {
        self.change(|identity| identity.coordination_made = false)?;
        remove_file(&self.coordination_file())
    }

    /// See [`Home::rejoin_coordination`](super::home::Home::rejoin_coordination).
    pub(crate) fn rejoin_coordination(&mut self, generation: u32) -> Result<(), StorageError> {
        self.try_change(|identity, path| {
            identity.coordination_made = false;
            identity.raise(path, generation)
        })?;
        remove_file(&self.coordination_file())
    }

    /// Durably replaces the last known ring.
    pub fn save_ring(&self, ring: &[u8]) -> Result<(), StorageError> {
        self.check_place()?;
        ring::save(&self.path, ring, self.load_ring().as_deref(), &self.progress)
            .map_err(|error| StorageError::io(&self.path.join(ring::FILE), error))
    }

    /// The last known ring. A corrupt or outdated one is logged and ignored.
    pub fn load_ring(&self) -> Option<Vec<u8>> {
        let recorded = Recorded::read(&self.path, Some(&self.identity)).ok().flatten();
        ring::load(&self.path, recorded.and_then(|recorded| recorded.ring_checksums))
    }

    /// Marks a clean shutdown and releases the directory. The engine must be closed: the next open rejects the
    /// directory if the engine's files have changed.
    pub fn close(self) -> Result<(), StorageError> {
        self.check_place()?;
        clean::mark(&self.path, self.identity.start)
    }

    /// Adds recovery advice to an error that prevents opening the store.
    pub(crate) fn at_stake(&self, error: StorageError) -> StorageError {
        error.at_stake(&self.path, &self.identity.describe())
    }

    fn change(&mut self, change: impl FnOnce(&mut Identity)) -> Result<(), StorageError> {
        self.try_change(|identity, _| {
            change(identity);
            Ok(())
        })
    }

    /// Changes the identity on disk, and then in memory.
    fn try_change(
        &mut self,
        change: impl FnOnce(&mut Identity, &Path) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut identity = self.identity.clone();
        change(&mut identity, &self.path)?;
        if identity != self.identity {
            self.check_place()?;
            write_identity(&self.path, &identity)?;
            self.identity = identity;
            self.progress.record_identity(&self.identity).map_err(|error| self.progress_failed(error))?;
        }
        Ok(())
    }

    fn reset_progress(&mut self) -> Result<(), StorageError> {
        self.progress = Progress::create(&self.path, &self.identity).map_err(|error| self.progress_failed(error))?;
        Ok(())
    }

    fn progress_failed(&self, error: io::Error) -> StorageError {
        StorageError::io(&self.path.join(progress::FILE), error)
    }

    /// Prevents writes to another directory that has been mounted at this path.
    fn check_place(&self) -> Result<(), StorageError> {
        if self.is_in_place() { Ok(()) } else { Err(StorageError::Covered { path: self.path.clone() }) }
    }
}

/// The data directory of an engine's directory. An engine can also be opened elsewhere.
pub(crate) fn containing(engine: &Path) -> Option<&Path> {
    engine.parent().filter(|_| engine.ends_with(ENGINE))
}

/// `None` if the directory has no `store.toml`.
pub(crate) fn read_identity(directory: &Path) -> Result<Option<Identity>, StorageError> {
    let path = directory.join(identity::FILE);
    disk::read_if_exists(&path)?.map(|content| Identity::decode(&path, &content)).transpose()
}

/// Corrects the start number of an older `store.toml`, and fails if the file lacks more than that.
fn update_older_identity(
    path: &Path,
    identity: &mut Identity,
    recorded: Option<&Recorded>,
) -> Result<(), StorageError> {
    // The engine would otherwise be deleted as one that was only partly created.
    let predates_engine = !identity.engine_made && versions::was_written(&path.join(ENGINE))?;
    if predates_engine || recorded.is_some_and(|recorded| recorded.generation > identity.generation) {
        return Err(StorageError::corrupt(&path.join(identity::FILE), "it is older than the rest of the store"));
    }
    if let Some(recorded) = recorded.filter(|recorded| recorded.start > identity.start) {
        log::warn!("{} lacks start number {}, which the store has had", identity::FILE, recorded.start);
        identity.start = recorded.start;
    }
    Ok(())
}

/// Like [`clean::check`], but leaves older keyspaces to the opening of the engine. That names the cause, and happens
/// late enough for a cluster to rebuild the store.
fn check_clean(path: &Path, start: u64) -> Result<bool, StorageError> {
    if versions::find_outdated(&path.join(ENGINE))?.is_empty() { clean::check(path, start) } else { Ok(false) }
}

fn write_identity(directory: &Path, identity: &Identity) -> Result<(), StorageError> {
    let at_file = |error| StorageError::io(&directory.join(identity::FILE), error);
    let content = identity.encode().map_err(|error| at_file(io::Error::other(error)))?;
    disk::replace_file(directory, identity::FILE, content.as_bytes()).map_err(at_file)
}

/// Whether a directory has entries other than `lost+found`, hidden files and editor backups.
fn holds_anything(directory: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        if name != take::MOUNT_POINT && !disk::is_litter(&name) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes a file's visible contents durable, unless it is locked.
fn make_durable(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    match file.try_lock() {
        Ok(()) => {
            let locked = LockedFile(file);
            disk::write_again(&locked.0, locked.0.metadata()?.len())
        }
        Err(TryLockError::WouldBlock) => Ok(()),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Removes a file if it exists.
fn remove_file(path: &Path) -> Result<(), StorageError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StorageError::io(path, error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
