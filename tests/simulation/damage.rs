//! Damage to a simulated store's files: unreadable blocks, and journals that lose their end.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_storage::ScanPage;
use kv_storage::memory::MemoryDisk;
use kv_storage::{Batch, Engine, Ranges, Space, StorageError};
use kv_test_support::lock::lock;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

const JOURNAL_BATCHES_MAX: usize = 100;
const BLOCK_KEYS_MAX: usize = 4;

type Entries = Vec<(Bytes, Bytes)>;

/// As in an LSM tree, a key that is written again can be read, but no ordinary scan passes the block.
#[derive(Clone)]
struct BadBlock {
    space: Space,
    first: Bytes,
    last: Bytes,
    unreadable: BTreeSet<Bytes>,
    /// The prefixes that were declared new after the block was written, and since the engine was opened.
    new_prefixes: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum JournalState {
    #[default]
    Whole,
    /// The engine does not open.
    Cut,
    Salvaged,
}

/// The damage of one store, which outlasts restarts.
#[derive(Clone, Default)]
pub struct Damage {
    blocks: Vec<BadBlock>,
    /// Whether the engine reports damage even if no read fails, as it does after a failed compaction.
    pub is_reported: bool,
    pub journal: JournalState,
    /// The batches that undo those of the journal, oldest first.
    undo: VecDeque<Batch>,
}

impl Damage {
    pub fn has_bad_blocks(&self) -> bool {
        !self.blocks.is_empty()
    }

    pub fn is_readable(&self, space: Space, key: &[u8]) -> bool {
        !self.blocks.iter().any(|block| block.space == space && block.unreadable.contains(key))
    }

    /// Puts the batches so far beyond the reach of a cut, as a flush does.
    pub fn rotate_journal(&mut self) {
        self.undo.clear();
    }

    /// Makes a few adjacent keys unreadable, and returns them.
    pub fn add_bad_block(&mut self, disk: &MemoryDisk, space: Space, rng: &mut StdRng) -> Option<Vec<Bytes>> {
        let entries = disk.snapshot().scan(space, &[], None, usize::MAX).expect("a snapshot is readable");
        let unsynced = self.undo.iter().rev().take(disk.unsynced_batches());
        let unsynced = BTreeSet::from_iter(unsynced.flat_map(|batch| &batch.changes).map(|(_, key, _)| key));
        let is_in_table = |key: &Bytes| !unsynced.contains(key);
        let start = *Vec::from_iter((0..entries.len()).filter(|at| is_in_table(&entries[*at].0))).choose(rng)?;
        let keys = entries.into_iter().skip(start).map(|(key, _)| key).take_while(is_in_table);
        let keys = Vec::from_iter(keys.take(rng.random_range(1..=BLOCK_KEYS_MAX)));
        let unreadable = keys.iter().cloned().collect();
        self.blocks.push(BadBlock {
            space,
            first: keys[0].clone(),
            last: keys.last()?.clone(),
            unreadable,
            new_prefixes: vec![],
        });
        self.undo.drain(..self.undo.len().saturating_sub(disk.unsynced_batches()));
        Some(keys)
    }

