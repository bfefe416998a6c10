//! A copy-on-write B+tree that counts its elements, so it finds them by key and by position.
//!
//! Pages are loaded when an operation first needs them. A clone shares all of them. After an error the tree may be
//! half changed and must be dropped.

use std::ops::{ControlFlow, Range};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::page::{self, Item, Leaf, PageId, Reference, Separator};
use super::{PageError, PageResult};

/// A write replicates one page of each level. Smaller pages make that cheaper and the tree taller.
const LEAF_BYTES_MAX: usize = 2048;
const BRANCH_BYTES_MAX: usize = 1024;
/// A branch with long separators still has this many children before it splits.
const BRANCH_CHILDREN_MIN: usize = 4;
/// A page that is less than one part in this many full is merged with a neighbor, if both fit in one.
const SPARSE_DIVISOR: usize = 4;

/// Returns the current content of a slot.
pub type Load<'a> = &'a dyn Fn(u64) -> PageResult<Option<Bytes>>;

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
    /// The stored branches that have been removed with everything below them.
    removed: Vec<PageId>,
}

#[derive(Clone)]
enum Node {
    Leaf(Leaf),
    Branch { height: u8, children: Vec<Child> },
}

#[derive(Clone)]
struct Child {
    separator: Separator,
    len: usize,
    bytes: usize,
    /// Zero for a page that was never stored.
    slot: u64,
    /// `None` if the page has changed. It is then loaded.
    hash: Option<u64>,
    /// See [`Tree::changed_bytes`].
    changed_bytes: usize,
    node: OnceLock<Arc<Node>>,
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::new(Node::Leaf(Leaf::default()))
    }
}

impl Tree {
    fn new(root: Node) -> Tree {
        Tree { root: Arc::new(root), removed: vec![] }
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
        self.root.list_stored_branches(&mut self.removed);
        self.root = Tree::from_items(items, true).root;
    }

    /// Returns the root page, and calls `attach` with each changed page. New pages take slots after `last_slot`.
    pub fn encode(&self, last_slot: &mut u64, attach: &mut dyn FnMut(u64, Vec<u8>)) -> Vec<u8> {
        self.root.encode(last_slot, attach)
    }

    pub fn len(&self) -> usize {
        self.root.len()
    }

    /// The encoded size of all items.
    pub fn bytes(&self) -> usize {
        self.root.bytes()
    }

    /// The size of the root and of the pages that have changed.
    pub fn changed_bytes(&self) -> usize {
        self.root.changed_bytes()
    }

    pub fn removed_branches(&self) -> &[PageId] {
        &self.removed
    }

    pub fn is_paged(&self) -> bool {
        matches!(*self.root, Node::Branch { .. })
    }

    /// The position of `key` or of its successor, and the value if the key is present.
    pub fn search(&self, load: Load, key: &[u8]) -> PageResult<(usize, Option<&[u8]>)> {
        let (mut node, mut before) = (&*self.root, 0);
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let (index, value) = leaf.search(key);
                    return Ok((before + index, value));
                }
                Node::Branch { height, children } => {
                    let index = child_for_key(children, key);
                    before += children[..index].iter().map(|child| child.len).sum::<usize>();
                    node = children[index].load(load, *height)?;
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
        Arc::make_mut(&mut self.root).put(load, place, item)?;
        self.split_root();
        Ok(())
    }

    fn split_root(&mut self) {
        let root = Arc::make_mut(&mut self.root);
        while root.is_overfull() {
            let height = root.height() + 1;
            let mut children =
                vec![Child::new(Separator::default(), std::mem::replace(root, Node::Leaf(Leaf::default())))];
            split_child(&mut children, 0);
            *root = Node::Branch { height, children };
        }
    }

