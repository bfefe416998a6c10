//! Joins the mergeable values of two objects.

use bytes::Bytes;

use super::entry::{self, Effect, Entry};
use super::header::{DataType, Element, Head, Header, body_of, is_mergeable};
use super::{Stamp, Tracker, TtlWrite, find, is_whole, value_of};
use crate::collection::page::Item;
use crate::collection::typed::{join_field, score_keys};
use crate::collection::{self, Collection, Kind, MARKER, PageResult, root};
use crate::mutant;
use crate::version::{Context, Object, Payload, Sibling};

/// One object's part in a join. A value with an unreadable header counts as absent.
struct Side<'a> {
    context: &'a Context,
    sibling: Option<&'a Sibling>,
    header: Header,
    all_siblings: &'a [Sibling],
}

impl<'a> Side<'a> {
    fn of(object: &'a Object) -> Side<'a> {
        let decoded = find(object).and_then(|(sibling, value)| Some((Some(sibling), Header::decode(value).ok()?)));
        let (sibling, header) = decoded.unwrap_or_default();
        Side { context: &object.context, sibling, header, all_siblings: &object.siblings }
    }

    fn value(&self) -> Option<&'a Bytes> {
        self.sibling.and_then(value_of)
    }

    fn keeps(&self, head: &Head) -> bool {
        self.header.heads.contains(head) || !self.context.covers(head.stamp.dot)
    }

    fn keeps_ttl(&self, write: &TtlWrite) -> bool {
        let is_held = self.header.ttl_writes.iter().flatten().any(|own| own == write)
            || self.all_siblings.iter().any(|string| string.dot == write.dot && value_of(string).is_none());
        (is_held || !self.context.covers(write.dot))
            && write.command_time.is_none_or(|time| time >= self.context.newest_command())
    }

    fn elements(&self) -> PageResult<Vec<Element>> {
        self.value().map_or(Ok(vec![]), |value| elements(value, &self.header))
    }
}

/// Whether `sibling` is mergeable and a merge with `other` removes none of its heads.
pub(crate) fn heads_survive(sibling: &Sibling, other: &Object) -> bool {
    let Some(Ok(header)) = value_of(sibling).map(|value| Header::decode(value)) else { return false };
    let other = Side::of(other);
    header.heads.iter().all(|head| other.keeps(head))
}

/// Whether each object has a write that the other has not seen.
pub fn are_concurrent(one: &Object, other: &Object) -> bool {
    !one.context.dominates(&other.context) && !other.context.dominates(&one.context)
}

/// The mergeable sibling of the merge of two objects, if it has one. The caller derives its expiry.
pub fn join(ours: &Object, theirs: &Object) -> Option<Sibling> {
    find(ours).or(find(theirs))?;
    let may_page = may_page(ours) && may_page(theirs);
    let (ours, theirs) = (Side::of(ours), Side::of(theirs));
    let heads = surviving_heads(&ours, &theirs);
    // Every removal has a dot, so an object that has seen all writes of the other has also made its removals.
    for (newer, older) in [(&ours, &theirs), (&theirs, &ours)] {
        if newer.context.dominates(older.context) && newer.header.heads == heads {
            return newer.sibling.cloned();
        }
    }
    join_elements(&ours, &theirs, heads, may_page)
}

/// What is left of an object's mergeable sibling after a write that has seen `seen`.
pub(crate) fn without_seen(object: &Object, seen: &Context) -> Option<Sibling> {
    find(object).filter(|_| !seen.dominates(&object.context))?;
    let (ours, writer) =
        (Side::of(object), Side { context: seen, sibling: None, header: Header::default(), all_siblings: &[] });
    join_elements(&ours, &writer, surviving_heads(&ours, &writer), may_page(object))
}

/// An object has the pages of only one collection.
pub(super) fn may_page(object: &Object) -> bool {
    object.siblings.iter().filter_map(collection::value_of).all(|value| !root::is_paged(value) || is_mergeable(value))
}

fn surviving_heads(ours: &Side, theirs: &Side) -> Vec<Head> {
    let mut heads: Vec<_> = ours.header.heads.iter().filter(|head| theirs.keeps(head)).copied().collect();
    heads.extend(theirs.header.heads.iter().filter(|head| !ours.context.covers(head.stamp.dot)));
    heads.sort_unstable();
    heads
}

fn surviving_ttl_writes(ours: &Side, theirs: &Side) -> Option<Vec<TtlWrite>> {
    let (our_writes, their_writes) = (ours.header.ttl_writes.as_ref(), theirs.header.ttl_writes.as_ref());
    our_writes.or(their_writes)?;
    let mut writes = Vec::from_iter(our_writes.into_iter().chain(their_writes).flatten().copied());
    writes.retain(|write| ours.keeps_ttl(write) && theirs.keeps_ttl(write));
    writes.sort_unstable();
    writes.dedup();
    Some(writes)
}

