//! The open database, shared by the engine and its background threads. It commits batches and publishes [`View`]s.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ::fjall::{Database, Error, Keyspace, PersistMode};
use arc_swap::ArcSwap;
use bytes::Bytes;
use kv_core::sync::lock;

use super::flushers::IdleFlushers;
use super::garbage::GarbageMeter;
use super::integrity::Integrity;
use super::ledger::Ledger;
use super::memtables::MemtableLimits;
use super::origin::{Fingerprint, KnownBatch};
use super::read_stats::ReadStats;
use super::space_budget::SpaceBudget;
use super::table_reader::ReadMode;
use super::throttle::Throttle;
use super::tree_view::TreeView;
use super::view::View;
use super::watermark::{self, Watermarks};
use crate::{Batch, Space, StorageError, key_range};

pub(super) type Keyspaces = [Keyspace; Space::ALL.len()];

pub(super) struct Store {
    pub path: PathBuf,
    pub view: ArcSwap<View>,
    /// The replaced views. The last reference frees memtables and deletes tables, which no request should wait for.
    pub retired: Mutex<Vec<Arc<View>>>,
    /// Each snapshot holds a clone, which also keeps the database locked while the snapshot has its files.
    pub spaces: Arc<Keyspaces>,
    pub memtables: MemtableLimits,
    pub flushers: IdleFlushers,
    pub watermarks: Watermarks,
    pub throttle: Throttle,
    pub read_stats: ReadStats,
    pub budget: Arc<SpaceBudget>,
    pub meter: GarbageMeter,
    pub ledger: Ledger,
    pub integrity: Integrity,
    /// The compactions that the engine's own threads are running.
    pub compactions: AtomicUsize,
    writing: Mutex<()>,
    /// The first write failure, which all later writes repeat.
    poison: OnceLock<String>,
    pub database: Database,
}

impl Store {
    pub fn new(
        path: PathBuf,
        database: Database,
        spaces: Keyspaces,
        ledger: Ledger,
        budget: Arc<SpaceBudget>,
        memory: u64,
    ) -> Store {
        let trees = spaces.each_ref().map(|space| Arc::new(TreeView::capture(space, None)));
        let view = View { trees, seqno: database.seqno().into() };
        // A lost estimate only delays a compaction.
        let garbage = view.newest().get(Space::Meta, super::garbage::KEY, ReadMode::Blocking).ok().flatten();
        Store {
            path,
            view: ArcSwap::from_pointee(view),
            retired: Mutex::default(),
            spaces: Arc::new(spaces),
            memtables: MemtableLimits::new(memory),
            flushers: IdleFlushers::default(),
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
            database,
        }
    }

    pub fn keyspace(&self, space: Space) -> &Keyspace {
        &self.spaces[space as usize]
    }

    pub fn has_snapshots(&self) -> bool {
        Arc::strong_count(&self.spaces) > 1
    }

    pub fn writer(&self) -> Writer<'_> {
        Writer { store: self, _writing: lock(&self.writing) }
    }

    pub fn try_writer(&self) -> Option<Writer<'_>> {
        Some(Writer { store: self, _writing: self.writing.try_lock().ok()? })
    }

    /// Publishes the results of flushes and compactions.
    pub fn refresh(&self) {
        let view = self.view.load_full();
        let outdated = Space::ALL.map(|space| view.tree(space).is_outdated(self.keyspace(space)));
        if outdated.contains(&true) {
            self.writer().publish(outdated);
        }
    }

    /// See [`crate::Engine::check`].
    pub fn check(&self) -> Result<(), StorageError> {
        if let Some(cause) = self.poison.get() {
            return Err(StorageError::Poisoned { cause: cause.clone() });
        }
        // This writes nothing, since each batch is flushed when applied. It only detects whether fjall is poisoned.
        self.database.persist(PersistMode::Buffer).map_err(|error| self.write_failed(error))
    }

    pub fn is_poisoned(&self) -> bool {
        self.poison.get().is_some()
    }

    /// Makes this and all later writes fail.
    pub fn write_failed(&self, error: Error) -> StorageError {
        let cause = match error {
            Error::Poisoned => "in the background; see the log for the cause".into(),
            Error::Io(error) => error.to_string(),
            other => other.to_string(),
        };
        StorageError::Poisoned { cause: self.poison.get_or_init(|| cause).clone() }
    }
}

