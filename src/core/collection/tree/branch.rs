//! A branch page in memory.
//!
//! Every command works on a clone of its collection, so that a failure leaves the original. Copying all children of
//! each branch on its path would cost more than the rest of the command. A clone therefore keeps sharing them, and
//! lists the few that it has changed as *edits*.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::node::{LEAF_HEAD, Node, Sizes};
use super::{Load, RemovedPages, Store};
use crate::collection::page::{PageId, Reader, Reference, Separator, compare};
use crate::collection::{End, PageError, PageResult};

/// With more changed children than this, a branch copies all of them.
const EDITS_MAX: usize = 3;
/// A page that is less than one part in this many full is merged with a neighbor, if both fit in one.
const SPARSE_DIVISOR: usize = 4;

#[derive(Clone)]
pub struct Branch {
    pub height: u8,
    shared: Arc<Vec<Child>>,
    /// Each is a changed page that takes the place of the child at its index in `shared`, with the same separator.
    edits: Vec<(usize, Child)>,
    sizes: Sizes,
    page_bytes: usize,
}

#[derive(Clone)]
struct Child {
    separator: Separator,
    /// Without changed bytes, unless the page has changed.
    sizes: Sizes,
    /// Zero for a page that was never stored.
    slot: u64,
    page: ChildPage,
}

#[derive(Clone)]
enum ChildPage {
    Unchanged { hash: u64, node: OnceLock<Arc<Node>> },
    Changed(Arc<Node>),
}

impl Branch {
    fn new(height: u8, children: Vec<Child>) -> Branch {
        let mut branch =
            Branch { height, shared: Arc::new(children), edits: vec![], sizes: Sizes::default(), page_bytes: 0 };
        branch.recount();
        branch
    }

    /// A new root, with the parts of the overfull former one as its children.
    pub fn above(root: Node) -> Branch {
        let mut branch = Branch::new(root.height() + 1, vec![Child::new(Separator::default(), root)]);
        branch.split_child(0, None);
        branch
    }

    pub fn decode(height: u8, mut references: Reader) -> PageResult<Branch> {
        let mut children = Vec::with_capacity(references.0.len() / Reference::BYTES + 1);
        while !references.is_empty() {
            let Reference { separator, len, bytes, id: PageId { slot, hash } } = Reference::read(&mut references)?;
            let separator = Separator::new(separator);
            let sizes = Sizes { len, bytes, changed_bytes: 0 };
            children.push(Child { separator, sizes, slot, page: ChildPage::Unchanged { hash, node: OnceLock::new() } });
        }
        Ok(Branch::new(height, children))
    }

    /// Appends the page to `out`. See [`super::Tree::encode`].
    pub fn encode(&self, last_slot: &mut u64, attach: &mut dyn FnMut(u64, Vec<u8>), out: &mut Vec<u8>) {
        out.push(self.height);
        for child in self.children() {
            let id = match &child.page {
                ChildPage::Changed(node) => {
                    let slot = child.slot_or_next(last_slot);
                    let page = node.encode(last_slot, attach);
                    let id = PageId::of(slot, &page);
                    attach(slot, page);
                    id
                }
                ChildPage::Unchanged { hash, .. } => PageId { slot: child.slot, hash: *hash },
            };
            Reference { separator: &child.separator, len: child.sizes.len, bytes: child.sizes.bytes, id }.write(out);
        }
    }

    /// Stores the changed pages below this one.
    pub fn store_pages(&mut self, last_slot: &mut u64, store: Store, buffer: &mut Vec<u8>) {
        let children = self.children_mut();
        for child in children.iter_mut().filter(|child| child.changed().is_some()) {
            child.slot = child.slot_or_next(last_slot);
            let ChildPage::Changed(node) = &mut child.page else { continue };
            let page = match Arc::make_mut(node) {
                Node::Leaf(leaf) => {
                    let page = store(child.slot, [LEAF_HEAD, leaf.entries()]);
                    leaf.share_entries(page.slice(LEAF_HEAD.len()..));
                    page
                }
                Node::Branch(branch) => {
                    branch.store_pages(last_slot, store, buffer);
                    buffer.clear();
                    branch.encode(last_slot, &mut |_, _| unreachable!("its children are stored"), buffer);
                    store(child.slot, [&[], buffer])
                }
            };
            child.page = ChildPage::Unchanged { hash: PageId::of(child.slot, &page).hash, node: node.clone().into() };
            child.sizes.changed_bytes = 0;
        }
        self.sizes.changed_bytes = Reference::BYTES * children.len();
    }

