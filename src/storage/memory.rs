//! An in-memory engine that can simulate crashes and power loss.
//!
//! A [`MemoryDisk`] outlives the engines opened on it. It keeps the current state and an undo record for each unsynced
//! batch. A sync discards those records. A power loss applies them from the newest backwards and stops at a random
//! point, since a disk may have written more than was synced. Batches are never torn, because an engine with a
//! checksummed journal discards a torn batch.
//!
//! The only source of randomness is the generator that the caller passes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use kv_core::sync::lock;
use rand::{Rng, RngExt};

use super::{Batch, Engine, Ranges, Space, StorageError, key_range};

type Spaces = [BTreeMap<Bytes, Bytes>; Space::ALL.len()];

/// The values that a batch overwrote, in order.
type Undo = Vec<(Space, Bytes, Option<Bytes>)>;

/// A simulated disk. Clones share its state.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<State>>,
}

/// A disk's durable contents at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot(Spaces);

#[derive(Default)]
struct State {
    live: Spaces,
    /// One record for each batch that was applied since the last sync, oldest first.
    unsynced: Vec<Undo>,
    /// Identifies the one engine that may still use the disk.
    opened: u64,
    poisoned: bool,
    next_sync_fails: bool,
    full: bool,
    free_bytes: Option<u64>,
}

impl MemoryDisk {
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Opens an engine. Closes the previous one and makes its writes durable, as [`Engine`] requires.
    pub fn open(&self) -> MemoryEngine {
        let mut state = lock(&self.state);
        state.close();
        state.unsynced.clear();
        state.poisoned = false;
        MemoryEngine { disk: self.clone(), opened: state.opened }
    }

    /// Simulates a process crash: applied batches survive. Open engines fail with [`StorageError::Closed`].
    pub fn crash(&self) {
        lock(&self.state).close();
    }

    /// Simulates a power loss: a random suffix of the unsynced batches is lost. Closes open engines.
    pub fn power_loss(&self, random: &mut impl Rng) {
        let mut state = lock(&self.state);
        state.close();
        let kept = random.random_range(0..=state.unsynced.len());
        for undo in state.unsynced.split_off(kept).into_iter().rev() {
            undo_batch(&mut state.live, undo);
        }
        state.unsynced.clear();
    }

    /// Empties the disk but keeps its injected faults. Closes open engines.
    pub fn wipe(&self) {
        self.restore(&Snapshot(Spaces::default()));
    }

    /// A copy of what is durable now.
    pub fn snapshot(&self) -> Snapshot {
        let state = lock(&self.state);
        let mut durable = state.live.clone();
        for undo in state.unsynced.iter().rev() {
            undo_batch(&mut durable, undo.clone());
        }
        Snapshot(durable)
    }

    /// A copy of what a process crash would leave.
    pub fn snapshot_with_unsynced(&self) -> Snapshot {
        Snapshot(lock(&self.state).live.clone())
    }

    /// Rolls the disk back to a snapshot. Closes open engines.
    pub fn restore(&self, snapshot: &Snapshot) {
        let mut state = lock(&self.state);
        state.close();
        state.live = snapshot.0.clone();
        state.unsynced.clear();
    }

    /// The next sync fails and poisons its engine.
    pub fn fail_next_sync(&self) {
        lock(&self.state).next_sync_fails = true;
    }

    /// Removes all injected faults.
    pub fn heal(&self) {
        let mut state = lock(&self.state);
        state.next_sync_fails = false;
        state.full = false;
    }

    /// Makes every batch fail with [`StorageError::DiskFull`].
    pub fn set_full(&self, full: bool) {
        lock(&self.state).full = full;
    }

    /// Sets the free space that the disk reports, which is unknown by default.
    pub fn set_free_bytes(&self, bytes: u64) {
        lock(&self.state).free_bytes = Some(bytes);
    }

    pub(crate) fn free_bytes(&self) -> Option<u64> {
        lock(&self.state).free_bytes
    }

    /// How many batches a power loss could undo.
    pub fn unsynced_batches(&self) -> usize {
        lock(&self.state).unsynced.len()
    }
}

impl State {
    fn close(&mut self) {
        self.opened += 1;
    }
}

fn undo_batch(spaces: &mut Spaces, undo: Undo) {
    for (space, key, value) in undo.into_iter().rev() {
        change(spaces, space, key, value);
    }
}

/// Applies one change and returns the previous value.
fn change(spaces: &mut Spaces, space: Space, key: Bytes, value: Option<Bytes>) -> Option<Bytes> {
    match value {
        Some(value) => spaces[space as usize].insert(key, value),
        None => spaces[space as usize].remove(&key),
    }
}

/// A process's handle on a [`MemoryDisk`]. It ends with a crash, a power loss, or the next opening.
pub struct MemoryEngine {
    disk: MemoryDisk,
    opened: u64,
}

impl MemoryEngine {
    fn state(&self) -> Result<MutexGuard<'_, State>, StorageError> {
        let state = lock(&self.disk.state);
        if state.opened == self.opened { Ok(state) } else { Err(StorageError::Closed) }
    }

    fn writable(&self) -> Result<MutexGuard<'_, State>, StorageError> {
        let state = self.state()?;
        if state.poisoned {
            return Err(StorageError::Poisoned { cause: "an injected disk fault".into() });
        }
        Ok(state)
    }
}

impl Engine for MemoryEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        debug_assert!(space.may_have(key), "{} does not belong in {space:?}", key.escape_ascii());
        Ok(self.state()?.live[space as usize].get(key).cloned())
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        batch.check()?;
        let mut state = self.writable()?;
        if state.full {
            return Err(StorageError::DiskFull { path: PathBuf::from("memory"), bytes_free: 0 });
        }
        let undo = batch
            .changes
            .into_iter()
            .map(|(space, key, value)| (space, key.clone(), change(&mut state.live, space, key, value)))
            .collect();
        state.unsynced.push(undo);
        Ok(())
    }

    fn try_apply(&self, batch: &Batch) -> Option<Result<(), StorageError>> {
        Some(self.apply(batch.clone()))
    }

    fn sync(&self) -> Result<(), StorageError> {
        let mut state = self.writable()?;
        if std::mem::take(&mut state.next_sync_fails) {
            state.poisoned = true;
            drop(state);
            return self.writable().map(drop);
        }
        state.unsynced.clear();
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        Ok(Box::new(Snapshot(self.state()?.live.clone())))
    }

    fn disk_bytes(&self) -> u64 {
        let state = lock(&self.disk.state);
        state.live.iter().flatten().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }
}

impl Ranges for MemoryEngine {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        Ok(scan(&self.state()?.live, space, prefix, after, limit))
    }
}

impl Ranges for Snapshot {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        Ok(scan(&self.0, space, prefix, after, limit))
    }
}

fn scan(spaces: &Spaces, space: Space, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<(Bytes, Bytes)> {
    debug_assert!(space.may_have(prefix), "{} does not belong in {space:?}", prefix.escape_ascii());
    let Some((start, end)) = key_range(prefix, after) else { return Vec::new() };
    let range = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
    let entries = spaces[space as usize].range::<[u8], _>(range);
    entries.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests;
