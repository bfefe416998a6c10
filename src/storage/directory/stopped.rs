//! Reads the data directory of a stopped node, whatever is damaged, and never writes to it.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::{COORDINATION, ENGINE, clean, ring, take};
use crate::StorageError;
use crate::file_lock::LockedFile;
use crate::fjall::is_journal;
use crate::fjall::rescue::DamagedDatabase;
use crate::home::coordination;
use crate::identity::{self, Identity};
use crate::progress::Recorded;

/// No node can open the directory while this exists.
pub struct StoppedDirectory {
    path: PathBuf,
    pub identity: Result<Identity, StorageError>,
    _locks: Vec<LockedFile>,
}

impl StoppedDirectory {
    /// Whether the directory has the files of a storage engine.
    pub fn has_engine(path: &Path) -> bool {
        fs::read_dir(path.join(ENGINE)).is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Fails if a node is using it.
    pub fn open(path: &Path) -> Result<StoppedDirectory, StorageError> {
        let mut locks = vec![];
        for lock_path in [path.join(take::LOCK), path.join(ENGINE).join(take::LOCK)] {
            // A node has both files open, so neither is missing while it runs.
            let Ok(lock) = File::open(&lock_path) else { continue };
            match lock.try_lock_shared() {
                Ok(()) => locks.push(LockedFile(lock)),
                Err(TryLockError::WouldBlock) => {
                    let pid = fs::read_to_string(&lock_path).ok().and_then(|pid| pid.trim().parse().ok());
                    return Err(StorageError::Held { path: path.into(), pid });
                }
                // No node can run on a file system without locks.
                Err(TryLockError::Error(_)) => {}
            }
        }
        let identity_path = path.join(identity::FILE);
        let content = fs::read(&identity_path).map_err(|error| StorageError::missing_or_io(&identity_path, error));
        let identity = content.and_then(|content| Identity::decode(&identity_path, &content));
        Ok(StoppedDirectory { path: path.into(), identity, _locks: locks })
    }

    /// Reads all files of the engine once.
    pub fn open_database(&self) -> Result<DamagedDatabase, StorageError> {
        let changes = self.changes_since_shutdown();
        let was_clean = changes.as_ref().is_some_and(Vec::is_empty);
        DamagedDatabase::open(&self.path.join(ENGINE), was_clean, changes.unwrap_or_default())
    }

    /// Describes the files with data that differ from those of the last shutdown. `None` unless that was clean.
    fn changes_since_shutdown(&self) -> Option<Vec<String>> {
        let start = self.identity.as_ref().ok()?.start;
        let then = clean::listed_files(&self.path, start)?;
        let engine = self.path.join(ENGINE);
        let now = clean::list_files(&engine, start).ok()?;
        let now = BTreeSet::from_iter(now.lines());
        let then = BTreeSet::from_iter(then.lines());
        let added = clean::added_files(&then, &now).first().map(|file| clean::describe_added(&engine.join(file)));
        let changed = then.difference(&now).filter_map(|line| line.rsplit_once(' '));
        let changed = changed.map(|(name, _)| Path::new(name)).filter(|file| DamagedDatabase::has_data_in(file));
        let describe =
            |file| format!("{} has been removed or resized since the last clean shutdown", engine.join(file).display());
        Some(changed.map(describe).chain(added).collect())
    }

    /// Whether the directory has the record that reveals a part that was replaced by an older version.
    pub fn has_progress_record(&self) -> bool {
        Recorded::read(&self.path, self.identity.as_ref().ok()).is_ok_and(|recorded| recorded.is_some())
    }

    /// When a journal was last written.
    pub fn last_write(&self) -> Option<SystemTime> {
        let entries = fs::read_dir(self.path.join(ENGINE)).ok()?.flatten();
        let journals = entries.filter(|entry| is_journal(&entry.path()));
        journals.filter_map(|entry| entry.metadata().ok()?.modified().ok()).max()
    }

    /// It may be outdated.
    pub fn load_ring(&self) -> Option<Vec<u8>> {
        ring::load(&self.path, None)
    }

    /// Fails if the coordination file is an older version of itself.
    pub fn check_coordination(&self) -> Result<(), StorageError> {
        let recorded = Recorded::read(&self.path, self.identity.as_ref().ok())?;
        let path = self.coordination_file();
        let file = File::open(&path).map_err(|error| StorageError::missing_or_io(&path, error))?;
        coordination::check_commit(&file, &path, recorded.map_or(0, |recorded| recorded.coordination_commit))
    }

    pub fn coordination_file(&self) -> PathBuf {
        self.path.join(COORDINATION)
    }
}
