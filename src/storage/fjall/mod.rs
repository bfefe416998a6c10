//! The durable engine, built on fjall: a log-structured merge tree with one journal for all spaces.
//!
//! A batch is one checksummed journal entry. [`Engine::apply`] writes it to the operating system, so it survives a
//! process crash, and [`Engine::sync`] fsyncs the journal. Applying never fsyncs. Fjall also fsyncs the journal by
//! itself, without blocking writes: on open, when it starts flushing a memtable, when it rotates a 64 MB journal, and
//! on close. So with `sync = "never"`, a power loss takes at most the writes since the last of those.
//!
//! This module and its submodules work around these properties of fjall:
//!
//! - A journal is preallocated at 64 MiB, but sparsely, so a new store occupies a few kilobytes.
//! - A failed write, also in the background, poisons the database. The usual cause is a full disk, so `space_budget.rs`
//!   computes the space to keep free, and `reserve.rs` rejects writes below a minimum.
//! - Deleted data keeps its space until new data displaces it. `garbage.rs` measures it and `reclaim.rs` frees it.
//! - A failed batch may still reach the journal from fjall's buffer on close, so its outcome is unknown.
//! - If background work fails, fjall's write stall never ends. [`Engine::apply`] stalls earlier and checks for errors.
//! - After a power loss a journal may be torn, and after a failed fsync it may show data that is not on the disk.
//!   `journal.rs` repairs both before fjall reads it.
//! - An fsync that waits behind a failing background fsync reports success. `syncs.rs` uses its own file handle.
//! - Journal checksums do not cover sequence numbers, and a corrupt one causes a panic: `sequence.rs`.
//! - A table is fsynced only when complete, which delays journal fsyncs. `writeback.rs` starts its writeback earlier.
//! - Obsolete data is freed only when the next memtable fills, while reads wait. `leftovers.rs` frees it instead.
//! - Deleting a large file delays fsyncs. `disposal.rs` truncates it in steps first.
//! - A compaction would occupy a core and the disk for seconds, and could fill the disk. `pacing.rs` paces it.
//! - Worker threads compete with request threads. `workers.rs` lowers their priority.
//! - Corrupt manifests and missing files go undetected, or are taken for an interrupted creation and deleted:
//!   `manifest.rs`.
//!
//! Each space has its own memtables, and a journal is kept until all its data is flushed. The constants below therefore
//! bound memory use and restart time.

mod batches;
mod disposal;
mod garbage;
mod journal;
mod leftovers;
mod maintenance;
mod major;
mod manifest;
mod numbered;
mod pacing;
mod reclaim;
mod reserve;
mod sequence;
mod snapshots;
mod space_budget;
mod strays;
mod syncs;
mod workers;
mod writeback;

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use ::fjall::compaction::filter::Factory;
use ::fjall::{
    AbstractTree, Database, Error, Keyspace, KeyspaceCreateOptions, LsmError, PersistMode, Readable, Snapshot,
};
use bytes::Bytes;
use rand::rngs::OsRng;
use rand::{Rng, TryRngCore};

use self::garbage::GarbageMeter;
use self::journal::Journals;
use self::maintenance::{Maintenance, MaintenanceParts};
use self::pacing::CompactionPacer;
use self::reserve::Reserve;
use self::snapshots::{ReadGuard, Snapshots};
use self::space_budget::SpaceBudget;
use self::syncs::Syncs;
use self::workers::{WORKERS, with_low_priority};
use super::{Batch, Engine, KeyRange, Ranges, Space, StorageError, disk, key_range};
use crate::file_lock::LockedFile;

/// The engine's name in configuration and in the data directory.
pub const NAME: &str = "fjall";

/// Fjall creates this file last, so it marks a complete database.
const VERSION_FILE: &str = "version";

/// Locked while a database is open.
const LOCK_FILE: &str = "lock";

/// Above this total journal size, memtables are flushed to free old journals. It bounds what a restart replays.
const JOURNALS_BYTES_MAX: u64 = 256 << 20;

const MEMTABLE_BYTES_MAX: u64 = 48 << 20;

/// Writes stall at this many full memtables per space. Fjall stalls at 4, and an admitted batch adds at most two.
const SEALED_MEMTABLES_MAX: usize = 2;

/// Writes stall at this many level-0 runs, all of which a read must search. Fjall stalls at 30.
const YOUNG_RUNS_MAX: usize = 20;

/// The polling interval during a write stall.
const CATCH_UP_POLL: Duration = Duration::from_millis(2);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The size of the block cache.
    pub cache_bytes: u64,
    /// The disk space to keep free. All writes are rejected when only a quarter of it, at most 64 MiB, is left.
    pub reserve_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { cache_bytes: 64 << 20, reserve_bytes: 256 << 20 }
    }
}

