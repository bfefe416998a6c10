//! Deltas: the changed elements of a large mergeable collection.
//!
//! A [patch] applies only to the pages that it was computed from. A delta applies to any
//! version that has seen its *base*, whatever else that version has seen and however its pages are laid out. This is
//! the causal delta-merging condition of Almeida, Shoker and Baquero, "Delta State Replicated Data Types".
//!
//! A delta travels as an object whose value is incomplete. The header is followed by the base and by all current entries
//! of each element that has changed since. The object's context covers the entries that were removed.
//!
//! A delta of several writes does not mention an element that they added and removed again. A replica that has seen only
//! the first of those writes must therefore check the entries that it got from them ([`Delta::overlaps`]).
//!
//! Values with entries that are not shown have no deltas. The next write drops those entries.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::entry::{Effect, Entry};
use super::header::{self, DataType, Element, Header, put_stamp, read_stamp};
use super::{Tracker, find, is_incomplete, join, refresh_expiry};
use crate::bucket::Conflict;
use crate::collection::page::{Item, Leaf, Reader, Reference, put_number, put_string};
use crate::collection::patch::{self, Attachments};
use crate::collection::typed::name_of;
use crate::collection::{self, Collection, Kind, PageError, PageResult, PageSource};
use crate::key::Key;
use crate::mutant;
use crate::version::{Context, Dot, Object, Payload};

/// The pages that the delta of a write may read, on each side. A larger write is replicated as a patch.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The stored pages of one key.
#[derive(Clone, Copy)]
pub struct Pages<'a> {
    pub key: &'a Key,
    pub source: &'a Arc<dyn PageSource>,
}

/// The keys of some elements, as in the element tree. They share one allocation.
#[derive(Clone, Default, Debug)]
pub struct ElementKeys(Bytes);

impl ElementKeys {
    fn new<'a>(keys: impl Iterator<Item = &'a [u8]>) -> ElementKeys {
        let mut packed = vec![];
        keys.for_each(|key| put_string(&mut packed, key));
        ElementKeys(packed.into_boxed_slice().into())
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut reader = Reader(&self.0);
        std::iter::from_fn(move || reader.string().ok())
    }
}

/// An element's key and all its entries. A removed element has none.
type Change<'a> = (&'a [u8], Vec<Entry>);

/// A mergeable collection that shows all its entries.
struct Version<'a> {
    object: &'a Object,
    value: &'a Bytes,
    header: Header,
    kind: Kind,
}

