//! A collection in memory, and the encoding of its root.

use std::fmt;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::field_expiry::HiddenFields;
use super::merge::{self, Tracker, without_entries};
use super::page::{Item, PageId, Reader, join_numbers, put_number, put_string, split_numbers};
use super::patch::Attachments;
use super::tree::{Place, Tree};
use super::typed::End;
use super::{AnyContents, Kind, PageError, PageResult, PageSource};
use crate::allowance::{self, BYTES_PER_WORK_UNIT};
use crate::key::Key;

/// The work units of finding an item in pages that are loaded, and of changing one. They make every loop over the
/// arguments of a command notice its time limit.
const ACCESS_COST: usize = 16;
const CHANGE_COST: usize = 64;

/// Set in the byte of the kind if any tree has pages besides its root.
pub(super) const PAGED: u8 = 0x80;

/// Takes the place of the kind in a hash that has field TTLs.
pub(super) const EXPIRING_HASH: u8 = 6;

/// An element that is being moved to another key. It is invisible, and returns unless the move is confirmed in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reservation {
    pub id: u64,
    /// Milliseconds since 1970.
    pub deadline_ms: u64,
    /// Where the element of a list came from.
    pub end: End,
    pub element: Bytes,
}

/// The trees of a collection.
#[derive(Clone, Copy)]
pub(super) enum Index {
    /// By the hash of the field or member, or by position in a list.
    Elements,
    /// The members of a sorted set by score, the consumer groups of a stream, or the field TTLs of a hash.
    Second,
}

/// Cloning is cheap. After an error the collection must be dropped.
#[derive(Clone)]
pub struct Collection {
    kind: Kind,
    /// The last number given to a page slot, a field of a hash, a consumer group or a consumer.
    pub(super) serial: u64,
    pub(super) reservations: Vec<Reservation>,
    pub(super) trees: Vec<Tree>,
    /// A few numbers in the root of an [extended](Collection::is_extended) collection.
    pub(super) summary: Bytes,
    pub(super) hidden: HiddenFields,
    /// `None` if all pages are in memory.
    pub(super) source: Option<Arc<(Arc<dyn PageSource>, Key)>>,
    pub(super) is_modified: bool,
    /// `None` in atomic mode.
    pub(super) tracker: Option<Box<Tracker>>,
}

/// The parts of an encoded collection.
pub(super) struct Parts<'a> {
    kind: Kind,
    serial: u64,
    reservations: &'a [u8],
    pub summary: &'a [u8],
    /// The root page of each tree.
    pub trees: Vec<&'a [u8]>,
    pub attachments: &'a [u8],
}

pub(super) fn kind_of(value: &[u8]) -> Option<Kind> {
    let code = value.first()? & !PAGED;
    Kind::ALL.into_iter().find(|kind| *kind as u8 == code).or((code == EXPIRING_HASH).then_some(Kind::Hash))
}

pub(super) fn is_paged(value: &[u8]) -> bool {
    value.first().is_some_and(|code| code & PAGED != 0)
}

fn tree_count(kind: Kind) -> usize {
    if matches!(kind, Kind::SortedSet | Kind::Stream) || kind.is_blob() { 2 } else { 1 }
}

impl<'a> Parts<'a> {
    pub fn of(value: &'a [u8]) -> PageResult<Parts<'a>> {
        let value = merge::body_of(value)?;
        let (kind, mut reader) = (kind_of(value).ok_or(PageError::Corrupt)?, Reader(&value[1..]));
        let (serial, reservations) = (reader.number()?, reader.string()?);
        let is_extended = value[0] & !PAGED >= Kind::Stream as u8;
        let (summary, count) = if is_extended { (reader.string()?, 2) } else { (&[][..], tree_count(kind)) };
        let trees = (0..count).map(|_| reader.string()).collect::<PageResult<_>>()?;
        Ok(Parts { kind, serial, reservations, summary, trees, attachments: reader.0 })
    }
}

impl Collection {
    pub fn new(kind: Kind) -> Collection {
        let trees = vec![Tree::default(); tree_count(kind)];
        Collection {
            kind,
            serial: 0,
            reservations: vec![],
            trees,
            summary: Bytes::new(),
            hidden: HiddenFields::default(),
            source: None,
            is_modified: false,
            tracker: None,
        }
    }