pub struct FjallEngine {
    /// Dropped first, because it holds a handle on the database.
    _maintenance: Maintenance,
    path: PathBuf,
    reserve: Reserve,
    budget: Arc<SpaceBudget>,
    snapshots: Snapshots,
    syncs: Mutex<Syncs>,
    meter: Arc<GarbageMeter>,
    discarded_bytes: u64,
    /// The first write failure, which all later writes repeat.
    poison: OnceLock<String>,
    /// In the order of [`Space::ALL`].
    spaces: [Keyspace; Space::ALL.len()],
    database: Database,
}

impl FjallEngine {
    /// Opens the database in the directory `path`, or creates one if that is absent or empty.
    pub fn open(path: &Path, settings: &Settings) -> Result<FjallEngine, StorageError> {
        let exists = refuse_incomplete(path)?;
        strays::refuse(path)?;
        let held = if exists { Some(hold(path)?) } else { None };
        let journals = Journals::open(path)?;
        if exists {
            manifest::verify(path)?;
            journals.repair(path)?;
        }
        // Fjall takes the lock itself.
        drop(held);
        let failed = |error| opening_failed(path, error);
        let budget = Arc::new(SpaceBudget::new(path.into(), settings.reserve_bytes));
        let pacer = CompactionPacer::new(budget.clone());
        let paced: Arc<dyn Factory> = Arc::new(pacer.clone());
        let builder = Database::builder(path)
            .with_compaction_filter_factories(Arc::new(move |_| Some(paced.clone())))
            .cache_size(settings.cache_bytes)
            .max_journaling_size(JOURNALS_BYTES_MAX)
            .worker_threads(WORKERS);
        let database = with_low_priority(|| builder.open()).map_err(failed)?;
        let discarded_bytes = journals.discarded_bytes()?;
        let space = |space| {
            if exists && !database.keyspace_exists(name(space)) {
                return Err(StorageError::corrupt(path, format!("its key space {:?} is missing", name(space))));
            }
            database.keyspace(name(space), || options(space)).map_err(failed)
        };
        let spaces = [space(Space::Objects)?, space(Space::Hints)?, space(Space::Meta)?];
        let at_path = |error| StorageError::io(path, error);
        let syncs = Syncs::new(path.into()).map_err(at_path)?;
        // A lost estimate only delays a compaction.
        let saved = spaces[Space::Meta as usize].get(garbage::KEY).ok().flatten();
        let (snapshots, meter) = (Snapshots::default(), Arc::new(GarbageMeter::new(saved.as_deref())));
        let parts = MaintenanceParts {
            database: database.clone(),
            spaces: spaces.to_vec(),
            pacer,
            budget: budget.clone(),
            snapshots: snapshots.clone(),
            meter: meter.clone(),
        };
        let maintenance = with_low_priority(|| Maintenance::start(path, parts)).map_err(at_path)?;
        Ok(FjallEngine {
            _maintenance: maintenance,
            path: path.into(),
            reserve: Reserve::new(disk::write_floor(settings.reserve_bytes)),
            budget,
            snapshots,
            syncs: Mutex::new(syncs),
            meter,
            discarded_bytes,
            poison: OnceLock::new(),
            spaces,
            database,
        })
    }

    /// A lower bound on the unreadable journal bytes that recovery dropped. After a power loss these are unsynced
    /// batches, but corruption of the last synced ones looks the same. Zero after a clean shutdown on a healthy disk.
    pub fn discarded_bytes(&self) -> u64 {
        self.discarded_bytes
    }

    /// Stalls until flushes and compactions have caught up. Fjall's own stall begins later, and never ends if its
    /// workers have died or are waiting for disk space.
    fn catch_up(&self) -> Result<(), StorageError> {
        loop {
            self.check()?;
            let is_behind = |space: &Keyspace| {
                space.sealed_memtable_count() >= SEALED_MEMTABLES_MAX || space.tree.l0_run_count() >= YOUNG_RUNS_MAX
            };
            if !self.spaces.iter().any(is_behind) {
                return Ok(());
            }
            if self.budget.bytes_for_merges() == 0 {
                return Err(StorageError::DiskFull { path: self.path.clone(), bytes_free: self.budget.bytes_free() });
            }
            thread::sleep(CATCH_UP_POLL);
        }
    }

    fn write_failed(&self, error: Error) -> StorageError {
        let cause = match error {
            Error::Poisoned => "in the background; see the log for the cause".into(),
            Error::Io(error) => error.to_string(),
            other => other.to_string(),
        };
        StorageError::Poisoned { cause: self.poison.get_or_init(|| cause).clone() }
    }
}

