//! The durable engine: one log-structured merge tree for each space, and one journal for all, in the format of fjall.
//!
//! The crate `lsm-tree` provides the tables, their manifests and their compaction. Fjall itself only creates a
//! database.
//!
//! A batch is one checksummed journal entry. [`Engine::apply`] writes it to the operating system, so it survives a
//! process crash, and [`Engine::sync`] fsyncs the journal. Applying never fsyncs. The journal is also fsynced on open,
//! before a memtable is flushed, and on close. So with `sync = "never"`, a power loss takes at most the writes since
//! the last of those.
//!
//! | Job | Modules |
//! |---|---|
//! | Commit a batch | `store`, `batches`, `journal_writer`, `memtable`, `throttle` |
//! | Read | `view`, `tree_view`, `table_reader`, `table_scan`, `preload` |
//! | Flush | `memtables`, `flushers`, `flush_timer`, `watermark` |
//! | Compact without delaying requests | `compactors`, `pacing`, `table_size`, `writeback`, `leftovers`, `disposal` |
//! | Keep disk space free | `space_budget`, `reserve`, `garbage`, `reclaim` |
//! | Open | `opening`, `keyspaces`, `replay`, and `migration` for the store of an older release |
//! | Detect lost, older and damaged files | `journal`, `sequence`, `ledger`, `versions`, `manifest`, `integrity` |
//! | Save what is left | `salvage`, `rescue` |
//!
//! A failed write, also in the background, poisons the database. A failed batch may be in the journal all the same, so
//! its outcome is unknown.

mod batches;
mod compactors;
pub(crate) mod cut;
mod descriptors;
mod disposal;
mod flush_timer;
mod flushers;
mod garbage;
mod ingestion;
mod integrity;
mod journal;
mod journal_writer;
mod key_filter;
mod keyspaces;
mod layout;
mod ledger;
mod leftovers;
mod load;
mod maintenance;
mod major;
mod manifest;
mod memtable;
mod memtables;
pub(crate) mod migration;
mod new_ranges;
mod numbered;
mod opening;
mod origin;
mod outline;
mod pacing;
mod pool;
mod prefetch;
mod preload;
mod ranges;
mod read_stats;
mod reclaim;
mod replay;
pub mod rescue;
mod reserve;
pub(crate) mod salvage;
mod sequence;
mod space_budget;
mod stepwise;
mod store;
mod strays;
mod table_reader;
mod table_scan;
mod table_size;
mod throttle;
mod tree_view;
pub(crate) mod versions;
mod view;
mod watermark;
mod workers;
mod writeback;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_core::sync::lock;
use lsm_tree::Error as LsmError;

use self::keyspaces::Keyspace;
use self::maintenance::Maintenance;
use self::ranges::{EngineSnapshot, Viewed};
use self::reserve::Reserve;
use self::store::Store;
use self::table_reader::ReadMode;
pub use self::workers::keep_worker_priority;
use super::{Batch, Engine, EngineUsage, Prefetched, Ranges, SortedEntries, Space, StorageError, disk};

/// The engine's name in configuration and in the data directory.
pub const NAME: &str = "fjall";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The size of the block cache.
    pub cache_bytes: u64,
    /// The memory for all memtables.
    pub memtable_bytes: u64,
    /// The disk space to keep free. All writes are rejected when only a quarter of it, at most 64 MiB, is left.
    pub reserve_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { cache_bytes: 64 << 20, memtable_bytes: 128 << 20, reserve_bytes: 256 << 20 }
    }
}

pub struct FjallEngine {
    /// Dropped first, because it holds handles on the store.
    _maintenance: Maintenance,
    reserve: Reserve,
    discarded_bytes: u64,
    has_partial_batches: bool,
    store: Arc<Store>,
}

impl FjallEngine {
    /// A lower bound on the unreadable journal bytes that recovery dropped. After a power loss these are unsynced
    /// batches, but corruption of those synced just before it looks the same. Zero after a clean shutdown.
    pub fn discarded_bytes(&self) -> u64 {
        self.discarded_bytes
    }
}

