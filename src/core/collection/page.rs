//! The byte format of tree pages. `docs/formats.md` describes it.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{PageError, PageResult};

/// No valid tree is this tall. It bounds recursion on untrusted input.
const HEIGHT_MAX: u8 = 40;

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
        let (number, rest) = match *self.0 {
            [low @ ..0x80, ref rest @ ..] => (low.into(), rest),
            [low, high @ ..0x80, ref rest @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, rest),
            _ => match long_number(self.0) {
                Some((number, length)) => (number, &self.0[length..]),
                None => return Err(PageError::Corrupt),
            },
        };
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

/// The number at the start of `bytes`, and its length.
#[inline(never)]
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
        let (separator, len, bytes, slot) = (from.string()?, from.size()?, from.size()?, from.number()?);
        let hash = from.take(size_of::<u64>())?.try_into().map(u64::from_be_bytes).map_err(|_| PageError::Corrupt)?;
        if len == 0 || slot == 0 {
            return Err(PageError::Corrupt);
        }
        Ok(Reference { separator, len, bytes, id: PageId { slot, hash } })
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        put_string(out, self.separator);
        put_number(out, self.len as u64);
        put_number(out, self.bytes as u64);
        put_number(out, self.id.slot);
        out.extend_from_slice(&self.id.hash.to_be_bytes());
    }
}

/// A key and a value. Both are slices of a leaf.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// The entries of a leaf page. They stay encoded, so loading a leaf allocates nothing.
#[derive(Clone, Default)]
pub struct Leaf {
    entries: Bytes,
    len: usize,
}

impl Leaf {
    pub fn decode(entries: Bytes) -> PageResult<Leaf> {
        let (mut reader, mut len) = (Reader(&entries), 0);
        while !reader.is_empty() {
            reader.string()?;
            reader.string()?;
            len += 1;
        }
        Ok(Leaf { entries, len })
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
        self.with_ends().map(|(item, _)| item)
    }

    /// Each item with the offset at which it ends.
    fn with_ends(&self) -> impl Iterator<Item = (Item<'_>, usize)> {
        let mut reader = Reader(&self.entries);
        std::iter::from_fn(move || {
            let item = Item { key: reader.string().ok()?, value: reader.string().ok()? };
            Some((item, self.entries.len() - reader.0.len()))
        })
    }

    fn offset(&self, index: usize) -> usize {
        match index.checked_sub(1) {
            None => 0,
            Some(_) if index >= self.len => self.entries.len(),
            Some(previous) => self.with_ends().nth(previous).map_or(self.entries.len(), |(_, end)| end),
        }
    }

    /// The index of `key` or of its successor, and the value if the key is present.
    pub fn search(&self, key: &[u8]) -> (usize, Option<&[u8]>) {
        match self.items().enumerate().find(|(_, item)| item.key >= key) {
            Some((index, item)) => (index, (item.key == key).then_some(item.value)),
            None => (self.len, None),
        }
    }

    /// Replaces `removed` items at `index` with `item`.
    pub fn splice(&mut self, index: usize, removed: usize, item: Option<Item>) {
        let start = self.offset(index);
        let end = if removed == 0 { start } else { self.offset(index + removed) };
        let added = item.map_or(0, |item| item.key.len() + item.value.len() + 2 * size_of::<u32>());
        let mut entries = Vec::with_capacity(self.entries.len() - (end - start) + added);
        entries.extend_from_slice(&self.entries[..start]);
        if let Some(Item { key, value }) = item {
            put_string(&mut entries, key);
            put_string(&mut entries, value);
        }
        entries.extend_from_slice(&self.entries[end..]);
        *self = Leaf { entries: entries.into(), len: self.len - removed + usize::from(item.is_some()) };
    }

    pub fn append(&mut self, right: &Leaf) {
        *self = Leaf { entries: [self.entries(), right.entries()].concat().into(), len: self.len + right.len };
    }

    /// Splits a leaf of at least two items near its middle. Returns the shortest separator and the right part.
    pub fn split(&mut self) -> (Bytes, Leaf) {
        let before_middle = self.with_ends().take_while(|(_, end)| *end <= self.entries.len() / 2).count();
        let index = before_middle.clamp(1, self.len - 1);
        let right = Leaf { entries: self.entries.split_off(self.offset(index)), len: self.len - index };
        self.len = index;
        let [last, first] = [self.items().last(), right.items().next()].map(|item| item.map_or(&[][..], |i| i.key));
        let common = last.iter().zip(first).take_while(|(left, right)| left == right).count();
        (Bytes::copy_from_slice(&first[..first.len().min(common + 1)]), right)
    }
}