impl Engine for FjallEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let found = self.spaces[space as usize].get(key).map_err(|error| reading_failed(&self.path, error))?;
        Ok(found.map(Bytes::from))
    }

    fn apply(&self, mut batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        self.reserve.admit(&self.path, &batch)?;
        self.catch_up()?;
        self.meter.on_apply(&mut batch);
        // All changes of a batch share a sequence number; of two changes to one key, the later wins.
        let mut changes = self.database.batch();
        for (space, key, value) in batch.changes {
            let keyspace = &self.spaces[space as usize];
            match value {
                Some(value) => changes.insert(keyspace, key, value),
                None => changes.remove(keyspace, key),
            }
        }
        changes.commit().map_err(|error| self.write_failed(error))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.check()?;
        let mut syncs = self.syncs.lock().unwrap_or_else(PoisonError::into_inner);
        syncs.sync().map_err(|error| self.write_failed(Error::Io(error)))
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        let (path, spaces, reading) = (self.path.clone(), self.spaces.clone(), self.snapshots.begin());
        Ok(Box::new(EngineSnapshot { path, spaces, snapshot: self.database.snapshot(), _reading: reading }))
    }

    fn check(&self) -> Result<(), StorageError> {
        if let Some(cause) = self.poison.get() {
            return Err(StorageError::Poisoned { cause: cause.clone() });
        }
        // This writes nothing, since each batch is flushed when applied. It only detects whether fjall is poisoned.
        self.database.persist(PersistMode::Buffer).map_err(|error| self.write_failed(error))
    }

    /// Uses the reserve that the engine was opened with.
    fn bytes_wanted(&self, _: u64) -> u64 {
        self.budget.bytes_wanted()
    }

    fn note_replaced(&self, bytes: u64) {
        self.meter.on_replaced(bytes);
    }

    fn disk_bytes(&self) -> u64 {
        disk::used_bytes(&self.path)
    }
}

impl Ranges for FjallEngine {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        let _reading = self.snapshots.begin();
        // An iterator over the keyspace itself could see part of a batch, so use a snapshot.
        scan(&self.database.snapshot(), &self.path, &self.spaces[space as usize], key_range(prefix, after), limit)
    }
}

/// A long-lived snapshot. Fjall keeps the tables that it needs.
struct EngineSnapshot {
    path: PathBuf,
    spaces: [Keyspace; Space::ALL.len()],
    /// Must be dropped before `_reading`.
    snapshot: Snapshot,
    _reading: ReadGuard,
}

impl Ranges for EngineSnapshot {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        scan(&self.snapshot, &self.path, &self.spaces[space as usize], key_range(prefix, after), limit)
    }
}

fn scan(
    snapshot: &Snapshot,
    path: &Path,
    space: &Keyspace,
    range: Option<KeyRange>,
    limit: usize,
) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
    let Some(range) = range else { return Ok(Vec::new()) };
    let read = |entry: ::fjall::Guard| {
        let (key, value) = entry.into_inner().map_err(|error| reading_failed(path, error))?;
        Ok((key.into(), value.into()))
    };
    snapshot.range(space, range).take(limit).map(read).collect()
}

fn name(space: Space) -> &'static str {
    match space {
        Space::Objects => "objects",
        Space::Hints => "hints",
        Space::Meta => "meta",
    }
}

fn tables_folder(space: &Keyspace) -> PathBuf {
    space.path().join("tables")
}

fn options(space: Space) -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default().max_memtable_size(draw_memtable_bytes(space))
}

/// A random memtable size for a new space. A partition's replicas receive the same writes, so with equal sizes they
/// would flush and compact at the same time, and no quorum could avoid the slow ones.
fn draw_memtable_bytes(space: Space) -> u64 {
    let bytes = match space {
        Space::Objects => 16 << 20..MEMTABLE_BYTES_MAX,
        Space::Hints | Space::Meta => 4 << 20..12 << 20,
    };
    OsRng.unwrap_err().random_range(bytes)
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
fn hold(path: &Path) -> Result<LockedFile, StorageError> {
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

fn reading_failed(path: &Path, error: Error) -> StorageError {
    let (Error::Io(error) | Error::Storage(LsmError::Io(error))) = error else {
        return StorageError::corrupt(path, error.to_string());
    };
    match error.kind() {
        // A file is missing or truncated, or contains an offset outside itself.
        io::ErrorKind::NotFound
        | io::ErrorKind::UnexpectedEof
        | io::ErrorKind::InvalidData
        | io::ErrorKind::InvalidInput => StorageError::corrupt(path, error.to_string()),
        _ => StorageError::io(path, error),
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

#[cfg(test)]
mod damage;
#[cfg(test)]
mod tests;
