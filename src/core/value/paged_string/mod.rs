//! Large strings, stored so that a command reads and writes only the part that it concerns.
//!
//! A write of the whole string stores *extents*, which are large so that a whole read needs few lookups. A write of a
//! part stores small *leaves*, each of which hides its range of an extent. A range with neither reads as zeros.
//!
//! *Directories* form a radix tree of the pages' hashes, whose root is in the record. A page's position gives its slot.

mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

pub use self::writer::{PageSink, StringWriter};
use super::page_diff::PageLink;
use crate::allowance::{self, BYTES_PER_WORK_UNIT};
use crate::collection::{PageError, PageResult};

/// A longer string is paged when it is written.
pub const INLINE_BYTES_MAX: usize = 8 << 10;
const LEAF_BYTES: usize = 2 << 10;
const FANOUT: usize = 32;
const EXTENT_BYTES: usize = FANOUT * LEAF_BYTES;
/// Starts the root and every page. A collection's root starts with its kind, which is never zero.
const TAG: u8 = 0;
/// The hash of a page that does not exist.
const ABSENT: u64 = 0;

/// Returns the content of a slot.
pub type Load<'a> = &'a dyn Fn(u64) -> PageResult<Option<Bytes>>;

/// Where the pages of strings are read.
pub trait StringPages: Send + Sync {
    fn string_page(&self, tree: &[u8], slot: u64) -> PageResult<Option<Bytes>>;
}

/// The place of a leaf, which has level zero, or of a directory.
#[derive(Clone, Copy)]
struct Position {
    level: u32,
    start: usize,
}

impl Position {
    fn root(len: usize) -> Position {
        let mut root = Position { level: 1, start: 0 };
        while root.range().end < len {
            root.level += 1;
        }
        root
    }

    fn range(self) -> Range<usize> {
        self.start..self.start + LEAF_BYTES * FANOUT.pow(self.level)
    }

    /// The children that overlap a range of the string, each with its index.
    fn children(self, within: &Range<usize>) -> impl Iterator<Item = (usize, Position)> + use<> {
        let span = self.range().len() / FANOUT;
        let first = within.start.saturating_sub(self.start) / span;
        let end = within.end.saturating_sub(self.start).div_ceil(span).min(FANOUT);
        (first..end).map(move |index| (index, Position { level: self.level - 1, start: self.start + index * span }))
    }

    fn slot(self) -> u64 {
        self.start as u64 + u64::from(self.level)
    }

    /// Only a directory of level one has an extent.
    fn extent_slot(self) -> u64 {
        self.start as u64 + 0xff
    }
}

/// Encoded as its hashes, without the absent ones at the end.
#[derive(Default)]
struct Directory {
    extent: u64,
    children: [u64; FANOUT],
}

impl Directory {
    fn decode(bytes: &[u8]) -> Directory {
        let mut hashes = bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        let extent = hashes.next().unwrap_or(ABSENT);
        Directory { extent, children: std::array::from_fn(|_| hashes.next().unwrap_or(ABSENT)) }
    }

    fn encode(&self) -> Vec<u8> {
        let count = self.children.iter().rposition(|hash| *hash != ABSENT).map_or(0, |last| last + 1);
        let mut out = Vec::with_capacity(size_of::<u64>() * (1 + count));
        if count > 0 || self.extent != ABSENT {
            out.put_u64(self.extent);
        }
        for hash in &self.children[..count] {
            out.put_u64(*hash);
        }
        out
    }

    fn load(position: Position, hash: u64, load: Load) -> PageResult<Directory> {
        read_page(position.slot(), hash, load).map(|page| Directory::decode(&page))
    }

    fn links(&self, position: Position) -> Vec<PageLink> {
        let extent = PageLink { height: 0, slot: position.extent_slot(), hash: self.extent };
        let children = position.children(&position.range()).map(|(index, child)| PageLink {
            height: child.level as u8,
            slot: child.slot(),
            hash: self.children[index],
        });
        children.chain([extent]).filter(|link| link.hash != ABSENT).collect()
    }

    /// Copies what the pages below it have of `range` to `out`, which stands for that range.
    fn read(&self, position: Position, range: &Range<usize>, out: &mut [u8], load: Load) -> PageResult<()> {
        if position.children(range).any(|(index, _)| self.children[index] == ABSENT) {
            copy_overlap(&read_page(position.extent_slot(), self.extent, load)?, position.start, out, range.start);
        }
        for (index, child) in position.children(range).filter(|(index, _)| self.children[*index] != ABSENT) {
            let page = read_page(child.slot(), self.children[index], load)?;
            match child.level {
                0 => copy_overlap(&page, child.start, out, range.start),
                _ => Directory::decode(&page).read(child, range, out, load)?,
            }
        }
        Ok(())
    }
}

fn hash_of(page: &[u8]) -> u64 {
    xxh3_64(page).max(ABSENT + 1)
}

/// The page without its tag. An absent one is empty.
fn read_page(slot: u64, hash: u64, load: Load) -> PageResult<Bytes> {
    if hash == ABSENT {
        return Ok(Bytes::new());
    }
    let page = load(slot)?.filter(|page| hash_of(page) == hash).ok_or(PageError::Missing)?;
    Ok(page.slice(1..))
}

