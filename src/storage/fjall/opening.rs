//! Opens a database: checks and repairs its files, replays the journals, and starts the maintenance threads.
//!
//! The checks come first, because opening a tree deletes the files that its manifest does not name.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, thread};

use lsm_tree::AbstractTree;

use super::journal::Journals;
use super::journal_writer::JournalWriter;
use super::keyspaces::{self, Keyspaces};
use super::ledger::Ledger;
use super::maintenance::Maintenance;
use super::memtables::MemtableLimits;
use super::pacing::CompactionPacer;
use super::reserve::Reserve;
use super::space_budget::SpaceBudget;
use super::store::Store;
use super::tree_view::TreeView;
use super::view::View;
use super::workers::with_low_priority;
use super::{FjallEngine, Settings, cut, manifest, replay, strays, versions};
use crate::file_lock::LockedFile;
use crate::{Space, StorageError, disk};

/// Fjall creates this file after the first journal, so it marks a database.
pub(super) const VERSION_FILE: &str = "version";

/// Locked while a database is open.
const LOCK_FILE: &str = "lock";

impl FjallEngine {
    /// Opens the database in the directory `path`, or creates one if that is absent or empty. The database
    /// of an older release must be opened by its [home](crate::home::disk::DiskHome), which migrates it.
    pub fn open(path: &Path, settings: &Settings) -> Result<FjallEngine, StorageError> {
        FjallEngine::open_with(path, settings, false, false)
    }

    /// With `may_add_keyspaces`, those that format 3 lacks are created. Otherwise their absence is damage.
    pub(crate) fn open_with(
        path: &Path,
        settings: &Settings,
        may_add_keyspaces: bool,
        was_clean: bool,
    ) -> Result<FjallEngine, StorageError> {
        let exists = refuse_incomplete(path)?;
        strays::refuse(path)?;
        if !exists {
            keyspaces::create(path, &Space::ALL)?;
        }
        let mut lock = hold(path)?;
        check_version(&path.join(VERSION_FILE))?;
        let journals = Journals::open(path)?;
        let mut discarded_bytes = 0;
        if exists {
            if let Some(outdated) = versions::find_outdated(path)?.into_iter().next() {
                return Err(outdated);
            }
            manifest::verify(path, may_add_keyspaces)?;
            discarded_bytes = journals.repair(path, was_clean)?;
        }
        let is_inconsistent = cut::is_inconsistent(path)?;
        if exists && may_add_keyspaces {
            drop(lock);
            keyspaces::create(path, &Space::ADDED)?;
            lock = hold(path)?;
        }

        let budget = Arc::new(SpaceBudget::new(path.into(), settings.reserve_bytes));
        let pacer = CompactionPacer::new(budget.clone());
        let spaces = Keyspaces::open(path, lock, settings.cache_bytes, Arc::new(pacer.clone()))?;
        let limits = MemtableLimits::new(settings.memtable_bytes);
        let trees = spaces.all.each_ref().map(|space| Arc::new(TreeView::new(space, limits.typical_bytes)));
        let view = View { trees, seqno: 0.into() };
        let replayed = replay::run(&journals, &spaces, &view)?;
        let last_batch = replayed.last_seqno;
        spaces.seqno.fetch_max(last_batch.map_or(0, |last| last + 1));
        spaces.visible_seqno.fetch_max(spaces.seqno.get());
        view.seqno.store(spaces.seqno.get(), Ordering::Release);

        let flushed = spaces.all.iter().filter_map(|space| space.tree.get_highest_persisted_seqno()).max();
        let at_path = |error| StorageError::io(path, error);
        let journal = JournalWriter::open(path, &replayed.journals).map_err(at_path)?;
        let ledger = Ledger::open(path, &spaces, replayed.ledger)?;
        let store = Arc::new(Store::new(path.into(), spaces, view, journal, ledger, budget, limits));
        if is_inconsistent {
            store.integrity.report(path, &"a salvaged journal lacks writes that later ones may depend on");
        }
        Ok(FjallEngine {
            _maintenance: with_low_priority(|| Maintenance::start(&store, pacer)).map_err(at_path)?,
            reserve: Reserve::new(disk::write_floor(settings.reserve_bytes)),
            discarded_bytes,
            has_partial_batches: is_inconsistent
                || flushed > last_batch && (last_batch.is_some() || discarded_bytes > 0),
            store,
        })
    }
}

/// Whether a database exists. Rejects a non-empty directory without a version file, which fjall would overwrite.
fn refuse_incomplete(path: &Path) -> Result<bool, StorageError> {
    let is_empty = match fs::read_dir(path) {
        Ok(entries) => entries.flatten().all(|entry| disk::is_litter(&entry.file_name())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        Err(error) => return Err(StorageError::io(path, error)),
    };
    let version_file = path.join(VERSION_FILE);
    match version_file.try_exists() {
        Ok(exists) if exists || is_empty => Ok(exists),
        Ok(_) => Err(StorageError::corrupt(&version_file, "it is missing")),
        Err(error) => Err(StorageError::io(&version_file, error)),
    }
}

/// Locks an existing database.
pub(super) fn hold(path: &Path) -> Result<LockedFile, StorageError> {
    let lock_path = path.join(LOCK_FILE);
    let at_lock = |error| StorageError::missing_or_io(&lock_path, error);
    let lock = File::options().read(true).write(true).open(&lock_path).map_err(at_lock)?;
    // Handles from a previous open in this process may linger briefly.
    for _ in 0..3 {
        match lock.try_lock() {
            Ok(()) => return Ok(LockedFile(lock)),
            Err(TryLockError::WouldBlock) => thread::sleep(Duration::from_millis(100)),
            Err(TryLockError::Error(error)) => return Err(at_lock(error)),
        }
    }
    Err(StorageError::Held { path: path.into(), pid: None })
}

/// Distinguishes a newer fjall format from a corrupt version file, which holds three magic bytes and a version.
fn check_version(version_file: &Path) -> Result<(), StorageError> {
    const KNOWN: u8 = 3;
    match fs::read(version_file).map_err(|error| StorageError::io(version_file, error))?[..] {
        [b'F', b'J', b'L', KNOWN, ..] => Ok(()),
        [b'F', b'J', b'L', found] if found > KNOWN => {
            Err(StorageError::NewerFormat { path: version_file.into(), found: found.into(), known: KNOWN.into() })
        }
        _ => Err(StorageError::corrupt(version_file, "it is not in fjall 3 format")),
    }
}
