//! The open database, shared by the engine and its background threads. It commits batches and publishes [`View`]s.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kv_core::sync::lock;
use lsm_tree::SeqNo;

use super::batches::{self, Buffers};
use super::garbage::GarbageMeter;
use super::integrity::Integrity;
use super::journal_writer::JournalWriter;
use super::keyspaces::{Keyspace, Keyspaces};
use super::ledger::Ledger;
use super::memtable::BatchId;
use super::memtables::MemtableLimits;
use super::origin::{Fingerprint, KnownBatch};
use super::pool::Requests;
use super::read_stats::ReadStats;
use super::space_budget::SpaceBudget;
use super::table_reader::ReadMode;
use super::throttle::Throttle;
use super::tree_view::{Tables, TreeView};
use super::view::View;
use super::watermark::{self, Watermarks};
use crate::{Batch, Space, StorageError, key_range};

/// The buffers of a larger batch are freed.
const BUFFER_BYTES_MAX: usize = 1 << 20;

pub(super) struct Store {
    pub path: PathBuf,
    pub view: ArcSwap<View>,
    /// The replaced views. The last reference frees memtables and deletes tables, which no request should wait for.
    pub retired: Mutex<Vec<Arc<View>>>,
    pub journal: JournalWriter,
    pub memtables: MemtableLimits,
    /// The keyspaces that have a sealed memtable.
    pub flushes: Requests,
    pub watermarks: Watermarks,
    pub throttle: Throttle,
    pub read_stats: ReadStats,
    pub budget: Arc<SpaceBudget>,
    pub meter: GarbageMeter,
    pub ledger: Ledger,
    pub integrity: Integrity,
    /// The running compactions, except for a major one.
    pub compactions: AtomicUsize,
    /// With the buffers in which batches are encoded.
    writing: Mutex<Buffers>,
    /// The first write failure, which all later writes repeat.
    poison: OnceLock<String>,
    /// Each snapshot holds a clone, which also keeps the database locked while the snapshot has its files.
    pub spaces: Arc<Keyspaces>,
}

impl Store {
    pub fn new(
        path: PathBuf,
        spaces: Keyspaces,
        view: View,
        journal: JournalWriter,
        ledger: Ledger,
        budget: Arc<SpaceBudget>,
        memtables: MemtableLimits,
    ) -> Store {
        // A lost estimate only delays a compaction.
        let garbage = view.newest().get(Space::Meta, super::garbage::KEY, ReadMode::Blocking).ok().flatten();
        Store {
            path,
            view: ArcSwap::from_pointee(view),
            retired: Mutex::default(),
            journal,
            memtables,
            flushes: Requests::new(),
            watermarks: Watermarks::default(),
            throttle: Throttle::default(),
            read_stats: ReadStats::new(),
            budget,
            meter: GarbageMeter::new(garbage.as_deref()),
            ledger,
            integrity: Integrity::default(),
            compactions: AtomicUsize::new(0),
            writing: Mutex::default(),
            poison: OnceLock::new(),
            spaces: Arc::new(spaces),
        }
    }

    pub fn keyspace(&self, space: Space) -> &Keyspace {
        &self.spaces.all[space as usize]
    }

    /// Readers never use the trees' history of versions, so whatever was replaced before this number can be dropped.
    pub fn visible_seqno(&self) -> SeqNo {
        self.spaces.visible_seqno.get()
    }

    pub fn has_snapshots(&self) -> bool {
        Arc::strong_count(&self.spaces) > 1
    }

