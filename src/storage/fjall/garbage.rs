//! Estimates the disk space taken by objects that were overwritten or removed, which `lsm-tree` does not know.
//!
//! The caller reports the size of each object that it replaces, and the [reclaimer](super::reclaim) subtracts what
//! flushes and compactions have freed. The estimate is stored along with other writes, so it survives a restart.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::super::{Batch, Space};

/// The key of the estimate in [`Space::Meta`].
pub(super) const KEY: &[u8] = b"garbage";
/// Less garbage is not worth a compaction, and a smaller change is not worth storing.
pub(super) const BYTES_MIN: u64 = 8 << 20;

#[derive(Default)]
pub(super) struct GarbageMeter {
    batches: AtomicU64,
    written: AtomicU64,
    replaced: AtomicU64,
    garbage: AtomicU64,
    saved: AtomicU64,
    /// For each keyspace, since its memtable was last flushed.
    removals: [AtomicU64; Space::ALL.len()],
}

#[derive(Clone, Copy, Default)]
pub(super) struct Reading {
    /// Batches applied since the engine was opened.
    pub batches: u64,
    /// Bytes of objects written since then.
    pub written: u64,
    /// Bytes of objects replaced since then.
    pub replaced: u64,
    pub garbage: u64,
}

impl GarbageMeter {
    pub fn new(saved: Option<&[u8]>) -> GarbageMeter {
        let saved = saved.and_then(|saved| saved.try_into().ok()).map_or(0, u64::from_be_bytes);
        GarbageMeter { garbage: saved.into(), saved: saved.into(), ..GarbageMeter::default() }
    }

    /// Counts a batch that is about to be applied, and adds the estimate to it if that has changed much.
    pub fn on_apply(&self, batch: &mut Batch) {
        let objects = batch.changes.iter().filter(|(space, ..)| *space != Space::Hints);
        let bytes = objects.map(|(_, key, value)| key.len() + value.as_ref().map_or(0, |value| value.len()));
        self.written.fetch_add(bytes.sum::<usize>() as u64, Relaxed);
        self.batches.fetch_add(1, Relaxed);
        for (space, ..) in batch.changes.iter().filter(|(.., value)| value.is_none()) {
            self.removals[*space as usize].fetch_add(1, Relaxed);
        }
        let garbage = self.garbage.load(Relaxed);
        if garbage.abs_diff(self.saved.load(Relaxed)) >= BYTES_MIN {
            self.saved.store(garbage, Relaxed);
            batch.put(Space::Meta, KEY, garbage.to_be_bytes().to_vec());
        }
    }

    pub fn on_flush(&self, space: Space) {
        self.removals[space as usize].store(0, Relaxed);
    }

    pub fn unflushed_removals(&self, space: Space) -> u64 {
        self.removals[space as usize].load(Relaxed)
    }

    pub fn on_replaced(&self, bytes: u64) {
        self.replaced.fetch_add(bytes, Relaxed);
        self.garbage.fetch_add(bytes, Relaxed);
    }

    /// Counts a batch that has moved this much from one keyspace to another.
    pub fn on_moved(&self, bytes: u64) {
        self.written.fetch_add(bytes, Relaxed);
        self.batches.fetch_add(1, Relaxed);
        self.on_replaced(bytes);
    }

    /// Only one thread may call this.
    pub fn on_freed(&self, bytes: u64) {
        self.garbage.fetch_sub(bytes.min(self.garbage.load(Relaxed)), Relaxed);
    }

    pub fn read(&self) -> Reading {
        let [batches, written, replaced, garbage] =
            [&self.batches, &self.written, &self.replaced, &self.garbage].map(|number| number.load(Relaxed));
        Reading { batches, written, replaced, garbage }
    }
}