    /// Applies the edits in place, here and below, where no clone shares the children any more.
    pub fn compact(&mut self) {
        let Some(children) = Arc::get_mut(&mut self.shared) else { return };
        for (index, edit) in self.edits.drain(..) {
            // The former child shares its own children with the edit, so it must be dropped first.
            children[index] = edit;
            if let Some(Node::Branch(branch)) = children[index].changed_mut().and_then(Arc::get_mut) {
                branch.compact();
            }
        }
    }

    /// See [`super::Tree::unload_leaves`].
    pub fn unload_leaves(&mut self) -> usize {
        self.compact();
        let Some(children) = Arc::get_mut(&mut self.shared) else { return self.memory() };
        let mut memory = size_of::<Node>() + children.capacity() * size_of::<Child>();
        for child in children {
            match &mut child.page {
                ChildPage::Unchanged { node, .. } if self.height == 1 => drop(node.take()),
                ChildPage::Unchanged { node, .. } => memory += node.get_mut().map_or(0, Node::unload_leaves),
                ChildPage::Changed(node) => memory += Node::unload_leaves(node),
            }
        }
        memory
    }

    pub fn memory(&self) -> usize {
        let loaded = self.children().filter_map(Child::loaded).map(|node| node.memory());
        size_of::<Node>() + self.shared.capacity() * size_of::<Child>() + loaded.sum::<usize>()
    }

    pub fn sizes(&self) -> Sizes {
        self.sizes
    }

    pub fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    pub fn child_count(&self) -> usize {
        self.shared.len()
    }

    #[inline]
    fn child(&self, index: usize) -> &Child {
        self.edits.iter().find(|(at, _)| *at == index).map_or(&self.shared[index], |(_, edit)| edit)
    }

    fn children(&self) -> impl Iterator<Item = &Child> {
        (0..self.child_count()).map(|index| self.child(index))
    }

    /// Copies the children if they are shared. The caller must keep the totals right.
    fn children_mut(&mut self) -> &mut Vec<Child> {
        let children = Arc::make_mut(&mut self.shared);
        for (index, edit) in self.edits.drain(..) {
            children[index] = edit;
        }
        children
    }

    /// Loads the child, and marks it as changed.
    fn child_to_change(&mut self, load: Load, index: usize) -> PageResult<&mut Child> {
        if let Some(position) = self.edits.iter().position(|(at, _)| *at == index) {
            return Ok(&mut self.edits[position].1);
        }
        let page = ChildPage::Changed(self.shared[index].load(load, self.height)?.clone());
        if Arc::strong_count(&self.shared) == 1 || self.edits.len() == EDITS_MAX {
            let child = &mut self.children_mut()[index];
            child.page = page;
            return Ok(child);
        }
        let Child { separator, sizes, slot, .. } = &self.shared[index];
        let edit = Child { separator: separator.clone(), sizes: *sizes, slot: *slot, page };
        self.edits.reserve_exact(1);
        Ok(&mut self.edits.push_mut((index, edit)).1)
    }

    fn recount(&mut self) {
        let mut sizes = Sizes::default();
        let mut page_bytes = 0;
        for child in self.children() {
            sizes.len += child.sizes.len;
            sizes.bytes += child.sizes.bytes;
            sizes.changed_bytes += Reference::BYTES + child.sizes.changed_bytes;
            page_bytes += Reference::BYTES + child.separator.len();
        }
        self.sizes = sizes;
        self.page_bytes = page_bytes;
    }