impl Engine for FjallEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.read_stats.reads.fetch_add(1, Relaxed);
        self.read(|reader| reader.get(space, key, ReadMode::Blocking))
    }

    fn try_get(&self, space: Space, key: &[u8]) -> Option<Option<Bytes>> {
        let found = self.store.view.load().newest().get(space, key, ReadMode::NonBlocking).ok();
        match found {
            Some(_) => _ = self.store.read_stats.reads.fetch_add(1, Relaxed),
            None => self.store.read_stats.on_disk_read(),
        }
        found
    }

    fn prefetch(&self, space: Space, key: &[u8], may_wait: bool) -> Option<Prefetched> {
        prefetch::read(&self.store, space, key, may_wait)
    }

    fn apply(&self, mut batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        let (store, bytes) = (&*self.store, batch.bytes() as u64);
        self.reserve.admit(&store.path, bytes)?;
        store.throttle.admit(store, bytes)?;
        store.meter.on_apply(&mut batch);
        store.writer().commit(batch)
    }

    fn try_apply(&self, batch: &Batch) -> Option<Result<(), StorageError>> {
        let store = &*self.store;
        let view = store.view.load();
        let bytes = batch.bytes() as u64;
        if throttle::pressure(&view, &store.memtables) > 0.0 || store.is_poisoned() {
            return None;
        }
        let mut writer = store.try_writer()?;
        let mut batch = batch.clone();
        Some(batch.check().and_then(|()| self.reserve.admit(&store.path, bytes)).and_then(|()| {
            store.meter.on_apply(&mut batch);
            writer.commit(batch)
        }))
    }

    fn apply_from_reserve(&self, mut batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        reserve::admit_essential(&self.store.path, batch.bytes() as u64)?;
        self.store.meter.on_apply(&mut batch);
        self.store.writer().commit(batch)
    }

    fn ingest(&self, space: Space, prefix: &[u8], entries: SortedEntries) -> Result<(), StorageError> {
        debug_assert!(space.may_have(prefix), "{} does not belong in {space:?}", prefix.escape_ascii());
        self.ingest_tables(space, entries)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.store.sync()
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        Ok(Box::new(EngineSnapshot::new(&self.store, self.store.view.load_full())))
    }

    fn snapshot_without_queues(&self) -> Result<Box<dyn Ranges>, StorageError> {
        let view = Arc::new(self.store.view.load().without(Space::Queues));
        lock(&self.store.retired).push(view.clone());
        Ok(Box::new(EngineSnapshot::new(&self.store, view)))
    }

    fn check(&self) -> Result<(), StorageError> {
        self.store.check()
    }

    /// Uses the reserve that the engine was opened with.
    fn bytes_wanted(&self, _: u64) -> u64 {
        self.store.budget.bytes_wanted()
    }

    fn note_replaced(&self, bytes: u64) {
        self.store.meter.on_replaced(bytes);
    }

    fn disk_bytes(&self) -> u64 {
        disk::used_bytes(&self.store.path)
    }

    fn has_partial_batches(&self) -> bool {
        self.has_partial_batches
    }

    fn damage(&self) -> Option<String> {
        self.store.integrity.damage().cloned()
    }

    fn note_new_prefix(&self, space: Space, prefix: &[u8]) {
        self.store.writer().note_new_prefix(space, prefix);
    }

    fn has_snapshots(&self) -> bool {
        self.store.has_snapshots()
    }

    fn has_slow_reads(&self) -> bool {
        self.store.read_stats.has_recent_disk_read()
    }

    fn defer_bulk_write(&self) -> bool {
        self.store.throttle.defer_bulk_write(&self.store)
    }

    fn usage(&self) -> EngineUsage {
        let (store, view) = (&*self.store, self.store.view.load_full());
        let tables = view.trees.iter().flat_map(|tree| tree.tables.iter());
        EngineUsage {
            memtable_bytes: view.memtable_bytes(),
            snapshot_bytes: leftovers::pinned_bytes(store),
            block_cache_bytes: store.spaces.cache.size(),
            index_bytes: tables.map(|table| table.pinned_bytes()).sum(),
            reads: store.read_stats.reads.load(Relaxed),
            slow_reads: store.read_stats.slow_reads.load(Relaxed),
            backlog_bytes: view.trees.iter().map(|tree| tree.tables.level_bytes[0]).sum(),
            pressure_percent: (throttle::pressure(&view, &store.memtables) * 100.0).ceil() as u64,
            throttled_batches: store.throttle.batches(),
            is_damaged: store.integrity.damage().is_some(),
        }
    }
}

/// Whether the database has all its data without this file, whose path is relative to it.
pub(crate) fn is_dispensable(file: &Path) -> bool {
    [ledger::FILE, ledger::MARKER, migration::FINISHED_MARKER, cut::COPIES].iter().any(|name| file.starts_with(name))
}

pub(crate) fn is_journal(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "jnl")
}

fn tables_folder(space: &Keyspace) -> PathBuf {
    space.path().join("tables")
}

fn reading_failed(path: &Path, error: LsmError) -> StorageError {
    let LsmError::Io(error) = error else {
        return StorageError::corrupt(path, error.to_string());
    };
    if is_malformed_file(&error) {
        StorageError::corrupt(path, error.to_string())
    } else {
        StorageError::io(path, error)
    }
}

fn is_corruption(error: &LsmError) -> bool {
    if let LsmError::Io(error) = error { is_malformed_file(error) } else { true }
}

/// Whether a file is missing or truncated, or contains an offset outside itself.
fn is_malformed_file(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    matches!(error.kind(), NotFound | UnexpectedEof | InvalidData | InvalidInput)
}

#[cfg(test)]
mod damage;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod view_tests;
