//! The part of a mergeable value that precedes its trees. `docs/internals/formats.md` describes the encoding.

use bytes::Bytes;

use super::Stamp;
use super::entry::{Effect, Entry};
use super::ttl::{TtlWrite, longest};
use crate::collection::page::{Reader, put_number, put_string};
use crate::collection::root::{PAGED, is_paged};
use crate::collection::typed::name_of;
use crate::collection::{End, Kind, PageError, PageResult, Reservation};
use crate::version::{Actor, Dot, Timestamp, from_wall_us, wall_ms};

/// Flags in the first byte of a value.
const MERGEABLE: u8 = 0x40;
const INCOMPLETE: u8 = 0x20;
/// No element is shown.
const EMPTY: u8 = 0x10;
const HAS_TTL_REGISTER: u8 = 0x08;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum DataType {
    Counter,
    Collection(Kind),
}

/// A write that no other write has seen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Head {
    pub stamp: Stamp,
    pub data_type: DataType,
    /// When the key last came into existence, as far as the write knew. None of its entries is older.
    pub created: Timestamp,
    pub expires_ms: Option<u64>,
}

/// An entry with the element that it belongs to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Element {
    pub data_type: DataType,
    /// As in the element tree; empty for a counter.
    pub key: Bytes,
    pub entry: Entry,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Header {
    /// Oldest first. A decoded header has at least one.
    pub heads: Vec<Head>,
    /// `None` if the value was written before every node ran release 0.1.4.
    pub ttl_writes: Option<Vec<TtlWrite>>,
    /// The actors that entries in the tree refer to by position, each with its number of entries.
    pub actors: Vec<(Actor, u64)>,
    /// The entries outside the tree: a counter's, those of reserved members, and those that are not shown.
    pub inline: Vec<Element>,
}

/// What the heads say about the key.
#[derive(Clone, Copy)]
pub(super) struct Shown {
    pub data_type: DataType,
    pub created: Timestamp,
    pub expires_ms: Option<u64>,
    /// Older entries had expired when the key was created again.
    pub since: Timestamp,
}

impl Element {
    pub fn reservation(&self) -> Option<Reservation> {
        let Effect::Reserve { id, deadline_ms } = self.entry.effect else { return None };
        Some(Reservation { id, deadline_ms, end: End::Front, element: Bytes::copy_from_slice(name_of(&self.key)) })
    }
}

impl Shown {
    pub fn includes(&self, element: &Element) -> bool {
        element.data_type == self.data_type && element.entry.stamp.time >= self.since
    }
}

/// Whether the value of a collection's sibling is mergeable.
pub fn is_mergeable(value: &[u8]) -> bool {
    has_flag(value, MERGEABLE)
}

pub(super) fn is_incomplete(value: &[u8]) -> bool {
    has_flag(value, INCOMPLETE)
}

pub(super) fn is_empty(value: &[u8]) -> bool {
    has_flag(value, EMPTY)
}

fn has_flag(value: &[u8], flag: u8) -> bool {
    value.first().is_some_and(|flags| flags & flag != 0)
}

/// The encoded collection within a value of either mode. It is empty for a counter.
pub(in crate::collection) fn body_of(value: &[u8]) -> PageResult<&[u8]> {
    if !is_mergeable(value) {
        return Ok(value);
    }
    let mut reader = Reader(&value[1..]);
    reader.string()?;
    if is_incomplete(value) { Err(PageError::Missing) } else { Ok(reader.0) }
}

/// What follows the header of an incomplete value.
pub(super) fn delta_of(value: &[u8]) -> Option<&[u8]> {
    let mut reader = Reader(value.get(1..).filter(|_| is_incomplete(value))?);
    reader.string().ok().map(|_| reader.0)
}

impl Header {
    pub fn newest(&self) -> &Head {
        self.heads.last().expect("a value has a head")
    }

    pub fn shown(&self) -> Shown {
        self.shown_with(None)
    }