    pub fn len_of(&self, index: usize) -> usize {
        self.child(index).sizes.len
    }

    pub fn len_before(&self, index: usize) -> usize {
        self.children().take(index).map(|child| child.sizes.len).sum()
    }

    pub fn slot_of(&self, index: usize) -> u64 {
        self.child(index).slot
    }

    pub fn child_for_key(&self, key: &[u8]) -> usize {
        self.shared[1..].partition_point(|child| compare(&child.separator, key).is_le())
    }

    /// The child that has a position, and the position within it. The end belongs to the last child.
    pub fn child_for_position(&self, position: usize) -> (usize, usize) {
        let last = self.child_count() - 1;
        let mut index = 0;
        let mut start = 0;
        if position < self.sizes.len / 2 {
            while index < last && position >= start + self.len_of(index) {
                start += self.len_of(index);
                index += 1;
            }
        } else {
            index = last;
            start = self.sizes.len - self.len_of(last);
            while position < start {
                index -= 1;
                start -= self.len_of(index);
            }
        }
        (index, position - start)
    }

    /// Removes the positions of one child from an end of `range`, which must not be empty. Returns that child, and
    /// those positions within it.
    pub fn take_part(&self, range: &mut Range<usize>, end: End) -> (usize, Range<usize>) {
        if end == End::Front {
            let (index, first) = self.child_for_position(range.start);
            let count = range.len().min(self.len_of(index) - first);
            range.start += count;
            (index, first..first + count)
        } else {
            let (index, last) = self.child_for_position(range.end - 1);
            let count = range.len().min(last + 1);
            range.end -= count;
            (index, last + 1 - count..last + 1)
        }
    }

    #[inline]
    pub fn load(&self, load: Load, index: usize) -> PageResult<&Arc<Node>> {
        self.child(index).load(load, self.height)
    }

    pub fn change(
        &mut self,
        load: Load,
        index: usize,
        change: impl FnOnce(&mut Node) -> PageResult<()>,
    ) -> PageResult<()> {
        let child = self.child_to_change(load, index)?;
        let node = Arc::make_mut(child.changed_mut().expect("the child was marked as changed"));
        change(node)?;
        let new = node.sizes();
        let old = std::mem::replace(&mut child.sizes, new);
        self.sizes.len = self.sizes.len - old.len + new.len;
        self.sizes.bytes = self.sizes.bytes - old.bytes + new.bytes;
        self.sizes.changed_bytes = self.sizes.changed_bytes - old.changed_bytes + new.changed_bytes;
        Ok(())
    }

    pub fn remove_child(&mut self, index: usize, removed: &mut RemovedPages) {
        self.children_mut().remove(index).list_stored_pages(self.height, removed);
        self.recount();
    }

    pub fn list_stored_pages(&self, found: &mut RemovedPages) {
        for child in self.children() {
            child.list_stored_pages(self.height, found);
        }
    }

    /// Returns the right half and its separator.
    pub fn split(&mut self) -> (Separator, Branch) {
        let children = self.children_mut();
        let mut right = children.split_off(children.len() / 2);
        self.recount();
        (std::mem::take(&mut right[0].separator), Branch::new(self.height, right))
    }

    pub fn append(&mut self, separator: Separator, right: &Branch) {
        let children = self.children_mut();
        let first = children.len();
        children.extend(right.children().cloned());
        children[first].separator = separator;
        self.recount();
    }

    /// Splits a changed child until no part is too large. A leaf that has grown at an `end` of a list stays full.
    #[inline]
    pub fn split_child(&mut self, index: usize, end: Option<End>) {
        if self.child(index).changed().is_some_and(|node| node.is_overfull()) {
            self.split_overfull(index, end);
        }
    }

