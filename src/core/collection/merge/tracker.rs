//! Keeps the entries of a mergeable collection in step with the changes that commands make.

use bytes::Bytes;

use super::entry::{self, Effect, Entry, Update};
use super::header::{DataType, Element, Head, Header};
use super::{Stamp, TtlRegister};
use crate::collection::page::{Item, Reader, put_number, put_string};
use crate::collection::root::Index;
use crate::collection::tree::Place;
use crate::collection::typed::{decode_score, member_key, shown_value};
use crate::collection::{Collection, Kind, PageError, PageResult};
use crate::version::{Actor, Context, Timestamp};

/// The state of a mergeable collection besides its trees. An item's value is its entries, as one string, followed by
/// the value that it would have in an atomic collection.
#[derive(Clone)]
pub(in crate::collection) struct Tracker {
    /// Of the write that will store the changes.
    stamp: Stamp,
    created: Timestamp,
    /// As in [`Header`].
    pub(super) actors: Vec<(Actor, u64)>,
    /// The entries of the stored reservations.
    reserved: Vec<Element>,
    ttl: TtlRegister,
}

/// An item's value as in an atomic collection.
pub(in crate::collection) fn without_entries(stored: &[u8]) -> &[u8] {
    let mut reader = Reader(stored);
    reader.string().map_or(&[], |_| reader.0)
}

impl Tracker {
    pub(super) fn new(stamp: Stamp) -> Tracker {
        Tracker { stamp, created: stamp.time, actors: vec![], reserved: vec![], ttl: TtlRegister::default() }
    }

    pub fn decode(value: &[u8]) -> PageResult<Tracker> {
        let header = Header::decode(value)?;
        let shown = header.shown();
        let ttl = TtlRegister::new(&header, shown.data_type, None);
        let Header { actors, inline: mut reserved, .. } = header;
        reserved.retain(|element| shown.includes(element));
        Ok(Tracker { stamp: Stamp::NONE, created: shown.created, actors, reserved, ttl })
    }

    /// The value of a write. It has seen every head and entry, so those that were not shown are dropped.
    pub fn encode(&self, collection: &Collection, body: &[u8], expires_ms: Option<u64>) -> Bytes {
        let (stamp, data_type) = (self.stamp, DataType::Collection(collection.kind()));
        let inline = collection.reservations.iter().map(|reservation| {
            let effect = Effect::Reserve { id: reservation.id, deadline_ms: reservation.deadline_ms };
            self.reserved.iter().find(|stored| stored.entry.effect == effect).cloned().unwrap_or_else(|| Element {
                data_type,
                key: member_key(&reservation.element).into(),
                entry: Entry { stamp, effect },
            })
        });
        let used = self.actors.iter().rposition(|(_, entries)| *entries > 0).map_or(0, |last| last + 1);
        let heads = vec![Head { stamp, data_type, created: self.created, expires_ms }];
        let ttl_writes = Some(self.ttl.clone().commit(stamp.dot, data_type, expires_ms));
        Header { heads, ttl_writes, actors: self.actors[..used].to_vec(), inline: inline.collect() }.encode(body, false)
    }

    /// An item's entries, each with its actor's position.
    pub(super) fn read(&self, kind: Kind, stored: &[u8]) -> PageResult<Vec<(usize, Entry)>> {
        let mut reader = Reader(stored);
        let (from, mut entries) = (&mut Reader(reader.string()?), vec![]);
        while !from.is_empty() {
            let position = from.size()?;
            let stamp = Stamp::read_without_actor(self.actors.get(position).ok_or(PageError::Corrupt)?.0, from)?;
            entries.push((position, Entry { stamp, effect: Effect::read(from, shown_value(kind, reader.0))? }));
        }
        Ok(entries)
    }

    pub(super) fn entries(&self, kind: Kind, stored: &[u8]) -> PageResult<Vec<Entry>> {
        Ok(self.read(kind, stored)?.into_iter().map(|(_, entry)| entry).collect())
    }

    /// Whether each position that both use has the same actor.
    pub(super) fn has_positions_of(&self, other: &Tracker) -> bool {
        self.actors.iter().zip(&other.actors).all(|(one, other)| one.0 == other.0 || one.1 == 0 || other.1 == 0)
    }

    /// The entries of an item that is being replaced or removed.
    pub(super) fn release(&mut self, kind: Kind, stored: &[u8]) -> PageResult<Vec<Entry>> {
        let entries = self.read(kind, stored)?.into_iter().map(|(position, entry)| {
            self.actors[position].1 = self.actors[position].1.saturating_sub(1);
            entry
        });
        Ok(entries.collect())
    }

