//! Builds and reads a collection that is too large for memory, a part at a time.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::patch::{Attachments, PageCursor, Segment, root_of};
use super::stream::StreamId;
use super::typed::member_key;
use super::{AnyContents, Collection, Contents, End, Kind, PageResult, PageSource, StreamContents};
use crate::key::Key;
use crate::request::Value;

/// Bounds the changed pages in memory, since each element may be in another one.
const ELEMENTS_PER_UPDATE: usize = 2048;
/// The average size of a part or segment.
const PART_BYTES: usize = 1 << 20;

/// Stores a page in a slot, where the collection's [`PageSource`] then finds it.
pub type StorePage<'a> = &'a dyn Fn(u64, &[u8]) -> PageResult<()>;

/// Unlike a [`Collection`], it does not keep the pages that it has read or changed.
#[derive(Clone)]
pub struct PagedCollection {
    pub root: Bytes,
    pub pages: Arc<dyn PageSource>,
}

impl PagedCollection {
    pub fn open(&self) -> PageResult<Collection> {
        Collection::decode(&self.root, || Some((self.pages.clone(), Key::bare(""))))
    }

    /// Adds the elements of a part. The last part of a stream has its header and groups.
    pub fn append(&mut self, part: AnyContents, store: StorePage) -> PageResult<()> {
        // In the order of the tree, consecutive elements share pages.
        fn sorted<T>(mut elements: Vec<T>, name: fn(&T) -> &Bytes) -> Vec<T> {
            elements.sort_by_cached_key(|element| member_key(name(element)).first_chunk::<4>().copied());
            elements
        }
        match part {
            AnyContents::Plain(Contents::List(all)) => self.add(&all, store, |list, it| list.push(End::Back, it)),
            AnyContents::Plain(Contents::Set(all)) => {
                self.add(&sorted(all, |it| it), store, |set, member| set.add_member(member).map(drop))
            }
            AnyContents::Plain(Contents::SortedSet(all)) => {
                self.add(&all, store, |set, (member, score)| set.set_score(member, *score))
            }
            AnyContents::Plain(Contents::Hash(all)) => {
                self.add(&sorted(all, |it| &it.0), store, |hash, (field, value)| hash.set_field(field, value).map(drop))
            }
            AnyContents::ExpiringHash(all) => {
                self.add(&sorted(all, |it| &it.0), store, |hash, (field, value, at_ms)| {
                    hash.set_field(field, value)?;
                    hash.set_field_expiry(field, *at_ms)
                })
            }
            AnyContents::Stream(part) => {
                self.add(&part.entries, store, |stream, (id, words)| stream.append_entry(*id, words))?;
                self.add(&[part], store, |stream, part| part.add_header_and_groups(stream))
            }
            blob => self.add(blob.blob().as_slice(), store, |collection, bytes| collection.replace_blob(bytes)),
        }
    }

    fn add<T>(
        &mut self,
        all: &[T],
        store: StorePage,
        add: fn(&mut Collection, &T) -> PageResult<()>,
    ) -> PageResult<()> {
        for elements in all.chunks(ELEMENTS_PER_UPDATE) {
            let mut collection = self.open()?;
            elements.iter().try_for_each(|element| add(&mut collection, element))?;
            let encoded = collection.encode();
            Attachments::of(&encoded)?.0.iter().try_for_each(|(slot, page)| store(*slot, page))?;
            self.root = Bytes::copy_from_slice(&root_of(&encoded));
        }
        Ok(())
    }

    /// See [`Collection::part`]. There is at least one part, and a blob has only one.
    pub fn parts(&self, now_ms: u64) -> impl Iterator<Item = PageResult<AnyContents>> {
        let mut next = Some(0);
        let mut read = move || {
            let Some(start) = next.take() else { return Ok(None) };
            let mut collection = self.open()?;
            collection.put_back_overdue(u64::MAX)?;
            let end = collection.len().min(start + 1 + collection.len() / (1 + collection.bytes() / PART_BYTES));
            next = (end < collection.len() && !collection.kind().is_blob()).then_some(end);
            collection.part(start..end, now_ms).map(Some)
        };
        std::iter::from_fn(move || read().transpose())
    }

    /// The entries of a backup that would restore the collection. [`Segment`] describes `replaces` and `since`.
    pub fn segments(
        &self,
        expires_ms: Option<u64>,
        replaces: bool,
        since: Option<Bytes>,
    ) -> PageResult<impl Iterator<Item = PageResult<Bytes>>> {
        let mut collection = self.open()?;
        let expires_ms = collection.stored_expiry(expires_ms);
        let root = Value { bytes: collection.encode(), metadata: None, written_ms: 0, expires_ms };
        let (mut next, key) = (Some(PageCursor::start(&root.bytes)?), Key::bare(""));
        let empty = Segment { root, offset: 0, pages: vec![], replaces, since };
        Ok(std::iter::from_fn(move || {
            let segment = empty.clone().filled(next.as_mut()?, PART_BYTES, &|slot| self.pages.page(&key, slot));
            next.take_if(|cursor| cursor.is_done());
            Some(segment)
        }))
    }
}

impl Collection {
    /// The unexpired elements at these positions, in an order that depends only on the contents. The last part of a
    /// stream has its groups.
    pub fn part(&self, range: Range<usize>, now_ms: u64) -> PageResult<AnyContents> {
        let copy = Bytes::copy_from_slice;
        Ok(AnyContents::Plain(match self.kind() {
            Kind::List => Contents::List(self.elements(range, End::Front)?),
            Kind::Set => Contents::Set(self.members(range)?.iter().map(|member| copy(member.name())).collect()),
            Kind::SortedSet => {
                Contents::SortedSet(self.by_rank(range, false)?.iter().map(|(it, score)| (copy(it), *score)).collect())
            }
            Kind::Hash => {
                let mut fields = vec![];
                for field in self.members(range)? {
                    fields.push((copy(field.name()), copy(field.value()), self.field_expiry(field.name())?));
                }
                fields.retain(|(.., at_ms)| at_ms.is_none_or(|at_ms| at_ms > now_ms));
                return Ok(AnyContents::hash(fields));
            }
            Kind::Stream => {
                let is_last = range.end == self.len();
                let idempotency = if is_last { self.idempotency(0)? } else { Default::default() };
                let groups = if is_last { StreamContents::groups_of(self)? } else { vec![] };
                let first = self.entry_id(range.start)?.unwrap_or_default();
                let entries = self.entries(first..=StreamId::MAX, End::Front, range.len())?;
                return Ok(AnyContents::Stream(StreamContents {
                    header: self.stream_header(),
                    entries,
                    groups,
                    idempotency,
                }));
            }
            _ => return AnyContents::of(self, now_ms),
        }))
    }
}

/// A root has the hashes of its pages.
impl PartialEq for PagedCollection {
    fn eq(&self, other: &PagedCollection) -> bool {
        self.root == other.root
    }
}

impl fmt::Debug for PagedCollection {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.open().fmt(f)
    }
}