    /// The longest TTL that a command has set applies, including that of a concurrent `string`. Heads that were written
    /// after its deadline without knowing of it have created the key again, and keep the TTL that they knew.
    pub fn shown_with(&self, string: Option<TtlWrite>) -> Shown {
        let shown = self.shown_by_heads();
        let Some(writes) = &self.ttl_writes else { return shown };
        let writes = writes.iter().chain(&string).filter(|write| write.data_type == shown.data_type);
        let Some(expires_ms) = longest(writes.map(|write| write.expires_ms)) else { return shown };
        let Some(deadline) = expires_ms else { return Shown { expires_ms, ..shown } };
        let is_late = |head: &&Head| {
            head.data_type == shown.data_type
                && wall_ms(head.stamp.time) >= deadline
                && head.expires_ms.is_none_or(|at| at > deadline)
        };
        match longest(self.heads.iter().filter(is_late).map(|head| head.expires_ms)) {
            None => Shown { expires_ms, ..shown },
            Some(expires_ms) => {
                let since = shown.since.max(from_wall_us(deadline * 1000));
                Shown { created: shown.created.max(since), expires_ms, since, ..shown }
            }
        }
    }

    /// The newest head decides the type. The heads of that type whose lifetimes overlap with its own are versions of
    /// one key, which gets the longest of their TTLs.
    fn shown_by_heads(&self) -> Shown {
        let Head { data_type, mut created, mut expires_ms, .. } = *self.newest();
        let same_type = || self.heads.iter().filter(|head| head.data_type == data_type);
        let had_expired = |head: &Head, time| head.expires_ms.is_some_and(|at| at <= wall_ms(time));
        while let Some(older) = same_type().find(|head| head.created < created && !had_expired(head, created)) {
            created = older.created;
        }
        let mut since = 0;
        for head in same_type() {
            if head.created < created {
                since = created;
            } else {
                expires_ms = expires_ms.zip(head.expires_ms).map(|(one, other)| one.max(other));
            }
        }
        Shown { data_type, created, expires_ms, since }
    }

    pub fn all_actors(&self) -> impl Iterator<Item = Actor> {
        let stamps = self.heads.iter().map(|head| head.stamp).chain(self.inline.iter().map(|e| e.entry.stamp));
        let in_tree = self.actors.iter().filter(|(_, entries)| *entries > 0).map(|(actor, _)| *actor);
        let of_ttl = self.ttl_writes.iter().flatten().map(|write| write.dot.actor);
        stamps.map(|stamp| stamp.dot.actor).chain(in_tree).chain(of_ttl)
    }

    /// The whole value. `body` is the encoded collection of the shown elements.
    pub fn encode(&self, body: &[u8], is_empty: bool) -> Bytes {
        self.encode_with(if is_paged(body) { PAGED } else { 0 } | if is_empty { EMPTY } else { 0 }, body)
    }

    /// An incomplete value with these heads. Like a root, it counts as paged, so it is not stored without pages.
    pub fn outline(&self, is_empty: bool) -> Bytes {
        Header { heads: self.heads.clone(), ttl_writes: self.ttl_writes.clone(), ..Header::default() }
            .encode_delta(&[], is_empty)
    }

    pub fn encode_delta(self, body: &[u8], is_empty: bool) -> Bytes {
        Header { actors: vec![], ..self }.encode_with(PAGED | INCOMPLETE | if is_empty { EMPTY } else { 0 }, body)
    }

