//! Opens a database: checks and repairs its files, lets fjall recover them, and starts the maintenance threads.
//!
//! The checks come first, because fjall's recovery rewrites or deletes the files that they read.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{io, thread};

use ::fjall::compaction::filter::Factory;
use ::fjall::{AbstractTree, Database, Error, Keyspace};

use super::journal::Journals;
use super::ledger::Ledger;
use super::maintenance::Maintenance;
use super::pacing::CompactionPacer;
use super::reserve::Reserve;
use super::space_budget::SpaceBudget;
use super::store::Store;
use super::syncs::Syncs;
use super::workers::{WORKERS, with_low_priority};
use super::{FjallEngine, Settings, cut, descriptors, layout, manifest, memtables, reading_failed, strays, versions};
use crate::file_lock::LockedFile;
use crate::{Space, StorageError, disk};

/// Fjall creates this file last, so it marks a complete database.
pub(super) const VERSION_FILE: &str = "version";

/// Locked while a database is open.
const LOCK_FILE: &str = "lock";

/// Above this total journal size, fjall flushes the old memtables itself, at full speed.
const JOURNALS_BYTES_MAX: u64 = 2 * memtables::AGE_BYTES_MAX;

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
        let held = if exists { Some(hold(path)?) } else { None };
        let journals = Journals::open(path)?;
        let mut extents = vec![];
        if exists {
            if let Some(outdated) = versions::find_outdated(path)?.into_iter().next() {
                return Err(outdated);
            }
            manifest::verify(path, may_add_keyspaces)?;
            extents = journals.repair(path, was_clean)?;
        }
        let is_inconsistent = cut::is_inconsistent(path)?;
        // Fjall takes the lock itself.
        drop(held);
        let failed = |error| opening_failed(path, error);
        let budget = Arc::new(SpaceBudget::new(path.into(), settings.reserve_bytes));
        let pacer = CompactionPacer::new(budget.clone());
        let paced: Arc<dyn Factory> = Arc::new(pacer.clone());
        let builder = Database::builder(path)
            .with_compaction_filter_factories(Arc::new(move |_| Some(paced.clone())))
            .cache_size(settings.cache_bytes)
            .max_cached_files(Some(descriptors::for_tables()))
            .max_journaling_size(JOURNALS_BYTES_MAX)
            .worker_threads(WORKERS);
        let database = with_low_priority(|| builder.open()).map_err(failed)?;
        let discarded_bytes = journals.discarded_bytes()?;
        let open_keyspace = |space: Space| {
            let name = layout::name(space);
            let may_be_new = !exists || may_add_keyspaces && Space::ADDED.contains(&space);
            if !may_be_new && !database.keyspace_exists(name) {
                return Err(StorageError::corrupt(path, format!("its key space {name:?} is missing")));
            }
            database.keyspace(name, layout::options).map_err(failed)
        };
        let spaces: Vec<Keyspace> = Space::ALL.into_iter().map(open_keyspace).collect::<Result<_, _>>()?;
        let spaces = Space::ALL.map(|space| spaces[space as usize].clone());
        let flushed = spaces.iter().filter_map(|space| space.tree.get_highest_persisted_seqno()).max();
        let at_path = |error| StorageError::io(path, error);
        // Fjall does not fsync the directory entry of a new keyspace.
        disk::sync_directory(&path.join(manifest::TREES)).map_err(at_path)?;
        let syncs = Syncs::new(path.into()).map_err(at_path)?;
        let ledger = Ledger::open(path, &spaces, &extents)?;
        let last_batch = extents.last().map(|extent| extent.last);
        let store = Arc::new(Store::new(path.into(), database, spaces, ledger, budget, settings.memtable_bytes));
        if is_inconsistent {
            store.integrity.report(path, &"a salvaged journal lacks writes that later ones may depend on");
        }
        Ok(FjallEngine {
            _maintenance: with_low_priority(|| Maintenance::start(&store, pacer)).map_err(at_path)?,
            reserve: Reserve::new(disk::write_floor(settings.reserve_bytes)),
            syncs: Mutex::new(syncs),
            discarded_bytes,
            has_partial_batches: is_inconsistent
                || flushed > last_batch && (last_batch.is_some() || discarded_bytes > 0),
            recovery_flush_deadline: OnceLock::new(),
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

/// Locks an existing database while its files are repaired.
pub(super) fn hold(path: &Path) -> Result<LockedFile, StorageError> {
    let lock_path = path.join(LOCK_FILE);
    let at_lock = |error| StorageError::missing_or_io(&lock_path, error);
    let lock = File::options().read(true).write(true).open(&lock_path).map_err(at_lock)?;
    // Handles from a previous open in this process may linger briefly. Fjall retries too.
    for _ in 0..3 {
        match lock.try_lock() {
            Ok(()) => return Ok(LockedFile(lock)),
            Err(TryLockError::WouldBlock) => thread::sleep(Duration::from_millis(100)),
            Err(TryLockError::Error(error)) => return Err(at_lock(error)),
        }
    }
    Err(StorageError::Held { path: path.into(), pid: None })
}

fn opening_failed(path: &Path, error: Error) -> StorageError {
    match error {
        Error::Locked => StorageError::Held { path: path.into(), pid: None },
        Error::InvalidVersion(_) => version_failed(&path.join(VERSION_FILE)),
        Error::JournalRecovery(error) => StorageError::corrupt(path, format!("journal recovery failed: {error}")),
        other => reading_failed(path, other),
    }
}

/// Distinguishes a newer fjall format from a corrupt version file, which holds three magic bytes and a version.
fn version_failed(version_file: &Path) -> StorageError {
    const KNOWN: u64 = 3;
    match fs::read(version_file).as_deref() {
        Ok([b'F', b'J', b'L', found]) if u64::from(*found) > KNOWN => {
            StorageError::NewerFormat { path: version_file.into(), found: u64::from(*found), known: KNOWN }
        }
        _ => StorageError::corrupt(version_file, "it is not in fjall 3 format"),
    }
}