fn join_elements(ours: &Side, theirs: &Side, heads: Vec<Head>, may_page: bool) -> Option<Sibling> {
    let Stamp { time, dot } = heads.last()?.stamp;
    let header = Header { heads, ttl_writes: surviving_ttl_writes(ours, theirs), ..Header::default() };
    let are_whole = [ours, theirs].iter().all(|side| side.value().is_none_or(is_whole));
    let value = match are_whole.then(|| surviving_elements(ours, theirs)) {
        Some(Ok(elements)) => build(header, elements, may_page),
        _ => header.outline(false),
    };
    Some(Sibling { dot, time, payload: Payload::Value(value), metadata: Some(MARKER.into()), expires_ms: None })
}

fn surviving_elements(ours: &Side, theirs: &Side) -> PageResult<Vec<Element>> {
    let (mut elements, mut others) = (ours.elements()?, theirs.elements()?);
    let is_unseen = |element: &Element, by: &Side| !by.context.covers(element.entry.stamp.dot);
    elements.retain(|element| {
        is_unseen(element, theirs) && !mutant!(RemoveUnseenAdds) || others.binary_search(element).is_ok()
    });
    others.retain(|element| is_unseen(element, ours) || mutant!(ReviveRemovedElements));
    elements.append(&mut others);
    // A stable sort merges the two sorted runs in linear time.
    elements.sort();
    elements.dedup();
    Ok(elements)
}

/// All entries of a whole value, sorted.
pub(super) fn elements(value: &Bytes, header: &Header) -> PageResult<Vec<Element>> {
    let mut elements = header.inline.clone();
    if !body_of(value)?.is_empty() {
        let collection = Collection::from_whole(value)?;
        let (kind, tracker) = (collection.kind(), Tracker::decode(value)?);
        collection.for_each_stored(0..collection.len(), |Item { key, value }| {
            let (data_type, key) = (DataType::Collection(kind), Bytes::copy_from_slice(key));
            let entries = tracker.read(kind, value)?.into_iter();
            elements.extend(entries.map(|(_, entry)| Element { data_type, key: key.clone(), entry }));
            Ok(())
        })?;
    }
    elements.sort();
    Ok(elements)
}

/// The result depends only on the heads and entries, so replicas that have joined the same writes share their pages.
fn build(mut header: Header, mut elements: Vec<Element>, may_page: bool) -> Bytes {
    let shown = header.shown();
    let is_empty = !elements.iter().any(|element| shown.includes(element));
    let DataType::Collection(kind) = shown.data_type else {
        return Header { inline: elements, ..header }.encode(&[], is_empty);
    };
    let is_reserved = |element: &Element| matches!(element.entry.effect, Effect::Reserve { .. });
    header.inline = elements.extract_if(.., |element| !shown.includes(element) || is_reserved(element)).collect();

    let members: Vec<&[Element]> = elements.chunk_by(|one, other| one.key == other.key).collect();
    // Fields are numbered by their oldest entries, which approximates the order of insertion.
    let mut by_age: Vec<_> = (0..members.len()).collect();
    by_age.sort_by_key(|index| members[*index][0].entry.stamp);
    let mut numbers = vec![0; members.len()];
    (1..).zip(by_age).for_each(|(number, index)| numbers[index] = number);

    let (mut tracker, mut items, mut scores) = (Tracker::new(Stamp::NONE), vec![], vec![]);
    for (member, number) in members.into_iter().zip(numbers) {
        let (key, entries) = (&member[0].key, member.iter().map(|e| e.entry.clone()).collect::<Vec<Entry>>());
        let plain = match kind {
            Kind::Hash => join_field(number, &entry::text(&entries)).into(),
            Kind::SortedSet => entry::encoded_score(&entries),
            _ => Bytes::new(),
        };
        items.push((key, tracker.write(kind, &entries, &plain)));
        scores.extend((kind == Kind::SortedSet).then_some((key, plain)));
    }
    let scores = score_keys(scores.iter().map(|(key, value)| Item { key, value }));
    let mut collection = Collection::from_items(
        kind,
        items.iter().map(|(key, value)| Item { key, value }),
        scores.iter().map(|key| Item { key, value: &[] }),
        may_page,
    );
    collection.reservations =
        header.inline.iter().filter(|e| shown.includes(e)).filter_map(Element::reservation).collect();
    Header { actors: tracker.actors, ..header }.encode(&collection.encode(), is_empty)
}