    fn encode_with(&self, flags: u8, body: &[u8]) -> Bytes {
        let mut header = Vec::with_capacity(128);
        put_number(&mut header, self.heads.len() as u64);
        for Head { stamp, data_type, created, expires_ms } in &self.heads {
            put_stamp(&mut header, stamp);
            header.push(data_type.code());
            put_number(&mut header, created >> 8);
            put_number(&mut header, expires_ms.map_or(0, |at| at.saturating_add(1)));
        }
        put_number(&mut header, self.actors.len() as u64);
        for (actor, entries) in &self.actors {
            put_number(&mut header, *entries);
            if *entries > 0 {
                put_actor(&mut header, actor);
            }
        }
        let ttl_writes = Vec::from_iter(self.ttl_writes.iter().flatten().copied().map(TtlWrite::to_element));
        for Element { data_type, key, entry } in self.inline.iter().chain(&ttl_writes) {
            header.push(data_type.code());
            put_string(&mut header, key);
            put_stamp(&mut header, &entry.stamp);
            entry.effect.write(None, &mut header);
        }
        let mut value = Vec::with_capacity(size_of::<u64>() + header.len() + body.len());
        value.push(MERGEABLE | flags | if self.ttl_writes.is_some() { HAS_TTL_REGISTER } else { 0 });
        put_string(&mut value, &header);
        value.extend_from_slice(body);
        value.into()
    }

    pub fn decode(value: &[u8]) -> PageResult<Header> {
        let encoded = value.get(1..).filter(|_| is_mergeable(value)).ok_or(PageError::Corrupt)?;
        let (from, mut header) = (&mut Reader(Reader(encoded).string()?), Header::default());
        for _ in 0..from.size()? {
            let (stamp, data_type, created) = (read_stamp(from)?, DataType::read(from)?, from.number()? << 8);
            header.heads.push(Head { stamp, data_type, created, expires_ms: from.number()?.checked_sub(1) });
        }
        for _ in 0..from.size()? {
            let entries = from.number()?;
            header.actors.push((if entries > 0 { read_actor(from)? } else { Stamp::NONE.dot.actor }, entries));
        }
        header.ttl_writes = has_flag(value, HAS_TTL_REGISTER).then(Vec::new);
        while !from.is_empty() {
            let (data_type, key) = (DataType::read(from)?, Bytes::copy_from_slice(from.string()?));
            let entry = Entry { stamp: read_stamp(from)?, effect: Effect::read(from, &[])? };
            let element = Element { data_type, key, entry };
            match TtlWrite::from_element(&element)? {
                Some(write) => header.ttl_writes.get_or_insert_default().push(write),
                None => header.inline.push(element),
            }
        }
        if header.heads.is_empty() || !header.heads.is_sorted() { Err(PageError::Corrupt) } else { Ok(header) }
    }
}

impl DataType {
    pub fn code(self) -> u8 {
        if let DataType::Collection(kind) = self { kind as u8 } else { 0 }
    }

    pub fn read(from: &mut Reader) -> PageResult<DataType> {
        let code = from.byte()?;
        let collections = [Kind::Hash, Kind::Set, Kind::SortedSet].map(DataType::Collection);
        collections.into_iter().chain([DataType::Counter]).find(|t| t.code() == code).ok_or(PageError::Corrupt)
    }
}

fn put_actor(out: &mut Vec<u8>, actor: &Actor) {
    out.extend_from_slice(&actor.incarnation.to_be_bytes());
    put_number(out, actor.birth);
}

fn read_actor(from: &mut Reader) -> PageResult<Actor> {
    let incarnation = from.take(size_of::<u64>())?.try_into().map_err(|_| PageError::Corrupt)?;
    Ok(Actor { incarnation: u64::from_be_bytes(incarnation), birth: from.number()? })
}

pub(super) fn put_stamp(out: &mut Vec<u8>, stamp: &Stamp) {
    put_actor(out, &stamp.dot.actor);
    stamp.write_without_actor(out);
}

pub(super) fn read_stamp(from: &mut Reader) -> PageResult<Stamp> {
    Stamp::read_without_actor(read_actor(from)?, from)
}

impl Stamp {
    pub(super) fn write_without_actor(&self, out: &mut Vec<u8>) {
        put_number(out, self.dot.counter);
        put_number(out, self.time >> 8);
    }

    pub(super) fn read_without_actor(actor: Actor, from: &mut Reader) -> PageResult<Stamp> {
        Ok(Stamp { dot: Dot { actor, counter: from.number()? }, time: from.number()? << 8 })
    }
}