impl<'a> Version<'a> {
    fn of(object: &'a Object) -> Option<Version<'a>> {
        let (_, value) = find(object).filter(|_| join::may_page(object))?;
        let header = Header::decode(value).ok()?;
        let shown = header.shown();
        let DataType::Collection(kind) = shown.data_type else { return None };
        let is_reserved = |e: &Element| shown.includes(e) && matches!(e.entry.effect, Effect::Reserve { .. });
        (shown.since == 0 && header.inline.iter().all(is_reserved)).then_some(Version { object, value, header, kind })
    }

    fn open(&self, Pages { key, source }: Pages) -> PageResult<Collection> {
        Collection::decode(self.value, || Some((source.clone(), key.clone())))
    }

    fn into_delta(self, key: &Key, base: &Context, changes: &[Change]) -> Object {
        let mut body = Vec::with_capacity(256);
        put_string(&mut body, &base.encode(key));
        put_number(&mut body, changes.len() as u64);
        for (element, entries) in changes {
            put_string(&mut body, element);
            put_number(&mut body, entries.len() as u64);
            for Entry { stamp, effect } in entries {
                put_stamp(&mut body, stamp);
                effect.write(None, &mut body);
            }
        }
        with_value(self.object.clone(), self.header.encode_delta(&body, header::is_empty(self.value)))
    }
}

fn with_value(mut object: Object, value: Bytes) -> Object {
    if let Some(sibling) = object.siblings.iter_mut().find(|sibling| super::value_of(sibling).is_some()) {
        sibling.payload = Payload::Value(value);
    }
    object
}

/// The delta of a write, and the elements that it changes. `old` is stored in `pages`, and `new` is a patch of it.
/// `None` if the write needs no delta, or cannot have one.
pub fn of_write(old: &Object, new: &Object, pages: Pages) -> Option<(Object, ElementKeys)> {
    let (old, new) = (Version::of(old)?, Version::of(new)?);
    if old.kind != new.kind || new.value.len() > WRITE_BYTES_MAX {
        return None;
    }
    collection::paged_value(old.object).and(collection::paged_value(new.object))?;
    let [before, after] = changed_leaves(old.value, new.value, pages).ok()?;
    let [old_tracker, new_tracker] = [Tracker::decode(old.value).ok()?, Tracker::decode(new.value).ok()?];
    let mut before = before.iter().flat_map(Leaf::items).peekable();
    // If an actor's position was given to another, equal bytes need not be equal entries.
    let is_comparable = old_tracker.has_positions_of(&new_tracker);
    let mut changes = vec![];
    for Item { key, value } in after.iter().flat_map(Leaf::items) {
        while let Some(removed) = before.next_if(|item| item.key < key) {
            changes.push((removed.key, vec![]));
        }
        if before.next_if(|item| item.key == key).is_none_or(|item| item.value != value || !is_comparable) {
            changes.push((key, new_tracker.entries(new.kind, value).ok()?));
        }
    }
    changes.extend(before.map(|removed| (removed.key, vec![])));
    let keys = ElementKeys::new(changes.iter().map(|(key, _)| *key));
    Some((new.into_delta(pages.key, &old.object.context, &changes), keys))
}

/// The leaves of the element tree that only `old` has, and those that only `new` has, in order.
fn changed_leaves(old: &Bytes, new: &Bytes, Pages { key, source }: Pages) -> PageResult<[Vec<Leaf>; 2]> {
    let (attached, mut shared) = (Attachments::of(new)?, vec![]);
    let after = patch::element_leaves(new, |Reference { id, .. }| {
        let page = attached.page(key, id.slot)?;
        shared.extend(page.is_none().then_some(*id));
        Ok(page)
    })?;
    let (mut shared, mut bytes_left) = (shared.iter().peekable(), WRITE_BYTES_MAX);
    let before = patch::element_leaves(old, |Reference { id, .. }| {
        if shared.next_if_eq(&id).is_some() {
            return Ok(None);
        }
        let page = id.verify(source.page(key, id.slot)?)?;
        bytes_left = bytes_left.checked_sub(page.len()).ok_or(PageError::Missing)?;
        Ok(Some(page))
    })?;
    if shared.next().is_none() { Ok([before, after]) } else { Err(PageError::Missing) }
}

/// Whether the object has a paged collection for which [`of_elements`] works.
pub fn is_possible(object: &Object) -> bool {
    collection::paged_value(object).and(Version::of(object)).is_some()
}

/// The delta of a stored object in which only these elements have changed since `base`.
pub fn of_elements(object: &Object, base: &Context, changed: &[ElementKeys], pages: Pages) -> PageResult<Object> {
    let version = Version::of(object).ok_or(PageError::Missing)?;
    let (collection, keys) = (version.open(pages)?, BTreeSet::from_iter(changed.iter().flat_map(ElementKeys::iter)));
    let changes = keys.into_iter().map(|key| Ok((key, collection.entries_of(key)?))).collect::<PageResult<Vec<_>>>()?;
    Ok(version.into_delta(pages.key, base, &changes))
}

/// The part of `theirs` that `ours` lacks. Both are whole.
pub fn between(key: &Key, ours: &Object, theirs: &Object) -> Option<Object> {
    let (ours, theirs) = (Version::of(ours)?, Version::of(theirs)?);
    let [our_elements, their_elements] = [&ours, &theirs].map(|version| {
        let mut elements = join::elements(version.value, &version.header).ok()?;
        elements.retain(|element| !matches!(element.entry.effect, Effect::Reserve { .. }));
        Some(elements)
    });
    let (our_elements, their_elements) = our_elements.zip(their_elements).filter(|_| ours.kind == theirs.kind)?;
    let is_seen = |element: &Element, by: &Version| by.object.context.covers(element.entry.stamp.dot);
    let added = their_elements.iter().filter(|element| !is_seen(element, &ours));
    let removed = our_elements.iter().filter(|e| is_seen(e, &theirs) && their_elements.binary_search(e).is_err());
    let keys = BTreeSet::from_iter(added.chain(removed).map(|element| &element.key[..]));
    let changes = Vec::from_iter(keys.into_iter().map(|key| {
        let rest = &their_elements[their_elements.partition_point(|element| element.key[..] < *key)..];
        (key, rest.iter().take_while(|element| element.key == key).map(|element| element.entry.clone()).collect())
    }));
    Some(theirs.into_delta(key, &ours.object.context, &changes))
}

/// A received delta.
pub struct Delta<'a> {
    version: Version<'a>,
    /// What a replica must have seen in order to join it.
    pub base: Context,
    /// The number of changed elements.
    pub len: usize,
    changes: Reader<'a>,
}

