//! Divides the memory for memtables among the keyspaces.
//!
//! Half of it is for the memtables that are being written, and half for those that are being flushed. A busy keyspace
//! can use what the others leave.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::view::View;
use crate::Space;

/// A larger memtable saves little compaction, but lengthens a restart and adds to the memory of a snapshot.
const TYPICAL_BYTES_MAX: u64 = 60 << 20;
/// A memtable is also flushed once the journals have grown by this much since its first batch, because it keeps them
/// from being deleted. That bounds what a restart reads. Up to twice as much, it first lets other flushes end.
pub(super) const AGE_BYTES_MAX: u64 = 160 << 20;

pub(super) struct MemtableLimits {
    /// For all memtables together.
    pub total_bytes: u64,
    /// The mean size at which a memtable is flushed.
    pub typical_bytes: u64,
    /// The size for the next flush. A partition's replicas receive the same writes, so with equal sizes they would
    /// flush and compact at the same time, and no quorum could avoid the slow ones.
    next_bytes: AtomicU64,
}

impl MemtableLimits {
    pub fn new(total_bytes: u64) -> MemtableLimits {
        let typical_bytes = (total_bytes * 2 / 5).min(TYPICAL_BYTES_MAX);
        MemtableLimits { total_bytes, typical_bytes, next_bytes: draw(typical_bytes).into() }
    }

    /// The keyspace whose memtable the caller must flush now.
    pub fn due_for_flush(&self, view: &View, journal_position: u64) -> Option<Space> {
        let sizes = Space::ALL.map(|space| (space, view.tree(space).memtables[0].memory_bytes()));
        let (largest, bytes) = sizes.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        let total: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
        if bytes >= self.next_bytes.load(Relaxed) || total >= self.total_bytes / 2 {
            self.next_bytes.store(draw(self.typical_bytes), Relaxed);
            return Some(largest);
        }
        let age_bytes_max = if view.is_flushing() { 2 * AGE_BYTES_MAX } else { AGE_BYTES_MAX };
        Space::ALL.into_iter().find(|space| {
            let tree = view.tree(*space);
            let first = tree.memtables[0].journal_position();
            tree.sealed() == 0 && first.is_some_and(|first| journal_position - first >= age_bytes_max)
        })
    }
}

fn draw(typical_bytes: u64) -> u64 {
    rand::random_range(typical_bytes * 4 / 5..=typical_bytes * 6 / 5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_do_not_flush_at_the_same_time() {
        let mut sizes = [(); 16].map(|()| MemtableLimits::new(128 << 20).next_bytes.into_inner());
        sizes.sort_unstable();
        assert!(sizes[15] - sizes[0] > 2 << 20, "{sizes:?}");
    }
}