/// Verifies the content of a slot, and returns it with its links.
pub(super) fn open_page(link: PageLink, found: Option<Bytes>) -> PageResult<(Bytes, Vec<PageLink>)> {
    let page = found.filter(|page| hash_of(page) == link.hash).ok_or(PageError::Missing)?;
    if link.height == 0 {
        return Ok((page, vec![]));
    }
    let position = Position { level: link.height.into(), start: link.slot as usize - usize::from(link.height) };
    let links = Directory::decode(&page[1..]).links(position);
    Ok((page, links))
}

/// Both slices are parts of the string, at the given offsets.
fn copy_overlap(from: &[u8], from_start: usize, to: &mut [u8], to_start: usize) {
    let start = from_start.max(to_start);
    let end = (from_start + from.len()).min(to_start + to.len());
    if start < end {
        to[start - to_start..end - to_start].copy_from_slice(&from[start - from_start..end - from_start]);
    }
}

/// The value of a paged string's record.
#[derive(Clone)]
pub struct StringRoot {
    pub len: usize,
    directory: Bytes,
}

impl StringRoot {
    /// `None` for the root of a collection.
    pub fn decode(root: &Bytes) -> Option<StringRoot> {
        let (len, directory) = root.strip_prefix(&[TAG])?.split_first_chunk()?;
        Some(StringRoot { len: u64::from_be_bytes(*len) as usize, directory: root.slice_ref(directory) })
    }

    fn encode(len: usize, directory: &Directory) -> Bytes {
        [&[TAG][..], &(len as u64).to_be_bytes(), &directory.encode()].concat().into()
    }

    pub fn read_whole(&self, load: Load) -> PageResult<Bytes> {
        let directory = Directory::decode(&self.directory);
        if directory.children == [ABSENT; FANOUT] {
            let extent = read_page(Position::root(self.len).extent_slot(), directory.extent, load)?;
            if extent.len() == self.len {
                return Ok(extent);
            }
        }
        self.read(0..self.len, load).map(Bytes::from)
    }

    /// The range may exceed the string, which continues with zeros.
    fn read(&self, range: Range<usize>, load: Load) -> PageResult<Vec<u8>> {
        allowance::spend(range.len() / BYTES_PER_WORK_UNIT)?;
        let mut out = vec![0; range.len()];
        Directory::decode(&self.directory).read(Position::root(self.len), &range, &mut out, load)?;
        Ok(out)
    }

    pub(super) fn links(&self) -> Vec<PageLink> {
        Directory::decode(&self.directory).links(Position::root(self.len))
    }

    /// The slots in which the string may have extents.
    pub fn extent_slots(&self) -> impl Iterator<Item = u64> + use<> {
        (0..self.len).step_by(EXTENT_BYTES).map(|start| Position { level: 1, start }.extent_slot())
    }
}

/// A stored string and the changes of one transaction. Cloning is cheap.
#[derive(Clone)]
pub struct PagedString {
    pages: Arc<dyn StringPages>,
    /// Identifies the string's pages among those of all strings.
    tree: Bytes,
    stored: StringRoot,
    len: usize,
    /// The changed leaves, by their offsets.
    leaves: Arc<BTreeMap<usize, Bytes>>,
}

impl PagedString {
    pub fn new(pages: Arc<dyn StringPages>, tree: Bytes, stored: StringRoot) -> PagedString {
        PagedString { pages, tree, len: stored.len, stored, leaves: Arc::default() }
    }

    /// The length of the string.
    pub fn bytes(&self) -> usize {
        self.len
    }

    pub fn changed_bytes(&self) -> usize {
        self.leaves.len() * LEAF_BYTES
    }

    /// Equal fingerprints mean equal contents. `None` while the string has changes that are not stored.
    pub fn fingerprint(&self) -> Option<u128> {
        self.leaves.is_empty().then(|| xxh3_128_with_seed(&self.stored.directory, self.len as u64))
    }

    pub fn read_whole(&self) -> PageResult<Bytes> {
        if self.leaves.is_empty() { self.stored.read_whole(&self.loader()) } else { self.read(0..self.len) }
    }

    pub fn read(&self, range: Range<usize>) -> PageResult<Bytes> {
        let mut out = self.stored.read(range.clone(), &self.loader())?;
        for (start, leaf) in self.leaves.range(leaf_start(range.start)..range.end) {
            copy_overlap(leaf, *start, &mut out, range.start);
        }
        Ok(out.into())
    }

    /// Extends the string if necessary. After an error it must be dropped.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) -> PageResult<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = offset + bytes.len();
        self.len = self.len.max(end);
        let range = leaf_start(offset)..end.next_multiple_of(LEAF_BYTES).min(self.len);
        let mut changed = Vec::from(self.read(range.clone())?);
        copy_overlap(bytes, offset, &mut changed, range.start);
        let leaves = changed.chunks(LEAF_BYTES).map(Bytes::copy_from_slice);
        Arc::make_mut(&mut self.leaves).extend(range.step_by(LEAF_BYTES).zip(leaves));
        Ok(())
    }

    fn loader(&self) -> impl Fn(u64) -> PageResult<Option<Bytes>> {
        |slot| self.pages.string_page(&self.tree, slot)
    }
}

fn leaf_start(offset: usize) -> usize {
    offset - offset % LEAF_BYTES
}

impl fmt::Debug for PagedString {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "string of {} bytes", self.len)
    }
}