    /// From the sorted items of each tree. Unless `may_page` is set, the roots hold all of them.
    pub(super) fn from_items<'a>(
        kind: Kind,
        elements: impl Iterator<Item = Item<'a>>,
        scores: impl Iterator<Item = Item<'a>>,
        may_page: bool,
    ) -> Collection {
        let mut trees = vec![Tree::from_items(elements, may_page), Tree::from_items(scores, may_page)];
        trees.truncate(tree_count(kind));
        let (serial, is_modified) = (if kind == Kind::Hash { trees[0].len() as u64 } else { 0 }, trees[0].len() > 0);
        Collection { serial, trees, is_modified, ..Collection::new(kind) }
    }

    /// Ignores attached pages. `source` is called only if the collection has pages.
    pub fn decode(value: &Bytes, source: impl FnOnce() -> Option<(Arc<dyn PageSource>, Key)>) -> PageResult<Self> {
        let Parts { kind, serial, reservations: encoded, summary, trees, .. } = Parts::of(value)?;
        let (mut reader, mut reservations) = (Reader(encoded), vec![]);
        while !reader.is_empty() {
            let (id, deadline_ms) = (reader.number()?, reader.number()?);
            let end = if reader.byte()? == 0 { End::Front } else { End::Back };
            reservations.push(Reservation { id, deadline_ms, end, element: value.slice_ref(reader.string()?) });
        }
        let trees = trees.into_iter().map(|root| Tree::decode(value.slice_ref(root))).collect::<PageResult<_>>()?;
        let source = is_paged(value).then(source).flatten().map(Arc::new);
        let tracker = merge::is_mergeable(value).then(|| Tracker::decode(value).map(Box::new)).transpose()?;
        let (summary, hidden) = (value.slice_ref(summary), HiddenFields::default());
        Ok(Collection { kind, serial, reservations, trees, summary, hidden, source, is_modified: false, tracker })
    }

    /// From a value that has all its pages attached, as in a backup.
    pub fn from_whole(value: &Bytes) -> PageResult<Collection> {
        let pages: Arc<dyn PageSource> = Arc::new(Attachments::of(value)?);
        Collection::decode(value, || Some((pages, Key::bare(""))))
    }

    /// An atomic copy that needs none of the stored pages. Reserved elements are visible in it.
    pub fn detached(&self) -> PageResult<Collection> {
        let copy = AnyContents::of(self, 0)?.to_collection()?;
        // Only the summary of a hash has something that its contents lack: the key's own expiry.
        Ok(if self.kind == Kind::Hash { Collection { summary: self.summary.clone(), ..copy } } else { copy })
    }

    /// Whether the collection may refer to stored pages.
    pub fn has_source(&self) -> bool {
        self.source.is_some()
    }

    pub(super) fn source(&self) -> Option<&dyn PageSource> {
        self.source.as_deref().map(|(pages, _)| &**pages)
    }

    /// See [`PageSource::check_listed`].
    pub fn check_listed(&self, count: usize) -> PageResult<()> {
        self.source().map_or(Ok(()), |source| source.check_listed(count))
    }

    /// Whether this is a stream or a blob, or has field TTLs.
    pub fn is_extended(&self) -> bool {
        self.trees.len() > 1 && self.kind != Kind::SortedSet
    }

    /// All zero until it is set.
    pub(super) fn summary<const N: usize>(&self) -> [u64; N] {
        split_numbers(&self.summary).map_or([0; N], |(numbers, _)| numbers)
    }

    pub(super) fn set_summary(&mut self, numbers: &[u64]) {
        (self.summary, self.is_modified) = (join_numbers(numbers, &[]).into(), true);
    }

    /// The root, with the pages that have changed since the collection was decoded.
    pub fn encode(&self) -> Bytes {
        self.encode_expiring(None)
    }