impl<'a> Delta<'a> {
    /// `None` if the object is not a delta.
    pub fn of(key: &Key, object: &'a Object) -> Option<Delta<'a>> {
        let mut changes = Reader(header::delta_of(find(object)?.1)?);
        let (base, len) = (Context::decode(changes.string().ok()?, key).ok()?, changes.size().ok()?);
        Some(Delta { version: Version::of(object)?, base, len, changes })
    }

    /// Whether `seen` includes some of the writes between the base and the delta.
    pub fn overlaps(&self, seen: &Context) -> bool {
        let theirs = &self.version.object.context;
        let is_shared = |dot: &Dot| seen.covers(*dot) && self.spans(*dot);
        theirs.vector.iter().any(|(actor, counter)| counter.min(seen.vector.get(actor)) > self.base.vector.get(actor))
            || theirs.dots.iter().chain(&seen.dots).any(is_shared)
    }

    fn spans(&self, dot: Dot) -> bool {
        self.version.object.context.covers(dot) && !self.base.covers(dot)
    }

    /// The keys of the elements that have entries from the delta's own writes. Reads all pages.
    fn overlap(&self, collection: &Collection) -> PageResult<ElementKeys> {
        let (tracker, mut packed) = (collection.tracker.as_ref().ok_or(PageError::Corrupt)?, vec![]);
        collection.for_each_stored(0..collection.len(), |Item { key, value }| {
            if tracker.entries(collection.kind(), value)?.iter().any(|entry| self.spans(entry.stamp.dot)) {
                put_string(&mut packed, key);
            }
            Ok(())
        })?;
        Ok(ElementKeys(packed.into()))
    }

    pub fn only_removes(&self) -> bool {
        let mut reader = self.changes;
        (0..self.len).all(|_| read_change(&mut reader).is_ok_and(|(_, entries)| entries.is_empty()))
    }

    /// Merges the delta with the stored object `ours`. Returns the result as a patch, and the elements that changed.
    /// Those are `None` if the merge needs no elements, because the value stays as it is or disappears.
    ///
    /// `recent` are the elements that have changed since `ours` had no overlap with the delta. Without them, an overlap
    /// makes the join read all pages.
    ///
    /// # Errors
    /// [`PageError::Missing`] if `ours` has not seen the base, or only whole values can be joined.
    pub fn join(
        &self,
        ours: &Object,
        recent: Option<Vec<ElementKeys>>,
        conflict: Conflict,
        pages: Pages,
    ) -> PageResult<(Object, Option<ElementKeys>)> {
        let (Version { object: theirs, kind, .. }, mut merged) = (&self.version, ours.clone());
        merged.merge(theirs, conflict);
        if !is_incomplete(&merged) {
            return Ok((merged, None));
        }
        if !ours.context.dominates(&self.base) && !mutant!(JoinDeltaAcrossGap) || !join::may_page(ours) {
            return Err(PageError::Missing);
        }
        let version_of = |object| Version::of(object).filter(|v| v.kind == *kind).ok_or(PageError::Missing);
        let header = version_of(&merged)?.header;
        let (mut collection, reserved) = match find(ours).map(|_| version_of(ours)).transpose()? {
            Some(version) => (version.open(pages)?, version.header.inline),
            None => (Collection::new(*kind).into_mergeable(super::Stamp::NONE)?, vec![]),
        };
        let contexts = [&ours.context, &theirs.context];
        let recent = match recent {
            None if self.overlaps(&ours.context) => vec![self.overlap(&collection)?],
            known => known.unwrap_or_default(),
        };
        let mut unmentioned = BTreeSet::from_iter(recent.iter().flat_map(ElementKeys::iter));
        let (mut reader, mut changed) = (self.changes, vec![]);
        for _ in 0..self.len {
            let (key, their_entries) = read_change(&mut reader)?;
            unmentioned.remove(key);
            let our_entries = collection.entries_of(key)?;
            let entries = survivors([&our_entries, &their_entries], contexts, |entry| entry);
            if entries != our_entries {
                changed.push((key, entries));
            }
        }
        for key in unmentioned {
            let mut entries = collection.entries_of(key)?;
            if entries.extract_if(.., |entry| self.spans(entry.stamp.dot)).count() > 0 {
                changed.push((key, entries));
            }
        }
        // As in a whole join, new fields are numbered by their oldest entries.
        changed.sort_by_key(|(_, entries)| entries.first().map(|entry| entry.stamp));
        let keys = ElementKeys::new(changed.iter().map(|(key, _)| *key));
        changed.into_iter().try_for_each(|(key, entries)| collection.set_entries(name_of(key), entries))?;

        let inline = survivors([&reserved, &self.version.header.inline], contexts, |element| &element.entry);
        collection.reservations = inline.iter().filter_map(Element::reservation).collect();
        let actors = collection.tracker.take().ok_or(PageError::Corrupt)?.actors;
        let value = Header { actors, inline, ..header }.encode(&collection.encode(), collection.is_vacant());
        let mut joined = with_value(merged, value);
        refresh_expiry(&mut joined);
        Ok((joined, Some(keys)))
    }
}

fn read_change<'a>(from: &mut Reader<'a>) -> PageResult<Change<'a>> {
    let (key, count) = (from.string()?, from.size()?);
    let entries = (0..count).map(|_| Ok(Entry { stamp: read_stamp(from)?, effect: Effect::read(from, &[])? }));
    Ok((key, entries.collect::<PageResult<_>>()?))
}

/// The items that both sides have, or that one side has and the other has not seen, sorted.
fn survivors<T: Clone + Ord>([ours, theirs]: [&[T]; 2], seen: [&Context; 2], entry: fn(&T) -> &Entry) -> Vec<T> {
    let kept = ours.iter().filter(|item| !seen[1].covers(entry(item).stamp.dot) || theirs.contains(item));
    let added = theirs.iter().filter(|item| !seen[0].covers(entry(item).stamp.dot));
    let mut items = Vec::from_iter(kept.chain(added).cloned());
    items.sort();
    items
}
