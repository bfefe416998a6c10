//! Decides who may use the remaining disk space.
//!
//! Flushes and compactions need space too, and if one of them finds the disk full, the engine is poisoned. So
//! work stops in stages as the disk fills:
//!
//! 1. Values are rejected below the configured reserve, or below what the next compaction needs if that is more. Space
//!    that a running compaction has used does not count, since it frees more when it ends.
//! 2. Compactions wait at half the reserve. If no space is freed they continue after a while, since their output is
//!    freed only when they end, until little more than the memtables' size is left.
//! 3. Below a quarter of the reserve, at most 64 MiB, [`super::reserve`] rejects every batch, even deletes.

use std::iter::Sum;
use std::panic::RefUnwindSafe;
use std::path::PathBuf;
use std::sync::Mutex;

use kv_core::sync::lock;

use super::super::disk;

/// Kept free for small files: manifests, change lists and the coordination service's log.
const SPARE_BYTES: u64 = 16 << 20;

type Free = dyn Fn() -> u64 + Send + Sync + RefUnwindSafe;

pub(super) struct SpaceBudget {
    free: Box<Free>,
    reserve_bytes: u64,
    needs: Mutex<Needs>,
}

/// A database's pending disk usage.
#[derive(Clone, Copy, Default)]
pub(super) struct Needs {
    /// Memtable data that has not been flushed.
    pub in_memory_bytes: u64,
    /// What the next compactions may write before they free anything.
    pub merge_bytes: u64,
    /// Tables that are being written, or have been replaced and are about to be deleted.
    pub passing_bytes: u64,
}

impl Sum for Needs {
    fn sum<I: Iterator<Item = Needs>>(needs: I) -> Needs {
        needs.fold(Needs::default(), |a, b| Needs {
            in_memory_bytes: a.in_memory_bytes + b.in_memory_bytes,
            merge_bytes: a.merge_bytes + b.merge_bytes,
            passing_bytes: a.passing_bytes + b.passing_bytes,
        })
    }
}

impl SpaceBudget {
    pub fn new(path: PathBuf, reserve_bytes: u64) -> SpaceBudget {
        // If the query fails, assume that there is space.
        SpaceBudget::of(move || disk::free_bytes(&path).unwrap_or(u64::MAX), reserve_bytes)
    }

    /// Takes a function that returns the free bytes.
    pub fn of(free: impl Fn() -> u64 + Send + Sync + RefUnwindSafe + 'static, reserve_bytes: u64) -> SpaceBudget {
        SpaceBudget { free: Box::new(free), reserve_bytes, needs: Mutex::default() }
    }

    /// Updates the pending usage. Call it regularly.
    pub fn note(&self, needs: Needs) {
        *lock(&self.needs) = needs;
    }

    fn needs(&self) -> Needs {
        *lock(&self.needs)
    }

    /// Only flushes may take the free space below this.
    fn bytes_least(&self) -> u64 {
        (self.reserve_bytes / 2).max(self.needs().in_memory_bytes + SPARE_BYTES)
    }

    /// Values are rejected when less than this is free.
    pub fn bytes_wanted(&self) -> u64 {
        let needs = self.needs();
        // Memtables are flushed first and then compacted, so they count twice.
        let least = self.bytes_least();
        let to_merge = SPARE_BYTES + needs.in_memory_bytes + needs.merge_bytes;
        let wanted = self.reserve_bytes.max(least.saturating_add(to_merge));
        wanted.saturating_sub(needs.passing_bytes).max(least)
    }

    pub fn bytes_free(&self) -> u64 {
        (self.free)()
    }

    /// Whether values are rejected.
    pub fn is_short(&self) -> bool {
        self.bytes_free() < self.bytes_wanted()
    }

    /// How much compactions may write. They stop slightly before they would cause values to be rejected.
    pub fn bytes_for_merges(&self) -> u64 {
        self.bytes_free().saturating_sub(self.bytes_least().saturating_add(SPARE_BYTES))
    }

    /// How much a compaction may write after waiting in vain for space. This includes the configured reserve.
    pub fn bytes_for_the_last_merge(&self) -> u64 {
        self.bytes_free().saturating_sub(self.needs().in_memory_bytes + 2 * SPARE_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_space_grows_with_pending_work() {
        const MIB: u64 = 1 << 20;
        let wanted = |reserve: u64, [in_memory, merge, passing]: [u64; 3]| {
            let budget = SpaceBudget::of(|| 0, reserve * MIB);
            budget.note(Needs {
                in_memory_bytes: in_memory * MIB,
                merge_bytes: merge * MIB,
                passing_bytes: passing * MIB,
            });
            budget.bytes_wanted() / MIB
        };
        assert_eq!(wanted(256, [0, 0, 0]), 256);
        assert_eq!(wanted(256, [0, 300, 0]), 444, "a merge needs more than the operator wants");
        assert_eq!(wanted(256, [0, 300, 250]), 194, "it has used most of that");
        assert_eq!(wanted(256, [0, 300, 900]), 128);
        assert_eq!(wanted(256, [200, 300, 0]), 732);
        assert_eq!(wanted(1, [0, 0, 0]), 32, "an operator's reserve may be too small");
    }
}