    /// Removes a range of positions. Pages that lie wholly inside it are not loaded.
    pub fn remove(&mut self, load: Load, range: Range<usize>) -> PageResult<()> {
        if range.is_empty() {
            return Ok(());
        }
        Arc::make_mut(&mut self.root).remove(load, range, &mut self.removed)?;
        while let Node::Branch { height, children } = &*self.root {
            self.root = match &children[..] {
                [] => Tree::default().root,
                [only] => only.load(load, *height)?.clone(),
                _ => break,
            };
        }
        Ok(())
    }
}

impl Node {
    fn decode(page: Bytes) -> PageResult<Node> {
        let (height, mut reader) = page::open(&page)?;
        if height == 0 {
            return Leaf::decode(page.slice_ref(reader.0)).map(Node::Leaf);
        }
        let mut children = Vec::with_capacity(page.len() / Reference::BYTES + 1);
        while !reader.is_empty() {
            let Reference { separator, len, bytes, id: PageId { slot, hash } } = Reference::read(&mut reader)?;
            let (separator, node) = (Separator::new(separator), OnceLock::new());
            children.push(Child { separator, len, bytes, slot, hash: Some(hash), changed_bytes: 0, node });
        }
        Ok(Node::Branch { height, children })
    }

    fn encode(&self, last_slot: &mut u64, attach: &mut dyn FnMut(u64, Vec<u8>)) -> Vec<u8> {
        let (height, children) = match self {
            Node::Leaf(leaf) => return [&[0][..], leaf.entries()].concat(),
            Node::Branch { height, children } => (*height, children),
        };
        let mut out = Vec::with_capacity(self.page_bytes() + BRANCH_BYTES_MAX / 4);
        out.push(height);
        for Child { separator, len, bytes, slot, hash, node, .. } in children {
            let id = match (hash, node.get()) {
                (None, Some(node)) => {
                    *last_slot = last_slot.wrapping_add(u64::from(*slot == 0));
                    let slot = if *slot == 0 { *last_slot } else { *slot };
                    let page = node.encode(last_slot, attach);
                    let id = PageId::of(slot, &page);
                    attach(slot, page);
                    id
                }
                _ => PageId { slot: *slot, hash: hash.unwrap_or_default() },
            };
            Reference { separator, len: *len, bytes: *bytes, id }.write(&mut out);
        }
        out
    }

    fn height(&self) -> u8 {
        if let Node::Branch { height, .. } = self { *height } else { 0 }
    }

    fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len(),
            Node::Branch { children, .. } => children.iter().map(|child| child.len).sum(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.entries().len(),
            Node::Branch { children, .. } => children.iter().map(|child| child.bytes).sum(),
        }
    }

    /// The approximate size of this page alone.
    fn page_bytes(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.entries().len(),
            Node::Branch { children, .. } => children.iter().map(|c| Reference::BYTES + c.separator.len()).sum(),
        }
    }

    fn changed_bytes(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.entries().len(),
            Node::Branch { children, .. } => children.iter().map(|child| Reference::BYTES + child.changed_bytes).sum(),
        }
    }

    fn list_stored_branches(&self, found: &mut Vec<PageId>) {
        if let Node::Branch { height, children } = self {
            children.iter().for_each(|child| child.list_stored_branches(*height, found));
        }
    }

    fn page_bytes_max(&self) -> usize {
        if self.height() == 0 { LEAF_BYTES_MAX } else { BRANCH_BYTES_MAX }
    }

    fn is_overfull(&self) -> bool {
        let can_split = match self {
            Node::Leaf(leaf) => leaf.len() > 1,
            Node::Branch { children, .. } => children.len() > BRANCH_CHILDREN_MIN,
        };
        can_split && self.page_bytes() > self.page_bytes_max()
    }

    /// Returns the right half and its separator.
    fn split(&mut self) -> (Separator, Node) {
        match self {
            Node::Leaf(leaf) => {
                let (separator, right) = leaf.split();
                (separator, Node::Leaf(right))
            }
            Node::Branch { height, children } => {
                let mut right = children.split_off(children.len() / 2);
                (std::mem::take(&mut right[0].separator), Node::Branch { height: *height, children: right })
            }
        }
    }

    /// The inverse of [`Node::split`]. Both nodes have the same height.
    fn append(&mut self, separator: Separator, right: &Node) {
        match (self, right) {
            (Node::Leaf(left), Node::Leaf(right)) => left.append(right),
            (Node::Branch { children, .. }, Node::Branch { children: right, .. }) => {
                let first = children.len();
                children.extend_from_slice(right);
                children[first].separator = separator;
            }
            _ => unreachable!("a child's height is checked when it is loaded"),
        }
    }

    fn scan<'a>(
        &'a self,
        load: Load,
        range: Range<usize>,
        is_reverse: bool,
        visit: &mut dyn FnMut(Item<'a>) -> ControlFlow<()>,
    ) -> PageResult<ControlFlow<()>> {
        let (height, children) = match self {
            Node::Leaf(leaf) => {
                let mut items = leaf.items().skip(range.start).take(range.len());
                return Ok(match is_reverse {
                    true => items.collect::<Vec<_>>().into_iter().rev().try_for_each(visit),
                    false => items.try_for_each(visit),
                });
            }
            Node::Branch { height, children } => (*height, children),
        };
        let mut parts = overlaps(children, range);
        if is_reverse {
            parts.reverse();
        }
        for (index, part) in parts {
            if children[index].load(load, height)?.scan(load, part, is_reverse, visit)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn put(&mut self, load: Load, place: Place, item: Item) -> PageResult<()> {
        match self {
            Node::Leaf(leaf) => {
                let (index, is_replaced) = match place {
                    Place::Sorted => {
                        let (index, old) = leaf.search(item.key);
                        (index, old.is_some())
                    }
                    Place::Before(index) => (index, false),
                    Place::At(index) => (index, true),
                };
                leaf.splice(index, is_replaced.into(), Some(item));
            }
            Node::Branch { height, children } => {
                let (index, place) = match place {
                    Place::Sorted => (child_for_key(children, item.key), place),
                    Place::Before(position) | Place::At(position) => {
                        let (index, rest) = child_for_position(children, position);
                        (index, if matches!(place, Place::At(_)) { Place::At(rest) } else { Place::Before(rest) })
                    }
                };
                children[index].change(load, *height, |node| node.put(load, place, item))?;
                split_child(children, index);
            }
        }
        Ok(())
    }

    fn remove(&mut self, load: Load, range: Range<usize>, removed: &mut Vec<PageId>) -> PageResult<()> {
        let (height, children) = match self {
            Node::Leaf(leaf) => {
                leaf.splice(range.start, range.len(), None);
                return Ok(());
            }
            Node::Branch { height, children } => (*height, children),
        };
        let parts = overlaps(children, range);
        let Some(&(first, _)) = parts.first() else { return Ok(()) };
        for (index, part) in parts.into_iter().rev() {
            if part.len() == children[index].len {
                children.remove(index).list_stored_branches(height, removed);
            } else {
                children[index].change(load, height, |node| node.remove(load, part, removed))?;
            }
        }
        // At most two children have shrunk, and they are now adjacent.
        merge_child(load, height, children, first + 1)?;
        merge_child(load, height, children, first)
    }
}

impl Child {
    fn new(separator: Separator, node: Node) -> Child {
        let (len, bytes, changed_bytes) = (node.len(), node.bytes(), node.changed_bytes());
        Child { separator, len, bytes, slot: 0, hash: None, changed_bytes, node: Arc::new(node).into() }
    }

    /// Lists the topmost branches that are unchanged, starting with this page.
    fn list_stored_branches(&self, parent_height: u8, found: &mut Vec<PageId>) {
        match self.hash {
            Some(hash) => found.extend((parent_height > 1).then_some(PageId { slot: self.slot, hash })),
            None => self.node.get().into_iter().for_each(|node| node.list_stored_branches(found)),
        }
    }

    fn load(&self, load: Load, parent_height: u8) -> PageResult<&Arc<Node>> {
        if let Some(node) = self.node.get() {
            return Ok(node);
        }
        let id = PageId { slot: self.slot, hash: self.hash.unwrap_or_default() };
        let node = Node::decode(id.verify(load(id.slot)?)?)?;
        if (node.height() + 1, node.len(), node.bytes()) != (parent_height, self.len, self.bytes) {
            return Err(PageError::Corrupt);
        }
        Ok(self.node.get_or_init(|| Arc::new(node)))
    }

    fn change<T>(
        &mut self,
        load: Load,
        parent_height: u8,
        change: impl FnOnce(&mut Node) -> PageResult<T>,
    ) -> PageResult<T> {
        self.load(load, parent_height)?;
        let node = Arc::make_mut(self.node.get_mut().ok_or(PageError::Corrupt)?);
        let result = change(node)?;
        (self.len, self.bytes, self.changed_bytes, self.hash) = (node.len(), node.bytes(), node.changed_bytes(), None);
        Ok(result)
    }

    /// The page, if it has changed.
    fn changed(&mut self) -> Option<&mut Arc<Node>> {
        self.node.get_mut().filter(|_| self.hash.is_none())
    }
}

fn child_for_key(children: &[Child], key: &[u8]) -> usize {
    children[1..].partition_point(|child| *child.separator <= *key)
}

/// The child that has a position, and the position within it. The end belongs to the last child.
fn child_for_position(children: &[Child], mut position: usize) -> (usize, usize) {
    let mut index = 0;
    while index + 1 < children.len() && position >= children[index].len {
        position -= children[index].len;
        index += 1;
    }
    (index, position)
}

/// The children that overlap a range of positions, each with its own part of the range.
fn overlaps(children: &[Child], range: Range<usize>) -> Vec<(usize, Range<usize>)> {
    let mut end = 0;
    let parts = children.iter().enumerate().filter_map(|(index, child)| {
        let start = end;
        end += child.len;
        let part = range.start.max(start)..range.end.min(end);
        (!part.is_empty()).then(|| (index, part.start - start..part.end - start))
    });
    parts.collect()
}

/// Splits a changed child until no part is too large.
fn split_child(children: &mut Vec<Child>, first: usize) {
    let (mut index, mut end) = (first, first + 1);
    while index < end {
        let child = &mut children[index];
        let Some(node) = child.changed().filter(|node| node.is_overfull()).map(Arc::make_mut) else {
            index += 1;
            continue;
        };
        let (separator, right) = node.split();
        let right = Child::new(separator, right);
        (child.len, child.bytes) = (child.len - right.len, child.bytes - right.bytes);
        child.changed_bytes -= right.changed_bytes;
        children.insert(index + 1, right);
        end += 1;
    }
    if end > first + 1 {
        for part in children[first..end].iter_mut().filter_map(Child::changed) {
            if let Node::Leaf(leaf) = Arc::make_mut(part) {
                leaf.reallocate();
            }
        }
    }
}

/// Merges a changed child that has become sparse with a neighbor.
fn merge_child(load: Load, height: u8, children: &mut Vec<Child>, index: usize) -> PageResult<()> {
    let Some(node) = children.get_mut(index).and_then(Child::changed) else { return Ok(()) };
    let (bytes, bytes_max) = (node.page_bytes(), node.page_bytes_max());
    if bytes >= bytes_max / SPARSE_DIVISOR {
        return Ok(());
    }
    for neighbor in [index + 1, index.wrapping_sub(1)] {
        let Some(other) = children.get(neighbor) else { continue };
        // The size of a leaf is known without loading it.
        let other_bytes = if height == 1 { other.bytes } else { other.load(load, height)?.page_bytes() };
        if bytes + other_bytes <= bytes_max {
            let right = children.remove(index.max(neighbor));
            let node = right.load(load, height)?;
            return children[index.min(neighbor)].change(load, height, |left| {
                left.append(right.separator.clone(), node);
                Ok(())
            });
        }
    }
    Ok(())
}