    /// The value of a new item.
    pub(super) fn write(&mut self, kind: Kind, entries: &[Entry], plain: &[u8]) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(16 * entries.len());
        for Entry { stamp, effect } in entries {
            let actor = stamp.dot.actor;
            let known = self.actors.iter().position(|(known, _)| *known == actor);
            let position = known.or_else(|| self.actors.iter().position(|(_, entries)| *entries == 0));
            let position = position.unwrap_or_else(|| {
                self.actors.push((actor, 0));
                self.actors.len() - 1
            });
            self.actors[position] = (actor, self.actors[position].1 + 1);
            put_number(&mut encoded, position as u64);
            stamp.write_without_actor(&mut encoded);
            effect.write(Some(shown_value(kind, plain)), &mut encoded);
        }
        let mut stored = Vec::with_capacity(size_of::<u32>() + encoded.len() + plain.len());
        put_string(&mut stored, &encoded);
        stored.extend_from_slice(plain);
        stored
    }
}

impl Collection {
    pub fn is_mergeable(&self) -> bool {
        self.tracker.is_some()
    }

    /// `None` for an atomic collection.
    pub fn ttl_register(&mut self) -> Option<&mut TtlRegister> {
        self.tracker.as_mut().map(|tracker| &mut tracker.ttl)
    }

    /// Sets the stamp that later changes of a mergeable collection get.
    pub fn set_stamp(&mut self, stamp: Stamp) {
        if let Some(tracker) = &mut self.tracker {
            tracker.stamp = stamp;
        }
    }

    /// Turns a new collection into a mergeable one whose elements `stamp` has written. A list stays atomic.
    pub fn into_mergeable(mut self, stamp: Stamp) -> PageResult<Collection> {
        let (kind, mut tracker) = (self.kind(), Tracker::new(stamp));
        if kind == Kind::List || self.is_extended() {
            return Ok(self);
        }
        let mut items = Vec::with_capacity(self.len());
        self.for_each_stored(0..self.len(), |Item { key, value }| {
            let entries = Update::Assign.apply(vec![], stamp, shown_value(kind, value));
            items.push((key.to_vec(), tracker.write(kind, &entries, value)));
            Ok(())
        })?;
        self.replace_tree(Index::Elements, items.iter().map(|(key, value)| Item { key, value }));
        self.tracker = Some(Box::new(tracker));
        Ok(self)
    }

    /// Writes a field or member. `plain` is its item's value in an atomic collection.
    pub(in crate::collection) fn put_member(&mut self, key: &[u8], plain: &[u8], how: Update) -> PageResult<()> {
        let Some(stamp) = self.tracker.as_ref().map(|tracker| tracker.stamp) else {
            return self.put(Index::Elements, Place::Sorted, key, plain);
        };
        let kind = self.kind();
        self.put_entries(key, plain, |old| how.apply(old, stamp, shown_value(kind, plain)))
    }

    fn put_entries(&mut self, key: &[u8], plain: &[u8], new: impl FnOnce(Vec<Entry>) -> Vec<Entry>) -> PageResult<()> {
        let (kind, mut tracker) = (self.kind(), self.tracker.take().ok_or(PageError::Corrupt)?);
        let old = self.search_stored(key)?.map_or(Ok(vec![]), |stored| tracker.release(kind, stored))?;
        let stored = tracker.write(kind, &new(old), plain);
        self.tracker = Some(tracker);
        self.put(Index::Elements, Place::Sorted, key, &stored)
    }

    /// Accounts for items that are about to be removed.
    pub(in crate::collection) fn release(&mut self, range: std::ops::Range<usize>) -> PageResult<()> {
        let Some(mut tracker) = self.tracker.take() else { return Ok(()) };
        self.for_each_stored(range, |item| tracker.release(self.kind(), item.value).map(drop))?;
        self.tracker = Some(tracker);
        Ok(())
    }

    /// Removes only those entries of a field or member that `seen` covers. Returns whether the element is gone.
    pub fn remove_observed(&mut self, name: &[u8], seen: &Context) -> PageResult<bool> {
        let mut unseen = self.entries_of(&member_key(name))?;
        unseen.retain(|entry| !seen.covers(entry.stamp.dot));
        if unseen.is_empty() { self.remove_member(name) } else { self.set_entries(name, unseen).map(|()| false) }
    }

    /// The entries of the element with this key in the tree. An atomic collection has none.
    pub(super) fn entries_of(&self, key: &[u8]) -> PageResult<Vec<Entry>> {
        let found = self.tracker.as_ref().zip(self.search_stored(key)?);
        found.map_or(Ok(vec![]), |(tracker, stored)| tracker.entries(self.kind(), stored))
    }

    /// Gives a field or member these entries, and the value that they add up to.
    pub(super) fn set_entries(&mut self, name: &[u8], entries: Vec<Entry>) -> PageResult<()> {
        match self.kind() {
            _ if entries.is_empty() => return self.remove_member(name).map(drop),
            Kind::Hash => self.set_field(name, &entry::text(&entries)).map(drop)?,
            Kind::SortedSet => self.set_score(name, decode_score(&entry::encoded_score(&entries)))?,
            _ => return self.put_entries(&member_key(name), &[], |_| entries),
        }
        let plain = self.member(name)?.unwrap_or_default().to_vec();
        self.put_entries(&member_key(name), &plain, |_| entries)
    }
}
