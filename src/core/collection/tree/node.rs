//! A page of a tree in memory.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::branch::Branch;
use super::{Load, Place, RemovedPages};
use crate::collection::page::{self, Item, Leaf, Separator};
use crate::collection::{End, PageResult};

/// A write replicates one page of each level. Smaller pages make that cheaper and the tree taller.
const LEAF_BYTES_MAX: usize = 2048;
const BRANCH_BYTES_MAX: usize = 1024;
/// A branch with long separators still has this many children before it splits.
const BRANCH_CHILDREN_MIN: usize = 4;
/// The first byte of a leaf page is its height.
pub const LEAF_HEAD: &[u8] = &[0];

#[derive(Clone)]
pub enum Node {
    Leaf(Leaf),
    Branch(Branch),
}

/// The totals of a page and of those below it.
#[derive(Clone, Copy, Default)]
pub struct Sizes {
    pub len: usize,
    pub bytes: usize,
    /// See [`super::Tree::changed_bytes`].
    pub changed_bytes: usize,
}

impl Default for Node {
    fn default() -> Node {
        Node::Leaf(Leaf::default())
    }
}

impl Node {
    pub fn decode(page: Bytes) -> PageResult<Node> {
        match page::open(&page)? {
            (0, entries) => Leaf::decode(page.slice_ref(entries.0)).map(Node::Leaf),
            (height, references) => Branch::decode(height, references).map(Node::Branch),
        }
    }

    pub fn encode(&self, last_slot: &mut u64, attach: &mut dyn FnMut(u64, Vec<u8>)) -> Vec<u8> {
        match self {
            Node::Leaf(leaf) => [LEAF_HEAD, leaf.entries()].concat(),
            Node::Branch(branch) => {
                let mut page = Vec::with_capacity(branch.page_bytes() + BRANCH_BYTES_MAX / 4);
                branch.encode(last_slot, attach, &mut page);
                page
            }
        }
    }

    pub fn height(&self) -> u8 {
        if let Node::Branch(branch) = self { branch.height } else { 0 }
    }

    pub fn sizes(&self) -> Sizes {
        match self {
            Node::Leaf(leaf) => {
                Sizes { len: leaf.len(), bytes: leaf.entries().len(), changed_bytes: leaf.entries().len() }
            }
            Node::Branch(branch) => branch.sizes(),
        }
    }

    /// The approximate size of this page alone.
    pub fn page_bytes(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.entries().len(),
            Node::Branch(branch) => branch.page_bytes(),
        }
    }

    pub fn page_bytes_max(&self) -> usize {
        if self.height() == 0 { LEAF_BYTES_MAX } else { BRANCH_BYTES_MAX }
    }

    pub fn is_overfull(&self) -> bool {
        let can_split = match self {
            Node::Leaf(leaf) => leaf.len() > 1,
            Node::Branch(branch) => branch.child_count() > BRANCH_CHILDREN_MIN,
        };
        can_split && self.page_bytes() > self.page_bytes_max()
    }

    pub fn list_stored_pages(&self, found: &mut RemovedPages) {
        if let Node::Branch(branch) = self {
            branch.list_stored_pages(found);
        }
    }

    /// See [`super::Tree::unload_leaves`].
    pub fn unload_leaves(node: &mut Arc<Node>) -> usize {
        match Arc::get_mut(node) {
            Some(Node::Branch(branch)) => branch.unload_leaves(),
            _ => node.memory(),
        }
    }

    /// With the loaded pages below it.
    pub fn memory(&self) -> usize {
        match self {
            Node::Leaf(leaf) => size_of::<Node>() + leaf.entries().len(),
            Node::Branch(branch) => branch.memory(),
        }
    }

    /// Returns the right part and its separator. A leaf splits off only its item at `end`, if that is given.
    pub fn split(&mut self, end: Option<End>) -> (Separator, Node) {
        match self {
            Node::Leaf(leaf) => {
                let (separator, right) = leaf.split(end);
                (separator, Node::Leaf(right))
            }
            Node::Branch(branch) => {
                let (separator, right) = branch.split();
                (separator, Node::Branch(right))
            }
        }
    }

    /// The inverse of [`Node::split`]. Both nodes have the same height.
    pub fn append(&mut self, separator: Separator, right: &Node) {
        match (self, right) {
            (Node::Leaf(left), Node::Leaf(right)) => left.append(right),
            (Node::Branch(left), Node::Branch(right)) => left.append(separator, right),
            _ => unreachable!("a child's height is checked when it is loaded"),
        }
    }

    pub fn scan<'a>(
        &'a self,
        load: Load,
        range: Range<usize>,
        is_reverse: bool,
        visit: &mut dyn FnMut(Item<'a>) -> ControlFlow<()>,
    ) -> PageResult<ControlFlow<()>> {
        let branch = match self {
            Node::Leaf(leaf) => {
                let mut items = leaf.items().skip(range.start).take(range.len());
                return Ok(match is_reverse && range.len() > 1 {
                    true => items.collect::<Vec<_>>().into_iter().rev().try_for_each(visit),
                    false => items.try_for_each(visit),
                });
            }
            Node::Branch(branch) => branch,
        };
        let mut rest = range.start..range.end.min(branch.sizes().len);
        while !rest.is_empty() {
            let (index, part) = branch.take_part(&mut rest, if is_reverse { End::Back } else { End::Front });
            if branch.load(load, index)?.scan(load, part, is_reverse, visit)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// `end` is set if the item becomes the first or last of a list.
    pub fn put(&mut self, load: Load, place: Place, end: Option<End>, item: Item) -> PageResult<()> {
        match self {
            Node::Leaf(leaf) => match place {
                Place::Sorted => leaf.put_sorted(item),
                Place::Before(index) => leaf.splice(index, 0, Some(item)),
                Place::At(index) => leaf.splice(index, 1, Some(item)),
            },
            Node::Branch(branch) => {
                let (index, place) = match place {
                    Place::Sorted => (branch.child_for_key(item.key), place),
                    Place::Before(position) | Place::At(position) => {
                        let (index, rest) = branch.child_for_position(position);
                        (index, if matches!(place, Place::At(_)) { Place::At(rest) } else { Place::Before(rest) })
                    }
                };
                branch.change(load, index, |node| node.put(load, place, end, item))?;
                branch.split_child(index, end);
            }
        }
        Ok(())
    }

    pub fn remove(&mut self, load: Load, range: Range<usize>, removed: &mut RemovedPages) -> PageResult<()> {
        let branch = match self {
            Node::Leaf(leaf) => {
                leaf.splice(range.start, range.len(), None);
                return Ok(());
            }
            Node::Branch(branch) => branch,
        };
        let mut rest = range.start..range.end.min(branch.sizes().len);
        let mut first = None;
        // From the back, so that the positions in `rest` stay valid.
        while !rest.is_empty() {
            let (index, part) = branch.take_part(&mut rest, End::Back);
            first = Some(index);
            if part.len() == branch.len_of(index) {
                branch.remove_child(index, removed);
            } else {
                branch.change(load, index, |node| node.remove(load, part, removed))?;
            }
        }
        let Some(first) = first else { return Ok(()) };
        // At most two children have shrunk, and they are now adjacent.
        branch.merge_child(load, first + 1, removed)?;
        branch.merge_child(load, first, removed)
    }
}
