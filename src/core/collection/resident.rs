//! Lets the leader of a transactional bucket keep a paged collection in memory across commands.

use bytes::Bytes;

use super::Collection;
use super::tree::{Store, Tree};

impl Collection {
    /// Whether [`Collection::store_pages`] and [`Collection::take_removed_slots`] cover everything that storing this
    /// version involves, given that the stored one has pages and no garbage.
    pub fn can_store_in_place(&self) -> bool {
        self.has_source()
            && self.is_paged()
            && self.tracker.is_none()
            && self.trees.iter().all(|tree| tree.removed.branches.is_empty() && !tree.removed.lacks_slots)
            && !self.has_garbage(u64::MAX)
    }

    /// Appends the slots that have become free since the last call.
    pub fn take_removed_slots(&mut self, slots: &mut Vec<u64>) {
        for tree in &mut self.trees {
            slots.append(&mut tree.removed.slots);
        }
    }

    /// Makes the next change cheaper, once the collection that this one was cloned from has been dropped.
    pub fn compact(&mut self) {
        self.trees.iter_mut().for_each(Tree::compact);
    }

    /// Passes each changed page to `store` in two parts, and returns the root. `store` returns the whole page, which
    /// from then on counts as unchanged.
    pub fn store_pages(&mut self, store: Store) -> Bytes {
        for tree in &mut self.trees {
            tree.store_pages(&mut self.serial, store);
        }
        self.encode()
    }

    /// Drops the unchanged leaves that have been loaded. Returns the memory of the remaining pages.
    pub fn unload_leaves(&mut self) -> usize {
        self.trees.iter_mut().map(Tree::unload_leaves).sum()
    }

    /// The encoded size of the items of all trees.
    pub fn item_bytes(&self) -> usize {
        self.trees.iter().map(Tree::bytes).sum()
    }
}
