//! The byte format of tree pages. `docs/internals/formats.md` describes it.

use std::cmp::Ordering;
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{End, PageError, PageResult};

/// No valid tree is this tall. It bounds recursion on untrusted input.
const HEIGHT_MAX: u8 = 40;
/// A leaf up to this size loses its first items without a copy, and so keeps their memory.
const SLICED_BYTES_MAX: usize = 2048;
/// Keeps sums of counts and sizes from overflowing.
const SIZE_MAX: u64 = 2 * super::BYTES_MAX;

#[inline(always)]
pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub fn join_numbers(numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(size_of_val(numbers) + rest.len());
    numbers.iter().for_each(|number| put_number(&mut out, *number));
    out.extend_from_slice(rest);
    out
}

pub fn split_numbers<const N: usize>(bytes: &[u8]) -> PageResult<([u64; N], &[u8])> {
    let (mut reader, mut numbers) = (Reader(bytes), [0; N]);
    for number in &mut numbers {
        *number = reader.number()?;
    }
    Ok((numbers, reader.0))
}

/// Reads LEB128 numbers and length-prefixed strings.
#[derive(Clone, Copy)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline(always)]
    pub fn byte(&mut self) -> PageResult<u8> {
        self.0.split_off_first().copied().ok_or(PageError::Corrupt)
    }

    #[inline(always)]
    pub fn number(&mut self) -> PageResult<u64> {
        let Some((number, rest)) = split_number(self.0) else { return Err(PageError::Corrupt) };
        self.0 = rest;
        Ok(number)
    }

    /// A number that is small enough for sums not to overflow.
    #[inline(always)]
    pub fn size(&mut self) -> PageResult<usize> {
        u32::try_from(self.number()?).map(|size| size as usize).map_err(|_| PageError::Corrupt)
    }

    #[inline(always)]
    pub fn take(&mut self, length: usize) -> PageResult<&'a [u8]> {
        let Some(taken) = self.0.split_off(..length) else { return Err(PageError::Corrupt) };
        Ok(taken)
    }

    #[inline(always)]
    pub fn string(&mut self) -> PageResult<&'a [u8]> {
        let length = self.size()?;
        self.take(length)
    }
}

/// The number at the start of `bytes`, and the rest. Loops use this instead of a [`Reader`], whose errors cost more.
#[inline(always)]
fn split_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    match *bytes {
        [low @ ..0x80, ref rest @ ..] => Some((low.into(), rest)),
        [low, high @ ..0x80, ref rest @ ..] => Some((u64::from(low & 0x7f) | u64::from(high) << 7, rest)),
        _ => long_number(bytes).map(|(number, length)| (number, &bytes[length..])),
    }
}

#[inline(always)]
fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = split_number(bytes)?;
    rest.split_at_checked(length.try_into().ok()?)
}

/// The number at the start of `bytes`, and its length.
#[cold]
fn long_number(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut number = 0;
    for (index, byte) in bytes.iter().take(u64::BITS.div_ceil(7) as usize).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            return Some((number, index + 1));
        }
    }
    None
}

/// Like `left.cmp(right)`. Most keys differ in their first bytes, which is quicker to find out than a call of `memcmp`.
#[inline(always)]
pub fn compare(left: &[u8], right: &[u8]) -> Ordering {
    if let Some((left, right)) = left.first_chunk().zip(right.first_chunk())
        && left != right
    {
        return u64::from_be_bytes(*left).cmp(&u64::from_be_bytes(*right));
    }
    for (left, right) in left.iter().zip(right).take(size_of::<u32>()) {
        if left != right {
            return left.cmp(right);
        }
    }
    left.cmp(right)
}

/// Splits a page into its height, which is 0 for a leaf, and its entries.
pub fn open(page: &[u8]) -> PageResult<(u8, Reader<'_>)> {
    let mut reader = Reader(page);
    let height = reader.byte()?;
    if height > HEIGHT_MAX || height > 0 && reader.is_empty() { Err(PageError::Corrupt) } else { Ok((height, reader)) }
}

