//! A copy-on-write B+tree that counts its elements, so it finds them by key and by position.
//!
//! Pages are loaded when an operation first needs them. A clone shares all of them. After an error the tree may be
//! half changed and must be dropped.

mod branch;
mod node;

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use self::branch::Branch;
use self::node::Node;
use super::PageResult;
use super::page::{Item, Leaf, PageId};
use super::typed::End;

/// Returns the current content of a slot.
pub type Load<'a> = &'a dyn Fn(u64) -> PageResult<Option<Bytes>>;

/// Stores the concatenation of the parts in a slot, and returns it.
pub type Store<'a> = &'a mut dyn FnMut(u64, [&[u8]; 2]) -> Bytes;

/// Where an item is written.
#[derive(Clone, Copy)]
pub enum Place {
    /// In key order, replacing an item with the same key.
    Sorted,
    /// Before the item at this position, or at the end.
    Before(usize),
    /// In place of the item at this position.
    At(usize),
}

#[derive(Clone)]
pub struct Tree {
    root: Arc<Node>,
    pub removed: RemovedPages,
}

/// The stored pages that are no longer part of a tree.
#[derive(Clone, Default)]
pub struct RemovedPages {
    /// Each was removed with everything below it.
    pub branches: Vec<PageId>,
    /// All other pages, unless there were too many.
    pub slots: Vec<u64>,
    pub lacks_slots: bool,
}

impl RemovedPages {
    /// Each clone of the tree copies the list.
    const SLOTS_MAX: usize = 256;

    /// Zero stands for a page that was never stored.
    fn add_slot(&mut self, slot: u64) {
        self.lacks_slots |= self.slots.len() == RemovedPages::SLOTS_MAX;
        if slot != 0 && !self.lacks_slots {
            self.slots.push(slot);
        }
    }
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::new(Node::default())
    }
}

impl Tree {
    fn new(root: Node) -> Tree {
        Tree { root: Arc::new(root), removed: RemovedPages::default() }
    }

    pub fn decode(root: Bytes) -> PageResult<Tree> {
        Node::decode(root).map(Tree::new)
    }

    /// Much faster than a `put` of each item. Keys must be distinct and in order, or all empty. Unless `may_page`
    /// is set, the root is one leaf of any size, which the next `put` splits.
    pub fn from_items<'a>(items: impl Iterator<Item = Item<'a>>, may_page: bool) -> Tree {
        let mut tree = Tree::new(Node::Leaf(Leaf::from_items(items)));
        if may_page {
            tree.split_root();
        }
        tree
    }

    /// Replaces all items. See [`Tree::from_items`].
    pub fn replace<'a>(&mut self, items: impl Iterator<Item = Item<'a>>) {
        self.root.list_stored_pages(&mut self.removed);
        self.root = Tree::from_items(items, true).root;
    }

    /// Returns the root page, and calls `attach` with each changed page. New pages take slots after `last_slot`.
    pub fn encode(&self, last_slot: &mut u64, attach: &mut dyn FnMut(u64, Vec<u8>)) -> Vec<u8> {
        self.root.encode(last_slot, attach)
    }

    /// Stores the changed pages below the root, which then count as unchanged.
    pub fn store_pages(&mut self, last_slot: &mut u64, store: Store) {
        if let Node::Branch(branch) = Arc::make_mut(&mut self.root) {
            branch.store_pages(last_slot, store, &mut vec![]);
        }
    }

    /// Makes the next change cheaper, once the tree that this one was cloned from has been dropped.
    pub fn compact(&mut self) {
        if let Some(Node::Branch(branch)) = Arc::get_mut(&mut self.root) {
            branch.compact();
        }
    }

    /// Drops the leaves that are unchanged, unless a clone shares them. Returns the memory of what is left.
    pub fn unload_leaves(&mut self) -> usize {
        Node::unload_leaves(&mut self.root)
    }

    pub fn len(&self) -> usize {
        self.root.sizes().len
    }

    /// The encoded size of all items.
    pub fn bytes(&self) -> usize {
        self.root.sizes().bytes
    }

    /// The size of the root and of the pages that have changed.
    pub fn changed_bytes(&self) -> usize {
        self.root.sizes().changed_bytes
    }

    pub fn is_paged(&self) -> bool {
        matches!(*self.root, Node::Branch(_))
    }

    /// Like [`Tree::search`], without the cost of finding the position.
    pub fn get(&self, load: Load, key: &[u8]) -> PageResult<Option<&[u8]>> {
        Ok(self.leaf_for(load, key, |_, _| ())?.search(key).1)
    }

    /// The position of `key` or of its successor, and the value if the key is present.
    pub fn search(&self, load: Load, key: &[u8]) -> PageResult<(usize, Option<&[u8]>)> {
        let mut before = 0;
        let (index, value) = self.leaf_for(load, key, |branch, index| before += branch.len_before(index))?.search(key);
        Ok((before + index, value))
    }

    /// Calls `on_branch` with each branch of the path, and with the index of the next page in it.
    fn leaf_for(&self, load: Load, key: &[u8], mut on_branch: impl FnMut(&Branch, usize)) -> PageResult<&Leaf> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return Ok(leaf),
                Node::Branch(branch) => {
                    let index = branch.child_for_key(key);
                    on_branch(branch, index);
                    node = branch.load(load, index)?;
                }
            }
        }
    }

    /// Visits the items in a range of positions until `visit` breaks.
    pub fn scan<'a>(
        &'a self,
        load: Load,
        range: Range<usize>,
        is_reverse: bool,
        visit: &mut dyn FnMut(Item<'a>) -> ControlFlow<()>,
    ) -> PageResult<()> {
        self.root.scan(load, range, is_reverse, visit).map(drop)
    }

    /// A position in `place` must be within the tree.
    pub fn put(&mut self, load: Load, place: Place, item: Item) -> PageResult<()> {
        let end = match place {
            Place::Before(0) => Some(End::Front),
            Place::Before(position) if position == self.len() => Some(End::Back),
            _ => None,
        };
        Arc::make_mut(&mut self.root).put(load, place, end, item)?;
        self.split_root();
        Ok(())
    }

    fn split_root(&mut self) {
        while self.root.is_overfull() {
            let root = Arc::make_mut(&mut self.root);
            *root = Node::Branch(Branch::above(std::mem::take(root)));
        }
    }

    /// Removes a range of positions. Pages that lie wholly inside it are not loaded.
    pub fn remove(&mut self, load: Load, range: Range<usize>) -> PageResult<()> {
        if range.is_empty() {
            return Ok(());
        }
        Arc::make_mut(&mut self.root).remove(load, range, &mut self.removed)?;
        while let Node::Branch(branch) = &*self.root {
            self.root = match branch.child_count() {
                0 => Arc::default(),
                1 => {
                    self.removed.add_slot(branch.slot_of(0));
                    branch.load(load, 0)?.clone()
                }
                _ => break,
            };
        }
        Ok(())
    }
}