    pub fn writer(&self) -> Writer<'_> {
        Writer { store: self, buffers: lock(&self.writing) }
    }

    pub fn try_writer(&self) -> Option<Writer<'_>> {
        Some(Writer { store: self, buffers: self.writing.try_lock().ok()? })
    }

    /// Publishes the results of flushes and compactions.
    pub fn refresh(&self) {
        for space in Space::ALL {
            // This waits for the fsyncs of a new manifest, so it must not hold up the writes.
            let known = self.view.load().tree(space).tables.clone();
            let tables = Tables::capture(self.keyspace(space), Some(&known));
            if tables.version > known.version {
                self.writer().publish(space, |tree| tree.with_tables(tables));
            }
        }
    }

    /// Makes all committed batches durable.
    pub fn sync(&self) -> Result<(), StorageError> {
        self.check()?;
        self.ledger.sync(|| self.journal.sync()).map_err(|error| self.write_failed(error))
    }

    /// See [`crate::Engine::check`].
    pub fn check(&self) -> Result<(), StorageError> {
        self.poison.get().map_or(Ok(()), |cause| Err(StorageError::Poisoned { cause: cause.clone() }))
    }

    pub fn is_poisoned(&self) -> bool {
        self.poison.get().is_some()
    }

    /// Makes this and all later writes fail.
    pub fn write_failed(&self, error: impl Into<lsm_tree::Error>) -> StorageError {
        let cause = match error.into() {
            lsm_tree::Error::Io(error) => error.to_string(),
            other => other.to_string(),
        };
        StorageError::Poisoned { cause: self.poison.get_or_init(|| cause).clone() }
    }
}

/// The exclusive right to commit a batch or to replace the view.
pub(super) struct Writer<'a> {
    store: &'a Store,
    buffers: MutexGuard<'a, Buffers>,
}

impl Writer<'_> {
    /// All changes share a sequence number; of two changes to one key, the later wins.
    pub fn commit(&mut self, mut batch: Batch) -> Result<(), StorageError> {
        let store = self.store;
        store.check()?;
        let Some((_, key, value)) = batch.changes.first() else { return Ok(()) };
        let fingerprint = Fingerprint::new(key, value.as_ref().map_or(0, Bytes::len));
        let view = store.view.load();
        let is_changed = watermark::complete(&mut batch, &view);

        let seqno = store.spaces.seqno.next();
        let id = BatchId { seqno, journal_position: store.journal.position() };
        batches::encode(seqno, &batch, |space| store.keyspace(space).id.into(), &mut self.buffers);
        store.journal.append(&self.buffers.encoded).map_err(|error| store.write_failed(error))?;
        if self.buffers.capacity() > BUFFER_BYTES_MAX {
            *self.buffers = Buffers::default();
        }
        for space in Space::ALL.into_iter().filter(|space| is_changed[*space as usize]) {
            let changes = batch.changes.iter().filter(|(own, ..)| *own == space);
            view.tree(space).memtables[0].insert(id, changes.map(|(_, key, value)| (&key[..], value.as_ref())));
        }
        store.ledger.on_commit(&store.spaces, &view, is_changed, KnownBatch { seqnos: seqno..seqno + 1, fingerprint });
        store.spaces.visible_seqno.fetch_max(seqno + 1);
        view.seqno.store(seqno + 1, Ordering::Release);

        if let Some(space) = store.memtables.due_for_flush(&view, store.journal.position()) {
            self.flush(space);
        }
        Ok(())
    }

    /// Starts flushing the keyspace's memtable, unless it is empty.
    pub fn flush(&self, space: Space) {
        let store = self.store;
        let active = store.view.load().tree(space).memtables[0].clone();
        if active.journal_position().is_some() {
            store.watermarks.on_flush(space, active.highest_seqno());
            store.meter.on_flush(space);
            self.publish(space, TreeView::with_new_memtable);
            store.flushes.add(space);
        }
    }

    /// See [`crate::Engine::note_new_prefix`].
    pub fn note_new_prefix(&self, space: Space, prefix: &[u8]) {
        if let Some(range) = key_range(prefix, None) {
            self.publish(space, |tree| tree.with_new_range(range));
        }
    }

    fn publish(&self, space: Space, change: impl FnOnce(&TreeView) -> TreeView) {
        let old = self.store.view.load_full();
        let mut trees = old.trees.clone();
        trees[space as usize] = Arc::new(change(old.tree(space)));
        self.store.view.store(Arc::new(View { trees, seqno: old.newest().seqno.into() }));
        lock(&self.store.retired).push(old);
    }
}