    /// Removes the last batches from the disk of a stopped node. Returns how many of them were fsynced.
    pub fn cut_journal(&mut self, disk: &MemoryDisk, rng: &mut StdRng) -> Option<usize> {
        let synced = self.undo.len().checked_sub(disk.unsynced_batches()).filter(|synced| *synced > 0)?;
        let lost = if rng.random() { 1 } else { rng.random_range(1..=synced) };
        disk.heal();
        let engine = disk.open();
        for batch in self.undo.drain(synced - lost..).rev() {
            engine.apply(batch).expect("the disk is healthy");
        }
        engine.sync().expect("the disk is healthy");
        self.journal = JournalState::Cut;
        Some(lost)
    }
}

pub fn corruption(file: &str, detail: &str) -> StorageError {
    StorageError::Corrupt { path: file.into(), detail: detail.into(), stake: None }
}

/// An engine or a snapshot whose reads fail at bad blocks.
pub struct Damageable<R: ?Sized> {
    inner: Box<R>,
    damage: Arc<Mutex<Damage>>,
    /// Whether a read has failed since the engine was opened.
    has_failed: Arc<AtomicBool>,
}

impl Damageable<dyn Engine> {
    pub fn open(inner: Box<dyn Engine>, damage: Arc<Mutex<Damage>>) -> Self {
        lock(&damage).rotate_journal();
        lock(&damage).blocks.iter_mut().for_each(|block| block.new_prefixes.clear());
        Damageable { inner, damage, has_failed: Arc::default() }
    }
}

impl<R: ?Sized> Damageable<R> {
    fn fail<T>(&self) -> Result<T, StorageError> {
        self.has_failed.store(true, Ordering::Relaxed);
        Err(corruption("table", "a block fails its checksum"))
    }
}

impl<R: Ranges + ?Sized> Ranges for Damageable<R> {
    fn scan(&self, space: Space, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Entries, StorageError> {
        let entries = self.inner.scan(space, prefix, after, limit)?;
        let is_met = |block: &BadBlock| {
            let starts_before_end = *prefix <= *block.last && after.is_none_or(|after| *after < *block.last);
            let reaches_start = match entries.last().filter(|_| entries.len() == limit) {
                Some((last, _)) => *last >= block.first,
                None => *block.first <= *prefix || block.first.starts_with(prefix),
            };
            let is_new = block.new_prefixes.iter().any(|new| prefix.starts_with(new));
            block.space == space && starts_before_end && reaches_start && !is_new
        };
        if lock(&self.damage).blocks.iter().any(is_met) { self.fail() } else { Ok(entries) }
    }

    fn lookup(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if lock(&self.damage).is_readable(space, key) { self.inner.lookup(space, key) } else { self.fail() }
    }

    fn scan_readable(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<ScanPage, StorageError> {
        let mut page = self.inner.scan_page(space, prefix, after, limit)?;
        page.entries.retain(|(key, _)| lock(&self.damage).is_readable(space, key));
        Ok(page)
    }
}

impl Engine for Damageable<dyn Engine> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if lock(&self.damage).is_readable(space, key) { self.inner.get(space, key) } else { self.fail() }
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        let mut undo = Batch::default();
        for (space, key, _) in &batch.changes {
            undo.changes.push((*space, key.clone(), self.inner.get(*space, key)?));
        }
        self.inner.apply(batch)?;
        let mut damage = lock(&self.damage);
        for block in &mut damage.blocks {
            for (_, key, _) in undo.changes.iter().filter(|(space, ..)| *space == block.space) {
                block.unreadable.remove(key);
            }
        }
        if damage.undo.len() == JOURNAL_BATCHES_MAX {
            damage.undo.pop_front();
        }
        damage.undo.push_back(undo);
        Ok(())
    }

    fn try_apply(&self, batch: &Batch) -> Option<Result<(), StorageError>> {
        Some(self.apply(batch.clone()))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.inner.sync()
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        let inner = self.inner.snapshot()?;
        Ok(Box::new(Damageable { inner, damage: self.damage.clone(), has_failed: self.has_failed.clone() }))
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }

    fn has_slow_reads(&self) -> bool {
        self.inner.has_slow_reads()
    }

    fn note_new_prefix(&self, space: Space, prefix: &[u8]) {
        let stored = self.inner.scan(space, prefix, None, 1).unwrap_or_default();
        assert!(stored.is_empty(), "the real engine would hide the keys of {}", prefix.escape_ascii());
        for block in lock(&self.damage).blocks.iter_mut().filter(|block| block.space == space) {
            block.new_prefixes.push(prefix.to_vec());
        }
    }

    fn damage(&self) -> Option<String> {
        let is_known = self.has_failed.load(Ordering::Relaxed) || lock(&self.damage).is_reported;
        is_known.then(|| "a table is damaged".into())
    }
}