/// Names one version of a page. A changed page keeps its slot, so it overwrites its earlier version in storage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageId {
    pub slot: u64,
    pub hash: u64,
}

impl PageId {
    pub fn of(slot: u64, page: &[u8]) -> PageId {
        PageId { slot, hash: xxh3_64(page) }
    }

    /// Checks that the content of the slot is this version.
    pub fn verify(self, found: Option<Bytes>) -> PageResult<Bytes> {
        found.filter(|page| xxh3_64(page) == self.hash).ok_or(PageError::Missing)
    }
}

/// An entry of a branch page.
pub struct Reference<'a> {
    /// At most the child's first key, and above every key of the previous child. Unused for the first child.
    pub separator: &'a [u8],
    /// The elements below the child.
    pub len: usize,
    /// Their encoded size.
    pub bytes: usize,
    pub id: PageId,
}

impl<'a> Reference<'a> {
    /// A typical size without the separator.
    pub const BYTES: usize = 16;

    #[inline(always)]
    pub fn read(from: &mut Reader<'a>) -> PageResult<Reference<'a>> {
        if let Some((separator, rest)) = split_string(from.0)
            && let Some((len @ 1..=SIZE_MAX, rest)) = split_number(rest)
            && let Some((bytes @ ..=SIZE_MAX, rest)) = split_number(rest)
            && let Some((slot @ 1.., rest)) = split_number(rest)
            && let Some((hash, rest)) = rest.split_first_chunk()
        {
            from.0 = rest;
            let id = PageId { slot, hash: u64::from_be_bytes(*hash) };
            return Ok(Reference { separator, len: len as usize, bytes: bytes as usize, id });
        }
        Err(PageError::Corrupt)
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        put_string(out, self.separator);
        put_number(out, self.len as u64);
        put_number(out, self.bytes as u64);
        put_number(out, self.id.slot);
        out.extend_from_slice(&self.id.hash.to_be_bytes());
    }
}

/// An owned [`Reference::separator`]. A command clones all of those in the branches that it changes, so a short one has
/// no reference count.
#[derive(Clone)]
pub enum Separator {
    Inline(u8, [u8; Separator::INLINE_BYTES_MAX]),
    Shared(Arc<[u8]>),
}

impl Separator {
    const INLINE_BYTES_MAX: usize = 38;

    pub fn new(bytes: &[u8]) -> Separator {
        let mut inline = [0; Separator::INLINE_BYTES_MAX];
        let Some(room) = inline.get_mut(..bytes.len()) else { return Separator::Shared(bytes.into()) };
        room.copy_from_slice(bytes);
        Separator::Inline(bytes.len() as u8, inline)
    }
}

impl Default for Separator {
    fn default() -> Separator {
        Separator::new(&[])
    }
}

impl Deref for Separator {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Separator::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Separator::Shared(bytes) => bytes,
        }
    }
}

/// A key and a value. Both are slices of a leaf.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// The encoded items that are left. It stops before an incomplete one.
struct Items<'a>(&'a [u8]);

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Item<'a>> {
        let (key, rest) = split_string(self.0)?;
        let (value, rest) = split_string(rest)?;
        self.0 = rest;
        Some(Item { key, value })
    }
}

/// The entries of a leaf page. They stay encoded, so loading a leaf allocates nothing.
#[derive(Clone, Default)]
pub struct Leaf {
    entries: Bytes,
    len: usize,
}

impl Leaf {
    pub fn decode(entries: Bytes) -> PageResult<Leaf> {
        let mut items = Items(&entries);
        let len = items.by_ref().count();
        if items.0.is_empty() { Ok(Leaf { entries, len }) } else { Err(PageError::Corrupt) }
    }

