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
//! - Reads wait for flushes and compactions, and may see part of a batch. They use a `view.rs` instead.
//! - A read cannot be limited to what is in memory. One through `table_reader.rs` can.
//! - A scan fills the block cache. One through `table_scan.rs` does not.
//! - The partitions of filters and indexes are read one by one, on their first use. `preload.rs` reads them earlier.
//! - Writes run at full speed until they stop, and that stall may never end. `throttle.rs` slows them earlier, and
//!   `compactors.rs` keeps compacting.
//! - A keyspace's limits are fixed at its creation. `layout.rs` turns them off, and `memtables.rs` has the real ones.
//! - Recovery replays flushed values again once a compaction has dropped them. `watermark.rs` prevents that.
//! - An idle keyspace can keep every journal from being deleted: `stragglers.rs`.
//! - After a power loss a journal may be torn, and after a failed fsync it may show data that is not on the disk.
//!   `journal.rs` repairs both before fjall reads it.
//! - A lost or truncated journal goes unnoticed. `ledger.rs` detects that, and `salvage.rs` keeps the rest.
//! - An older version of a keyspace goes unnoticed too: `versions.rs`.
//! - An idle memtable is never flushed, so the journal has the only copy of old writes: `flush_timer.rs`.
//! - An fsync that waits behind a failing background fsync reports success. `syncs.rs` uses its own file handle.
//! - Journal checksums do not cover sequence numbers, and a corrupt one causes a panic: `sequence.rs`.
//! - A journal is sparse, so its fsyncs also write metadata. `zeroing.rs` allocates its blocks earlier.
//! - A flush occupies the disk, which delays journal fsyncs. `flushers.rs` paces it.
//! - A table is fsynced only when complete, which delays journal fsyncs. `writeback.rs` starts its writeback earlier.
//! - Obsolete data is freed only when the next memtable fills, while writes wait. `leftovers.rs` frees it instead.
//! - Deleting a large file delays fsyncs. `disposal.rs` truncates it in steps first.
//! - A compaction would occupy a core and the disk for seconds, and could fill the disk. `pacing.rs` paces it.
//! - A compaction keeps the input of a whole table in memory if its values are large. `table_size.rs` limits that.
//! - A compaction that meets a damaged block fails for ever. `integrity.rs` reports that, and keeps writes going.
//! - Worker threads compete with request threads. `workers.rs` lowers their priority.
//! - Corrupt manifests and missing files go undetected, or are taken for an interrupted creation and deleted:
//!   `manifest.rs`.
//!
//! Each keyspace has its own memtables, and a journal is kept until all its data is flushed. `migration.rs` divides the
//! data of an older store among the keyspaces when it starts.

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
mod key_filter;
mod layout;
mod ledger;
mod leftovers;
mod load;
mod maintenance;
mod major;
mod manifest;
mod memtables;
pub(crate) mod migration;
mod new_ranges;
mod numbered;
mod opening;
mod origin;
mod outline;
mod pacing;
mod prefetch;
mod preload;
mod ranges;
mod read_stats;
mod reclaim;
pub mod rescue;
mod reserve;
pub(crate) mod salvage;
mod sequence;
mod space_budget;
mod stepwise;
mod store;
mod stragglers;
mod strays;
mod syncs;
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
mod zeroing;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use ::fjall::{Error, Keyspace, LsmError};
use bytes::Bytes;
use kv_core::sync::lock;

use self::maintenance::Maintenance;
use self::ranges::{EngineSnapshot, Viewed};
use self::reserve::Reserve;
use self::store::Store;
use self::syncs::Syncs;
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
    syncs: Mutex<Syncs>,
    discarded_bytes: u64,
    has_partial_batches: bool,
    recovery_flush_deadline: OnceLock<Instant>,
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
        store.writer().apply(batch)
    }

    fn try_apply(&self, batch: &Batch) -> Option<Result<(), StorageError>> {
        let store = &*self.store;
        let view = store.view.load();
        let bytes = batch.bytes() as u64;
        // At the start of a flush, fjall fsyncs the journal while it holds the lock that a batch needs.
        let may_flush = view.is_flushing() || store.memtables.may_fill(&view, bytes);
        if may_flush || throttle::pressure(&view, &store.memtables) > 0.0 || store.is_poisoned() {
            return None;
        }
        let writer = store.try_writer()?;
        let mut batch = batch.clone();
        Some(batch.check().and_then(|()| self.reserve.admit(&store.path, bytes)).and_then(|()| {
            store.meter.on_apply(&mut batch);
            writer.apply(batch)
        }))
    }

    fn apply_from_reserve(&self, mut batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        reserve::admit_essential(&self.store.path, batch.bytes() as u64)?;
        self.store.meter.on_apply(&mut batch);
        self.store.writer().apply(batch)
    }

    fn ingest(&self, space: Space, prefix: &[u8], entries: SortedEntries) -> Result<(), StorageError> {
        debug_assert!(space.may_have(prefix), "{} does not belong in {space:?}", prefix.escape_ascii());
        self.ingest_tables(space, entries)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.check()?;
        let fsync = || lock(&self.syncs).sync(|| self.store.writer());
        self.store.ledger.sync(fsync).map_err(|error| self.store.write_failed(Error::Io(error)))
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
            block_cache_bytes: store.database.cache_size(),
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

fn reading_failed(path: &Path, error: Error) -> StorageError {
    let (Error::Io(error) | Error::Storage(LsmError::Io(error))) = error else {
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
