//! Divides the memory for memtables among the keyspaces.
//!
//! Half of it is for the memtables that are being written, and half for those that are being flushed. A busy keyspace
//! can use what the others leave.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::tree_view::memory_bytes;
use super::view::View;
use crate::Space;

/// A larger memtable saves little compaction, but lengthens a restart and adds to the memory of a snapshot.
const TYPICAL_BYTES_MAX: u64 = 60 << 20;
/// A memtable is also flushed once other keyspaces have flushed this much, because it keeps their journals from being
/// deleted. That bounds what a restart replays.
pub(super) const AGE_BYTES_MAX: u64 = 160 << 20;
/// For the shortest entries.
const MEMORY_PER_BYTE_MAX: u64 = 8;

pub(super) struct MemtableLimits {
    /// For all memtables together.
    pub total_bytes: u64,
    /// The mean size at which a memtable is flushed.
    pub typical_bytes: u64,
    /// The size for the next flush. A partition's replicas receive the same writes, so with equal sizes they would
    /// flush and compact at the same time, and no quorum could avoid the slow ones.
    next_bytes: AtomicU64,
    /// For each keyspace, how much the others have flushed since its memtable was first written.
    age_bytes: [AtomicU64; Space::ALL.len()],
}

impl MemtableLimits {
    pub fn new(total_bytes: u64) -> MemtableLimits {
        let typical_bytes = (total_bytes * 2 / 5).min(TYPICAL_BYTES_MAX);
        let (next_bytes, age_bytes) = (draw(typical_bytes).into(), Default::default());
        MemtableLimits { total_bytes, typical_bytes, next_bytes, age_bytes }
    }

    /// The keyspace whose memtable the caller must flush now.
    pub fn due_for_flush(&self, view: &View) -> Option<Space> {
        let sizes = Space::ALL.map(|space| (space, memory_bytes(&view.tree(space).memtables[0])));
        let (largest, bytes) = sizes.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        let total: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
        if bytes >= self.next_bytes.load(Relaxed) || total >= self.total_bytes / 2 {
            self.next_bytes.store(draw(self.typical_bytes), Relaxed);
            return Some(largest);
        }
        let old = Space::ALL.into_iter().find(|space| self.age_bytes[*space as usize].load(Relaxed) >= AGE_BYTES_MAX);
        old.filter(|_| !view.is_flushing())
    }

    /// Whether a small batch of this size may make a flush [due](MemtableLimits::due_for_flush).
    pub fn may_fill(&self, view: &View, batch_bytes: u64) -> bool {
        let sizes = Space::ALL.map(|space| memory_bytes(&view.tree(space).memtables[0]));
        let added = batch_bytes * MEMORY_PER_BYTE_MAX;
        sizes.iter().any(|bytes| bytes + added >= self.next_bytes.load(Relaxed))
            || sizes.iter().sum::<u64>() + added >= self.total_bytes / 2
            || self.age_bytes.iter().any(|age| age.load(Relaxed) >= AGE_BYTES_MAX)
    }

    /// Call it with the view from before the memtable of `flushed` was sealed.
    pub fn on_flush(&self, view: &View, flushed: Space) {
        let size = |space: Space| view.tree(space).memtables[0].size();
        for (space, age) in Space::ALL.into_iter().zip(&self.age_bytes) {
            age.store(
                if space == flushed || size(space) == 0 { 0 } else { age.load(Relaxed) + size(flushed) },
                Relaxed,
            );
        }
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