    pub fn from_items<'a>(items: impl Iterator<Item = Item<'a>>) -> Leaf {
        let (mut entries, mut len) = (vec![], 0);
        for Item { key, value } in items {
            put_string(&mut entries, key);
            put_string(&mut entries, value);
            len += 1;
        }
        Leaf { entries: entries.into(), len }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn entries(&self) -> &[u8] {
        &self.entries
    }

    pub fn items(&self) -> impl Iterator<Item = Item<'_>> {
        Items(&self.entries)
    }

    /// The offset that lies `count` items after `offset`.
    fn skip(&self, offset: usize, count: usize) -> usize {
        if count >= self.len {
            return self.entries.len();
        }
        let mut items = Items(&self.entries[offset..]);
        items.by_ref().take(count).for_each(drop);
        self.entries.len() - items.0.len()
    }

    /// The index of `key` or of its successor, and the value if the key is present.
    pub fn search(&self, key: &[u8]) -> (usize, Option<&[u8]>) {
        let (index, _, value) = self.locate(key);
        (index, value)
    }

    /// Like [`Leaf::search`], with the offsets of the item. Those of a missing one are an empty range.
    fn locate(&self, key: &[u8]) -> (usize, Range<usize>, Option<&[u8]>) {
        let mut items = Items(&self.entries);
        let mut index = 0;
        loop {
            let start = self.entries.len() - items.0.len();
            match items.next().map(|item| (compare(item.key, key), item.value)) {
                Some((Ordering::Less, _)) => index += 1,
                Some((Ordering::Equal, value)) => {
                    return (index, start..self.entries.len() - items.0.len(), Some(value));
                }
                _ => return (index, start..start, None),
            }
        }
    }

    /// Replaces an item with the same key.
    pub fn put_sorted(&mut self, item: Item) {
        let (_, offsets, old) = self.locate(item.key);
        self.replace_range(offsets, old.is_some().into(), Some(item));
    }

    /// Replaces `removed` items at `index` with `item`.
    pub fn splice(&mut self, index: usize, removed: usize, item: Option<Item>) {
        let start = self.skip(0, index);
        self.replace_range(start..self.skip(start, removed), removed, item);
    }

    fn replace_range(&mut self, offsets: Range<usize>, removed: usize, item: Option<Item>) {
        self.len = self.len - removed + usize::from(item.is_some());
        if item.is_none() && offsets.start == 0 && self.entries.len() <= SLICED_BYTES_MAX {
            self.entries = self.entries.slice(offsets.end..);
            return;
        }
        let added = item.map_or(0, |item| item.key.len() + item.value.len() + 2 * size_of::<u32>());
        let mut entries = Vec::with_capacity(self.entries.len() - offsets.len() + added);
        entries.extend_from_slice(&self.entries[..offsets.start]);
        if let Some(Item { key, value }) = item {
            put_string(&mut entries, key);
            put_string(&mut entries, value);
        }
        entries.extend_from_slice(&self.entries[offsets.end..]);
        self.entries = entries.into();
    }

    /// Frees the leaf's own memory in favor of an equal copy.
    pub fn share_entries(&mut self, copy: Bytes) {
        self.entries = copy;
    }

    pub fn append(&mut self, right: &Leaf) {
        *self = Leaf { entries: [self.entries(), right.entries()].concat().into(), len: self.len + right.len };
    }

    /// The parts of a split share one allocation, which the smallest of them would keep in memory.
    pub fn reallocate(&mut self) {
        self.entries = Bytes::copy_from_slice(&self.entries);
    }

    /// Splits a leaf of at least two items next to the item at `end`, or else near its middle. Returns the shortest
    /// separator and the right part.
    pub fn split(&mut self, end: Option<End>) -> (Separator, Leaf) {
        let index = match end {
            Some(End::Front) => 1,
            Some(End::Back) => self.len - 1,
            None => Items(&self.entries[..self.entries.len() / 2]).count().clamp(1, self.len - 1),
        };
        let right = Leaf { entries: self.entries.split_off(self.skip(0, index)), len: self.len - index };
        self.len = index;
        let [last, first] = [self.items().last(), right.items().next()].map(|item| item.map_or(&[][..], |i| i.key));
        let common = last.iter().zip(first).take_while(|(left, right)| left == right).count();
        (Separator::new(&first[..first.len().min(common + 1)]), right)
    }
}