    fn split_overfull(&mut self, first: usize, mut end: Option<End>) {
        let children = self.children_mut();
        let mut index = first;
        let mut last = first;
        while index <= last {
            let child = &mut children[index];
            let Some(node) = child.changed_mut().filter(|node| node.is_overfull()).map(Arc::make_mut) else {
                index += 1;
                continue;
            };
            let (separator, right) = node.split(end.take());
            child.sizes = node.sizes();
            children.insert(index + 1, Child::new(separator, right));
            last += 1;
        }
        for part in children[first..=last].iter_mut().filter_map(Child::changed_mut) {
            if let Node::Leaf(leaf) = Arc::make_mut(part) {
                leaf.reallocate();
            }
        }
        self.recount();
    }

    /// Merges a changed child that has become sparse with a neighbor.
    pub fn merge_child(&mut self, load: Load, index: usize, removed: &mut RemovedPages) -> PageResult<()> {
        if index >= self.child_count() {
            return Ok(());
        }
        let Some(node) = self.child(index).changed() else { return Ok(()) };
        let bytes = node.page_bytes();
        let bytes_max = node.page_bytes_max();
        if bytes >= bytes_max / SPARSE_DIVISOR {
            return Ok(());
        }
        for neighbor in [index + 1, index.wrapping_sub(1)] {
            if neighbor >= self.child_count() {
                continue;
            }
            // The size of a leaf is known without loading it.
            let other_bytes = match self.height {
                1 => self.child(neighbor).sizes.bytes,
                _ => self.load(load, neighbor)?.page_bytes(),
            };
            if bytes + other_bytes > bytes_max {
                continue;
            }
            let right = self.children_mut().remove(index.max(neighbor));
            self.recount();
            removed.add_slot(right.slot);
            let node = right.load(load, self.height)?;
            return self.change(load, index.min(neighbor), |left| {
                left.append(right.separator.clone(), node);
                Ok(())
            });
        }
        Ok(())
    }
}

impl Child {
    fn new(separator: Separator, node: Node) -> Child {
        Child { separator, sizes: node.sizes(), slot: 0, page: ChildPage::Changed(node.into()) }
    }

    fn slot_or_next(&self, last_slot: &mut u64) -> u64 {
        if self.slot != 0 {
            return self.slot;
        }
        *last_slot = last_slot.wrapping_add(1);
        *last_slot
    }

    /// The page, if it has changed.
    fn changed(&self) -> Option<&Arc<Node>> {
        if let ChildPage::Changed(node) = &self.page { Some(node) } else { None }
    }

    fn changed_mut(&mut self) -> Option<&mut Arc<Node>> {
        if let ChildPage::Changed(node) = &mut self.page { Some(node) } else { None }
    }

    fn loaded(&self) -> Option<&Arc<Node>> {
        match &self.page {
            ChildPage::Unchanged { node, .. } => node.get(),
            ChildPage::Changed(node) => Some(node),
        }
    }

    /// Lists this page and those below it.
    fn list_stored_pages(&self, parent_height: u8, found: &mut RemovedPages) {
        match &self.page {
            ChildPage::Unchanged { hash, .. } if parent_height > 1 => {
                found.branches.push(PageId { slot: self.slot, hash: *hash });
            }
            ChildPage::Unchanged { .. } => found.add_slot(self.slot),
            ChildPage::Changed(node) => {
                found.add_slot(self.slot);
                node.list_stored_pages(found);
            }
        }
    }

    #[inline]
    fn load(&self, load: Load, parent_height: u8) -> PageResult<&Arc<Node>> {
        match &self.page {
            ChildPage::Changed(node) => Ok(node),
            ChildPage::Unchanged { node, .. } if let Some(node) = node.get() => Ok(node),
            ChildPage::Unchanged { hash, node } => {
                let read = self.read(load, *hash, parent_height)?;
                Ok(node.get_or_init(|| read))
            }
        }
    }

    fn read(&self, load: Load, hash: u64, parent_height: u8) -> PageResult<Arc<Node>> {
        let node = Node::decode(PageId { slot: self.slot, hash }.verify(load(self.slot)?)?)?;
        let Sizes { len, bytes, .. } = node.sizes();
        if node.height() + 1 != parent_height || len != self.sizes.len || bytes != self.sizes.bytes {
            return Err(PageError::Corrupt);
        }
        Ok(Arc::new(node))
    }
}