    /// A mergeable value records its own expiry.
    pub fn encode_expiring(&self, expires_ms: Option<u64>) -> Bytes {
        let (mut serial, mut attachments, mut reservations) = (self.serial, vec![], vec![]);
        let mut attach = |slot, page| attachments.push((slot, page));
        let roots: Vec<_> = self.trees.iter().map(|tree| tree.encode(&mut serial, &mut attach)).collect();
        for Reservation { id, deadline_ms, end, element } in &self.reservations {
            put_number(&mut reservations, *id);
            put_number(&mut reservations, *deadline_ms);
            reservations.push(u8::from(*end == End::Back));
            put_string(&mut reservations, element);
        }
        let parts = roots.iter().chain([&reservations]).chain(attachments.iter().map(|(_, page)| page));
        let mut out = Vec::with_capacity(parts.map(|part| part.len() + 2 * size_of::<u64>()).sum());
        let code = if self.has_expiring_fields() { EXPIRING_HASH } else { self.kind as u8 };
        out.push(code | if self.is_paged() { PAGED } else { 0 });
        put_number(&mut out, serial);
        put_string(&mut out, &reservations);
        if self.is_extended() {
            put_string(&mut out, &self.summary);
        }
        roots.iter().for_each(|root| put_string(&mut out, root));
        for (slot, page) in attachments {
            put_number(&mut out, slot);
            put_string(&mut out, &page);
        }
        match &self.tracker {
            Some(tracker) => tracker.encode(self, &out, expires_ms),
            None => out.into(),
        }
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The number of elements, without reserved or hidden ones.
    pub fn len(&self) -> usize {
        self.stored_len().saturating_sub(self.hidden.len)
    }

    pub(super) fn stored_len(&self) -> usize {
        self.trees[0].len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether nothing is left to store, not even a reservation. An empty stream still exists.
    pub fn is_vacant(&self) -> bool {
        self.is_empty() && self.reservations.is_empty() && self.kind != Kind::Stream
    }

    /// The size that the limit applies to: each element once, with a few bytes of overhead.
    pub fn bytes(&self) -> usize {
        if self.kind.is_blob() {
            return self.blob_len();
        }
        if self.is_extended() {
            // Each tree has the whole limit, so that a full stream can still be consumed.
            return self.trees[0].bytes().max(self.trees[1].bytes());
        }
        self.trees[0].bytes() + self.reservations.iter().map(|reservation| reservation.element.len()).sum::<usize>()
    }

    /// Roughly the size of [`Collection::encode`].
    pub fn changed_bytes(&self) -> usize {
        self.trees.iter().map(Tree::changed_bytes).sum()
    }

    /// Stored branch pages that have been removed, with all pages below them, since the collection was decoded.
    pub fn removed_branches(&self) -> impl Iterator<Item = PageId> {
        self.trees.iter().flat_map(|tree| &tree.removed.branches).copied()
    }

    pub fn is_paged(&self) -> bool {
        self.trees.iter().any(Tree::is_paged)
    }

    /// Whether it has only elements, and all in its root. Another key can then take it as it is.
    pub fn is_plain_root(&self) -> bool {
        !(self.is_paged() || self.is_extended() || self.is_mergeable() || self.is_empty())
            && self.reservations.is_empty()
    }

    /// Returns whether the collection has changed since the last call.
    pub fn take_modified(&mut self) -> bool {
        std::mem::take(&mut self.is_modified)
    }

    pub(super) fn search(&self, index: Index, key: &[u8]) -> PageResult<(usize, Option<&[u8]>)> {
        allowance::spend_time(ACCESS_COST + key.len() / BYTES_PER_WORK_UNIT)?;
        let (position, value) = self.trees[index as usize].search(&loader(&self.source), key)?;
        Ok((position, if self.has_entries(index) { value.map(without_entries) } else { value }))
    }

    /// Like [`Collection::search`], without the position.
    pub(super) fn get(&self, index: Index, key: &[u8]) -> PageResult<Option<&[u8]>> {
        allowance::spend_time(ACCESS_COST + key.len() / BYTES_PER_WORK_UNIT)?;
        let value = self.trees[index as usize].get(&loader(&self.source), key)?;
        Ok(if self.has_entries(index) { value.map(without_entries) } else { value })
    }

    fn has_entries(&self, index: Index) -> bool {
        self.tracker.is_some() && matches!(index, Index::Elements)
    }

    /// An element's value with its entries.
    pub(super) fn search_stored(&self, key: &[u8]) -> PageResult<Option<&[u8]>> {
        self.trees[0].get(&loader(&self.source), key)
    }

    /// Visits elements with their entries, until `visit` fails.
    pub(super) fn for_each_stored(
        &self,
        range: Range<usize>,
        mut visit: impl FnMut(Item) -> PageResult<()>,
    ) -> PageResult<()> {
        let mut result = Ok(());
        self.trees[0].scan(&loader(&self.source), range, false, &mut |item| {
            result = visit(item);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }

    pub(super) fn scan<'a>(
        &'a self,
        index: Index,
        range: Range<usize>,
        is_reverse: bool,
        mut visit: impl FnMut(Item<'a>) -> ControlFlow<()>,
    ) -> PageResult<()> {
        allowance::spend_time(ACCESS_COST + range.len())?;
        let has_entries = self.has_entries(index);
        self.trees[index as usize].scan(&loader(&self.source), range, is_reverse, &mut |item| {
            visit(if has_entries { Item { value: without_entries(item.value), ..item } } else { item })
        })
    }

    pub(super) fn decode_items<'a, T>(
        &'a self,
        index: Index,
        positions: Range<usize>,
        decode: impl Fn(Item<'a>) -> PageResult<T>,
    ) -> PageResult<Vec<T>> {
        let mut items = vec![];
        self.scan(index, positions, false, |item| {
            items.push(item);
            ControlFlow::Continue(())
        })?;
        items.into_iter().map(decode).collect()
    }

    pub(super) fn key_at(&self, index: Index, position: usize) -> PageResult<&[u8]> {
        self.decode_items(index, position..position + 1, |item| Ok(item.key))?.pop().ok_or(PageError::Corrupt)
    }

    pub(super) fn remove_key(&mut self, index: Index, key: &[u8]) -> PageResult<()> {
        let (position, found) = self.search(index, key)?;
        let end = position + usize::from(found.is_some());
        self.remove(index, position..end)
    }

    pub(super) fn put(&mut self, index: Index, place: Place, key: &[u8], value: &[u8]) -> PageResult<()> {
        allowance::spend_time(CHANGE_COST + (key.len() + value.len()) / BYTES_PER_WORK_UNIT)?;
        self.is_modified = true;
        self.trees[index as usize].put(&loader(&self.source), place, Item { key, value })
    }

    pub(super) fn replace_tree<'a>(&mut self, index: Index, items: impl Iterator<Item = Item<'a>>) {
        self.trees[index as usize].replace(items);
        self.is_modified |= self.trees[index as usize].len() > 0;
    }

    pub(super) fn remove(&mut self, index: Index, range: Range<usize>) -> PageResult<()> {
        allowance::spend_time(CHANGE_COST)?;
        self.is_modified |= !range.is_empty();
        if self.has_entries(index) {
            self.release(range.clone())?;
        }
        self.trees[index as usize].remove(&loader(&self.source), range)
    }
}

/// Whether `new` is the collection `old` with fewer elements, or with only other TTLs or times. Reads only their roots.
pub fn is_reduction(old: &Bytes, new: &Bytes) -> bool {
    let size = |value| {
        let mut collection = Collection::decode(value, || None).ok()?;
        if collection.kind == Kind::Hash {
            collection.trees.truncate(1);
        }
        let items = collection.trees.iter().map(Tree::len).sum::<usize>();
        Some((items + collection.reservations.len(), collection.bytes()))
    };
    let elements = |value| Parts::of(value).map(|parts| parts.trees[0]);
    size(old).zip(size(new)).is_some_and(|((old_items, old_bytes), (new_items, new_bytes))| {
        new_bytes <= old_bytes && (new_items < old_items || new_items == old_items && elements(old) == elements(new))
    })
}

fn loader(source: &Option<Arc<(Arc<dyn PageSource>, Key)>>) -> impl Fn(u64) -> PageResult<Option<Bytes>> {
    move |slot| source.as_deref().map_or(Ok(None), |(pages, key)| pages.page(key, slot))
}

impl fmt::Debug for Collection {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{} of {} elements", self.kind.name(), self.len())
    }
}