/// The exclusive right to commit a batch or to replace the view. A view that was captured during a batch could have
/// tables from which a flush has dropped the versions that its readers need.
pub(super) struct Writer<'a> {
    store: &'a Store,
    _writing: MutexGuard<'a, ()>,
}

impl Writer<'_> {
    pub fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        self.commit(batch.changes.into_iter())
    }

    /// All changes share a sequence number; of two changes to one key, the later wins.
    pub fn commit(&self, changes: impl Iterator<Item = (Space, Bytes, Option<Bytes>)>) -> Result<(), StorageError> {
        let store = self.store;
        let mut is_changed = [false; Space::ALL.len()];
        let (mut batch, view) = (store.database.batch(), store.view.load());
        let mut ends_with_removal = [false; Space::ALL.len()];
        let mut fingerprint = None;
        changes.for_each(|(space, key, value)| {
            fingerprint.get_or_insert_with(|| Fingerprint::new(&key, value.as_ref().map_or(0, Bytes::len)));
            ends_with_removal[space as usize] = value.is_none();
            is_changed[space as usize] = true;
            view.tree(space).note_write(&key, store.memtables.typical_bytes);
            match value {
                Some(value) => batch.insert(store.keyspace(space), key, value),
                None => batch.remove(store.keyspace(space), key),
            }
        });
        for space in Space::ALL {
            if ends_with_removal[space as usize] && watermark::follows_removals(view.tree(space)) {
                batch.insert(store.keyspace(space), Bytes::from_static(watermark::KEY), Bytes::new());
            }
        }
        let start = store.database.seqno();
        batch.commit().map_err(|error| store.write_failed(error))?;
        let changed = Space::ALL.into_iter().filter(|space| is_changed[*space as usize]);
        let changed = changed.map(|space| (store.keyspace(space), view.tree(space)));
        let seqnos = start..store.database.seqno();
        store.ledger.on_commit(changed, KnownBatch { seqnos, fingerprint: fingerprint.unwrap_or_default() });
        let is_rotated =
            |space: Space| is_changed[space as usize] && view.tree(space).lacks_memtable(store.keyspace(space));
        let rotated = Space::ALL.map(is_rotated);
        match rotated.contains(&true) {
            true => self.publish(rotated),
            false => view.seqno.store(store.database.seqno(), Ordering::Release),
        }
        let full = store.memtables.due_for_flush(&store.view.load());
        full.map_or(Ok(()), |space| self.flush(space))
    }

    /// Starts flushing the keyspace's memtable, unless it is empty.
    pub fn flush(&self, space: Space) -> Result<(), StorageError> {
        let store = self.store;
        let keyspace = store.keyspace(space);
        let rotate = || keyspace.rotate_memtable().map_err(|error| store.write_failed(error));
        store.flushers.seal(keyspace, space, rotate)?;
        store.watermarks.on_flush(space, store.view.load().tree(space).memtables[0].get_highest_seqno());
        store.meter.on_flush(space);
        store.memtables.on_flush(&store.view.load(), space);
        self.publish(Space::ALL.map(|other| other == space));
        Ok(())
    }

    /// See [`crate::Engine::note_new_prefix`].
    pub fn note_new_prefix(&self, space: Space, prefix: &[u8]) {
        let Some(range) = key_range(prefix, None) else { return };
        let old = self.store.view.load_full();
        let mut trees = old.trees.clone();
        let mut view = TreeView::capture(self.store.keyspace(space), Some(old.tree(space)));
        view.add_new_range(range);
        trees[space as usize] = Arc::new(view);
        self.replace_view(trees);
    }

    fn publish(&self, is_outdated: [bool; Space::ALL.len()]) {
        let old = self.store.view.load_full();
        let trees = Space::ALL.map(|space| match is_outdated[space as usize] {
            true => Arc::new(TreeView::capture(self.store.keyspace(space), Some(old.tree(space)))),
            false => old.trees[space as usize].clone(),
        });
        self.replace_view(trees);
    }

    fn replace_view(&self, trees: [Arc<TreeView>; Space::ALL.len()]) {
        let seqno = self.store.database.seqno().into();
        let old = self.store.view.swap(Arc::new(View { trees, seqno }));
        lock(&self.store.retired).push(old);
    }
}
