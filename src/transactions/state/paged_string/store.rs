//! Writes and deletes the pages of a string.

use bytes::Bytes;
use kv_core::mutant;

use super::{ABSENT, Directory, LEAF_BYTES, PagedString, Position, StringRoot, TAG, hash_of};
use crate::state::{Abort, Transaction, keys};

impl Transaction {
    /// Stores a string in an empty tree, and returns its root.
    pub(in crate::state) fn create_string(&mut self, tree: u64, string: &[u8]) -> Result<Bytes, Abort> {
        let tree = keys::tree(self.header.namespace, tree);
        let root = self.put_extents(&tree, Position::root(string.len()), string)?;
        Ok(StringRoot::encode(string.len(), &root))
    }

    fn put_extents(&mut self, tree: &[u8], position: Position, string: &[u8]) -> Result<Directory, Abort> {
        let mut directory = Directory::default();
        let range = position.start..position.range().end.min(string.len());
        if position.level > 1 {
            for (index, child) in position.children(&range) {
                let page = self.put_extents(tree, child, string)?.encode();
                directory.children[index] = self.put_page(tree, child.slot(), &page)?;
            }
        } else if string[range.clone()].chunks(LEAF_BYTES).any(|part| *part != [0; LEAF_BYTES][..part.len()]) {
            directory.extent = self.put_page(tree, position.extent_slot(), &string[range])?;
        }
        Ok(directory)
    }

    /// Stores the changes of a string, and returns its root.
    pub(in crate::state) fn update_string(&mut self, string: &PagedString) -> Result<Bytes, Abort> {
        let position = Position::root(string.len);
        let mut root = Directory::decode(&string.stored.directory);
        for level in Position::root(string.stored.len).level..position.level {
            let former_root = std::mem::take(&mut root).encode();
            root.children[0] = self.put_page(&string.tree, Position { level, start: 0 }.slot(), &former_root)?;
        }
        self.put_leaves(string, position, &mut root)?;
        Ok(StringRoot::encode(string.len, &root))
    }

    fn put_leaves(&mut self, string: &PagedString, position: Position, directory: &mut Directory) -> Result<(), Abort> {
        let mut rest = position.range();
        while let Some((start, leaf)) = string.leaves.range(rest.clone()).next()
            && let Some((index, child)) = position.children(&(*start..rest.end)).next()
        {
            directory.children[index] = if child.level == 0 {
                self.put_page(&string.tree, child.slot(), leaf)?
            } else {
                let mut below = Directory::load(child, directory.children[index], &string.loader())?;
                self.put_leaves(string, child, &mut below)?;
                self.put_page(&string.tree, child.slot(), &below.encode())?
            };
            rest.start = child.range().end;
        }
        let is_hidden = position.children(&(0..string.len)).all(|(index, _)| directory.children[index] != ABSENT);
        if is_hidden || mutant!(DropVisibleExtent) {
            self.delete_page(&string.tree, position.extent_slot(), std::mem::take(&mut directory.extent))?;
        }
        Ok(())
    }

    /// Reads only the directories.
    pub(in crate::state) fn delete_string(&mut self, string: &PagedString) -> Result<(), Abort> {
        self.delete_below(string, Position::root(string.stored.len), &Directory::decode(&string.stored.directory))
    }

    fn delete_below(&mut self, string: &PagedString, position: Position, directory: &Directory) -> Result<(), Abort> {
        for (index, child) in position.children(&(0..string.stored.len)) {
            let hash = directory.children[index];
            if child.level > 0 {
                self.delete_below(string, child, &Directory::load(child, hash, &string.loader())?)?;
            }
            self.delete_page(&string.tree, child.slot(), hash)?;
        }
        self.delete_page(&string.tree, position.extent_slot(), directory.extent)
    }

    /// Returns the page's hash.
    fn put_page(&mut self, tree: &[u8], slot: u64, content: &[u8]) -> Result<u64, Abort> {
        if content.is_empty() {
            return Ok(ABSENT);
        }
        let page = [&[TAG], content].concat();
        let hash = hash_of(&page);
        self.put(keys::page(tree, slot), page.into()).map(|()| hash)
    }

    fn delete_page(&mut self, tree: &[u8], slot: u64, hash: u64) -> Result<(), Abort> {
        if hash == ABSENT { Ok(()) } else { self.put(keys::page(tree, slot), Bytes::new()) }
    }
}
