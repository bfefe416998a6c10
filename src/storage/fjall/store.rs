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
use super::layout::Tree;
use super::ledger::Ledger;
use super::memtables::MemtableLimits;
use super::origin::{Fingerprint, KnownBatch};
use super::read_stats::ReadStats;
use super::space_budget::SpaceBudget;
use super::throttle::Throttle;
use super::tree_view::TreeView;
use super::view::View;
use super::watermark::{self, Watermarks};
use crate::{Batch, Space, StorageError, key_range};

pub(super) type Keyspaces = [Keyspace; Tree::ALL.len()];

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
        let garbage = view.newest().get_in(Tree::Meta, super::garbage::KEY).ok().flatten();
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

    pub fn space(&self, tree: Tree) -> &Keyspace {
        &self.spaces[tree as usize]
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
        let outdated = Tree::ALL.map(|tree| view.tree(tree).is_outdated(self.space(tree)));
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
        self.commit(batch.changes.into_iter().map(|(space, key, value)| (Tree::of(space, &key), key, value)))
    }

    /// All changes share a sequence number; of two changes to one key, the later wins.
    pub fn commit(&self, changes: impl Iterator<Item = (Tree, Bytes, Option<Bytes>)>) -> Result<(), StorageError> {
        let (store, mut is_changed) = (self.store, [false; Tree::ALL.len()]);
        let (mut batch, view) = (store.database.batch(), store.view.load());
        let mut ends_with_removal = [false; Tree::ALL.len()];
        let mut fingerprint = None;
        changes.for_each(|(tree, key, value)| {
            fingerprint.get_or_insert_with(|| Fingerprint::new(&key, value.as_ref().map_or(0, Bytes::len)));
            ends_with_removal[tree as usize] = value.is_none();
            is_changed[tree as usize] = true;
            view.tree(tree).note_write(&key, store.memtables.typical_bytes);
            match value {
                Some(value) => batch.insert(store.space(tree), key, value),
                None => batch.remove(store.space(tree), key),
            }
        });
        for tree in Tree::ALL {
            if ends_with_removal[tree as usize] && watermark::follows_removals(view.tree(tree)) {
                batch.insert(store.space(tree), Bytes::from_static(watermark::KEY), Bytes::new());
            }
        }
        let start = store.database.seqno();
        batch.commit().map_err(|error| store.write_failed(error))?;
        let changed = Tree::ALL.into_iter().filter(|tree| is_changed[*tree as usize]);
        let changed = changed.map(|tree| (store.space(tree), view.tree(tree)));
        let seqnos = start..store.database.seqno();
        store.ledger.on_commit(changed, KnownBatch { seqnos, fingerprint: fingerprint.unwrap_or_default() });
        let is_rotated = |tree: Tree| is_changed[tree as usize] && view.tree(tree).lacks_memtable(store.space(tree));
        let rotated = Tree::ALL.map(is_rotated);
        match rotated.contains(&true) {
            true => self.publish(rotated),
            false => view.seqno.store(store.database.seqno(), Ordering::Release),
        }
        let full = store.memtables.due_for_flush(&store.view.load());
        full.map_or(Ok(()), |tree| self.flush(tree))
    }

    /// Starts flushing the keyspace's memtable, unless it is empty.
    pub fn flush(&self, tree: Tree) -> Result<(), StorageError> {
        let (store, space) = (self.store, self.store.space(tree));
        let rotate = || space.rotate_memtable().map_err(|error| store.write_failed(error));
        store.flushers.seal(space, tree, rotate)?;
        store.watermarks.on_flush(tree, store.view.load().tree(tree).memtables[0].get_highest_seqno());
        store.memtables.on_flush(&store.view.load(), tree);
        self.publish(Tree::ALL.map(|other| other == tree));
        Ok(())
    }

    /// See [`crate::Engine::note_new_prefix`].
    pub fn note_new_prefix(&self, space: Space, prefix: &[u8]) {
        let Some(range) = key_range(prefix, None) else { return };
        let old = self.store.view.load_full();
        let mut trees = old.trees.clone();
        for tree in Tree::of_prefix(space, prefix) {
            let mut view = TreeView::capture(self.store.space(tree), Some(old.tree(tree)));
            view.add_new_range(range.clone());
            trees[tree as usize] = Arc::new(view);
        }
        self.replace_view(trees);
    }

    fn publish(&self, is_outdated: [bool; Tree::ALL.len()]) {
        let old = self.store.view.load_full();
        let trees = Tree::ALL.map(|tree| match is_outdated[tree as usize] {
            true => Arc::new(TreeView::capture(self.store.space(tree), Some(old.tree(tree)))),
            false => old.trees[tree as usize].clone(),
        });
        self.replace_view(trees);
    }

    fn replace_view(&self, trees: [Arc<TreeView>; Tree::ALL.len()]) {
        let seqno = self.store.database.seqno().into();
        let old = self.store.view.swap(Arc::new(View { trees, seqno }));
        lock(&self.store.retired).push(old);
    }
}
