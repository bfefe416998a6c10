//! Writes and deletes the pages of a string.

use bytes::Bytes;

use super::{ABSENT, Directory, LEAF_BYTES, PagedString, Position, StringRoot, TAG, hash_of};
use crate::collection::PageError;
use crate::mutant;

/// Where the pages of strings are written.
pub trait PageSink {
    type Error: From<PageError>;

    /// An empty page deletes the slot.
    fn put_string_page(&mut self, tree: &[u8], slot: u64, page: Bytes) -> Result<(), Self::Error>;
}

pub struct StringWriter<'a, S>(pub &'a mut S);

impl<S: PageSink> StringWriter<'_, S> {
    /// Stores a string in an empty tree, and returns its root.
    pub fn create(&mut self, tree: &[u8], string: &[u8]) -> Result<Bytes, S::Error> {
        let root = self.put_extents(tree, Position::root(string.len()), string)?;
        Ok(StringRoot::encode(string.len(), &root))
    }

    fn put_extents(&mut self, tree: &[u8], position: Position, string: &[u8]) -> Result<Directory, S::Error> {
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
    pub fn update(&mut self, string: &PagedString) -> Result<Bytes, S::Error> {
        let position = Position::root(string.len);
        let mut root = Directory::decode(&string.stored.directory);
        for level in Position::root(string.stored.len).level..position.level {
            let former_root = std::mem::take(&mut root).encode();
            root.children[0] = self.put_page(&string.tree, Position { level, start: 0 }.slot(), &former_root)?;
        }
        self.put_leaves(string, position, &mut root)?;
        Ok(StringRoot::encode(string.len, &root))
    }

    fn put_leaves(
        &mut self,
        string: &PagedString,
        position: Position,
        directory: &mut Directory,
    ) -> Result<(), S::Error> {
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
    pub fn delete(&mut self, string: &PagedString) -> Result<(), S::Error> {
        self.delete_below(string, Position::root(string.stored.len), &Directory::decode(&string.stored.directory))
    }

    fn delete_below(
        &mut self,
        string: &PagedString,
        position: Position,
        directory: &Directory,
    ) -> Result<(), S::Error> {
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
    fn put_page(&mut self, tree: &[u8], slot: u64, content: &[u8]) -> Result<u64, S::Error> {
        if content.is_empty() {
            return Ok(ABSENT);
        }
        let page = [&[TAG], content].concat();
        let hash = hash_of(&page);
        self.0.put_string_page(tree, slot, page.into()).map(|()| hash)
    }

    fn delete_page(&mut self, tree: &[u8], slot: u64, hash: u64) -> Result<(), S::Error> {
        if hash == ABSENT { Ok(()) } else { self.0.put_string_page(tree, slot, Bytes::new()) }
    }
}
