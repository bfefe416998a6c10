//! A collection that is too large for one message, as a sequence of segments. Only transactional buckets have these.
//!
//! A backup has the segments in place of the key's object. They carry the pages depth first, so the receiver knows the
//! slot and hash of each page before it arrives, and both ends keep only one path of the tree.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::collection::page::{self, PageId, Reference};
use crate::collection::root::Parts;
use crate::collection::tree::Load;
use crate::collection::{Collection, PageError, PageResult, merge};
use crate::msgpack;
use crate::request::Value;

/// The first byte of a segment, where an object has its format.
const MORE: u8 = 0xf0;
const LAST: u8 = 0xf1;

#[derive(Clone, Serialize, Deserialize)]
pub struct Segment {
    /// The root and its times, which every segment repeats.
    pub root: Value,
    /// The number of pages in the earlier segments.
    pub offset: u64,
    pub pages: Vec<Bytes>,
    /// Whether the collection replaces an existing value. A backup never sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces: bool,
    /// With `replaces`, the causal context that the key must still have. Since version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Bytes>,
}

/// A position among the pages of a collection.
#[derive(Serialize, Deserialize)]
pub struct PageCursor {
    /// The number of pages before it.
    pub offset: u64,
    /// The slot, hash and height of each subtree that is still to come, in reverse order.
    expected: Vec<(u64, u64, u8)>,
}

impl Segment {
    /// Whether an entry of a backup is a segment instead of an object.
    pub fn is_segment(entry: &[u8]) -> bool {
        matches!(entry, [MORE | LAST, ..])
    }

    /// Whether an entry of a backup is an object, or the last segment of its key.
    pub fn ends_key(entry: &[u8]) -> bool {
        !matches!(entry, [MORE, ..])
    }

    /// `None` unless the entry is a well-formed segment.
    pub fn decode(entry: &[u8]) -> Option<Segment> {
        let [MORE | LAST, body @ ..] = entry else { return None };
        msgpack::decode(body).ok()
    }

    /// Encodes the segment at `cursor`. Its pages exceed `bytes_max` only if it has just one.
    pub fn read(root: Value, cursor: &mut PageCursor, bytes_max: usize, load: Load) -> PageResult<Bytes> {
        Segment { root, offset: 0, pages: vec![], replaces: false, since: None }.filled(cursor, bytes_max, load)
    }

    /// Like [`Segment::read`], for a segment that has no pages yet.
    pub(crate) fn filled(self, cursor: &mut PageCursor, bytes_max: usize, load: Load) -> PageResult<Bytes> {
        let mut segment = Segment { offset: cursor.offset, ..self };
        let mut bytes = 0;
        while let Some((slot, ..)) = cursor.expected.last() {
            let page = load(*slot)?.ok_or(PageError::Missing)?;
            bytes += page.len();
            if bytes > bytes_max && !segment.pages.is_empty() {
                break;
            }
            cursor.advance(&page)?;
            segment.pages.push(page);
        }
        let mut entry = vec![if cursor.is_done() { LAST } else { MORE }];
        msgpack::append(&segment, &mut entry);
        Ok(entry.into())
    }
}

impl PageCursor {
    /// Fails unless `root` is the root of an atomic collection.
    pub fn start(root: &Bytes) -> PageResult<PageCursor> {
        let (parts, mut cursor) = (Parts::of(root)?, PageCursor { offset: 0, expected: vec![] });
        if merge::is_mergeable(root) || !parts.attachments.is_empty() || Collection::decode(root, || None)?.is_vacant()
        {
            return Err(PageError::Corrupt);
        }
        parts.trees.iter().rev().try_for_each(|root| cursor.expect_children(root).map(drop))?;
        Ok(cursor)
    }

    pub fn is_done(&self) -> bool {
        self.expected.is_empty()
    }

    /// Verifies that `page` is the next one, and returns its slot.
    pub fn advance(&mut self, page: &[u8]) -> PageResult<u64> {
        let (slot, hash, height) = self.expected.pop().ok_or(PageError::Corrupt)?;
        if PageId::of(slot, page).hash != hash || self.expect_children(page)? != height {
            return Err(PageError::Corrupt);
        }
        self.offset = self.offset.wrapping_add(1);
        Ok(slot)
    }

    /// Returns the page's height.
    fn expect_children(&mut self, page: &[u8]) -> PageResult<u8> {
        let ((height, mut reader), first) = (page::open(page)?, self.expected.len());
        while height > 0 && !reader.is_empty() {
            let PageId { slot, hash } = Reference::read(&mut reader)?.id;
            self.expected.push((slot, hash, height - 1));
        }
        self.expected[first..].reverse();
        Ok(height)
    }
}
