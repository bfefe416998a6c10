//! A key's replicated state: its siblings and its causal context.

use std::fmt;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::actor::COMMANDS;
use super::{Actor, Context, Dot, Timestamp, clock};
use crate::blob;
use crate::bucket::Conflict;
use crate::collection::merge;
use crate::form::{Encode, Out, Reader};
use crate::hash::Pieces;
use crate::mutant;

/// The format version, and first byte, of an encoded object.
pub(super) const FORMAT: u8 = 2;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Payload {
    Value(#[serde(with = "crate::blob")] Bytes),
    Tombstone,
}

/// A write that no other write has superseded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sibling {
    pub dot: Dot,
    pub time: Timestamp,
    pub payload: Payload,
    /// Opaque data that the writer's API stores with the value, such as its content type.
    #[serde(with = "crate::blob::option")]
    pub metadata: Option<Bytes>,
    /// The Unix time in milliseconds from which readers treat the value as a tombstone.
    pub expires_ms: Option<u64>,
}

impl Sibling {
    /// Whether this is a tombstone or an expired value.
    pub fn is_deleted(&self, now_ms: u64) -> bool {
        self.payload == Payload::Tombstone || self.expires_ms.is_some_and(|at| at <= now_ms)
    }

    /// Whether a plain write or an edit made it. Of such siblings a merge keeps only the newest.
    pub fn is_command(&self) -> bool {
        clock::is_command(self.time)
    }

    /// The Unix time of the write in milliseconds, by the hybrid clock.
    pub fn written_ms(&self) -> u64 {
        clock::wall_ms(self.time)
    }

    /// The size of the value and its metadata.
    pub fn value_bytes(&self) -> usize {
        let value = match &self.payload {
            Payload::Value(bytes) => bytes.len(),
            Payload::Tombstone => 0,
        };
        value + self.metadata.as_ref().map_or(0, Bytes::len)
    }
}

/// A key's siblings and causal context.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Object {
    /// Covers the siblings and all writes that they superseded.
    pub context: Context,
    /// Sorted by dot.
    pub siblings: Vec<Sibling>,
}

/// The effect of a merge on the local object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merged {
    Unchanged,
    /// The result equals the other object.
    Replaced,
    Changed,
}

/// A hash that identifies an object's version: equal for equal contexts and sibling dots, in any merge order.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Clock(pub u128);

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{:08x}", (self.0 >> 96) as u32)
    }
}

/// Why an object or record could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub String);

impl Object {
    /// Merges another replica's object. Commutative, idempotent and infallible; associative in the context and in the
    /// readable values. (One merge order may leave a tombstone, or one of two commands with equal timestamps, that
    /// another order drops. It disappears when the two results are merged.)
    pub fn merge(&mut self, other: &Object, conflict: Conflict) -> Merged {
        if self.has_all_of(other) {
            return Merged::Unchanged;
        }
        let joined = merge::join(self, other);
        self.siblings.retain(|s| merge::value_of(s).is_none() && other.keeps(s));
        joined.into_iter().for_each(|joined| self.insert(joined));
        for theirs in &other.siblings {
            if !self.context.covers(theirs.dot) && merge::value_of(theirs).is_none() {
                self.insert(theirs.clone());
            }
        }
        self.context.join(&other.context);
        self.settle(conflict);
        merge::refresh_expiry(self);
        Merged::Changed
    }

    /// Removes the siblings, and the elements of a mergeable value, that a writer has seen.
    pub(super) fn remove_seen(&mut self, seen: &Context) {
        let rest = merge::without_seen(self, seen);
        self.siblings.retain(|s| !seen.covers(s.dot) && merge::value_of(s).is_none());
        rest.into_iter().for_each(|rest| self.insert(rest));
    }

    /// Whether another object's sibling survives a merge with this one.
    fn keeps(&self, sibling: &Sibling) -> bool {
        self.holds(sibling.dot) || !self.context.covers(sibling.dot) || merge::heads_survive(sibling, self)
    }

    /// Whether a merge with `other` changes nothing.
    pub(super) fn has_all_of(&self, other: &Object) -> bool {
        self.context.dominates(&other.context) && self.siblings.iter().all(|s| other.keeps(s))
    }

    /// Whether a merge with `other` yields `other`, apart from [`Object::settle`].
    pub(super) fn is_superseded_by(&self, other: &Object) -> bool {
        let is_later = other.context.time >= self.context.time && other.context.dominates(&self.context);
        is_later && other.siblings.iter().all(|s| self.keeps(s))
    }

    /// Inserts a sibling in dot order.
    pub(super) fn insert(&mut self, sibling: Sibling) {
        let position = self.siblings.partition_point(|s| s.dot < sibling.dot);
        self.siblings.insert(position, sibling);
    }

    /// Drops all commands but the newest, tombstones that are concurrent with a value, and in an `lww` bucket all
    /// siblings but the newest. Their dots stay in the context, so they cannot reappear. A mergeable value takes no
    /// part in this.
    pub fn settle(&mut self, conflict: Conflict) {
        if matches!(&self.siblings[..], [only] if only.time >= self.context.newest_command()) {
            return;
        }
        let newest = self.newest_command().map(|s| (s.time, s.dot));
        let seen = self.context.newest_command();
        let is_newest = |s: &Sibling| s.time >= seen && Some((s.time, s.dot)) == newest;
        self.siblings.retain(|s| !s.is_command() || is_newest(s) || mutant!(KeepOldCommands));
        if self.siblings.len() < 2 {
            return;
        }
        let mergeable = self.siblings.extract_if(.., |s| merge::value_of(s).is_some()).last();
        if conflict == Conflict::Lww {
            let newest = self.siblings.iter().map(|s| (s.time, s.dot)).max();
            self.siblings.retain(|s| Some((s.time, s.dot)) == newest);
        } else if self.siblings.iter().any(|s| s.payload != Payload::Tombstone) {
            self.siblings.retain(|s| s.payload != Payload::Tombstone);
        }
        mergeable.into_iter().for_each(|mergeable| self.insert(mergeable));
    }

    /// The latest write, if it was a command.
    pub fn latest_command(&self) -> Option<&Sibling> {
        self.newest_command().filter(|s| clock::seen(s.time) == self.context.time)
    }

    /// The newest sibling that is a plain write or an edit.
    pub fn newest_command(&self) -> Option<&Sibling> {
        self.siblings.iter().filter(|s| s.is_command()).max_by_key(|s| (s.time, s.dot))
    }

    /// When `sibling` was written, in milliseconds since 1970. A write under a retained claim has the claim's
    /// timestamp, and records its own time in the context.
    pub fn written_ms(&self, sibling: &Sibling) -> u64 {
        let is_only_edit = self.siblings.len() == 1 && clock::is_edit(sibling.time);
        clock::wall_ms(if is_only_edit { self.context.time } else { sibling.time })
    }

    /// Whether a sibling has this dot.
    pub fn holds(&self, dot: Dot) -> bool {
        self.siblings.binary_search_by_key(&dot, |s| s.dot).is_ok()
    }

    /// Whether `seen` fails to cover some sibling, tombstones included.
    pub fn has_more_than(&self, seen: &Context) -> bool {
        self.siblings.iter().any(|s| !seen.covers(s.dot))
    }

    /// The siblings that have an unexpired value, newest first.
    pub fn values(&self, now_ms: u64) -> Vec<&Sibling> {
        let mut values: Vec<_> = self.readable(now_ms).collect();
        values.sort_by_key(|s| std::cmp::Reverse((s.time, s.dot)));
        values
    }

    pub fn values_count(&self, now_ms: u64) -> u32 {
        self.readable(now_ms).count() as u32
    }

    pub(crate) fn readable(&self, now_ms: u64) -> impl Iterator<Item = &Sibling> {
        let hidden = merge::hidden(self, now_ms);
        self.siblings.iter().filter(move |s| !s.is_deleted(now_ms) && Some(s.dot) != hidden)
    }

    /// Whether every sibling is a tombstone or has a TTL, so that the key can eventually be reaped.
    pub fn fades(&self) -> bool {
        self.siblings.iter().all(|s| s.payload == Payload::Tombstone || s.expires_ms.is_some())
    }

    pub fn is_deleted(&self, now_ms: u64) -> bool {
        self.values_count(now_ms) == 0
    }

    /// The latest expiry among the siblings, in Unix milliseconds.
    pub fn expires_last_ms(&self) -> Option<u64> {
        self.siblings.iter().filter_map(|s| s.expires_ms).max()
    }

    /// The number of context entries and dots whose actors have no sibling.
    pub fn idle_entries(&self) -> usize {
        let is_needed = self.needed_actors();
        let is_idle = |actor| !is_needed(actor);
        let entries = self.context.vector.iter().filter(|(actor, _)| is_idle(*actor)).count();
        entries + self.context.dots.iter().filter(|dot| is_idle(dot.actor)).count()
    }

    /// Removes the idle entries. Safe only if no store or message has a write that they cover; see
    /// [`crate::reap`].
    pub fn prune(&mut self) {
        let mut context = std::mem::take(&mut self.context);
        context.retain(self.needed_actors());
        self.context = context;
    }

    /// Tells whether a sibling, or an element of one, depends on an actor's entry.
    fn needed_actors(&self) -> impl Fn(Actor) -> bool {
        let of_elements = merge::find(self).map_or(Ok(vec![]), |(_, value)| merge::live_actors(value));
        move |actor| {
            self.siblings.iter().any(|s| s.dot.actor == actor || actor == COMMANDS && s.is_command())
                || of_elements.as_ref().map_or(true, |actors| actors.binary_search(&actor).is_ok())
        }
    }

    pub fn value_bytes(&self) -> usize {
        self.siblings.iter().map(Sibling::value_bytes).sum()
    }

    pub fn clock(&self) -> Clock {
        /// A separator: no write has this dot.
        const END: Dot = Dot { actor: Actor { incarnation: 0, birth: 0 }, counter: 0 };
        let mut hash = Pieces::new();
        let mut event = |dot: Dot| {
            hash.add([dot.actor.incarnation, dot.actor.birth, dot.counter].map(u64::to_be_bytes).as_flattened());
        };
        self.context.vector.iter().for_each(|(actor, counter)| event(Dot { actor, counter }));
        if self.context.newest_command() > 0 {
            event(Dot { actor: COMMANDS, counter: self.context.newest_command() });
        }
        event(END);
        self.context.dots.iter().for_each(|dot| event(*dot));
        event(END);
        self.siblings.iter().for_each(|s| event(s.dot));
        Clock(hash.digest128())
    }

    /// The encoding used on disk and on the wire.
    pub fn encode(&self) -> Bytes {
        let length = self.encoded_bytes();
        if length <= blob::COMPACT_BYTES_MAX {
            return blob::compact(length, |room| self.encode_into(room));
        }
        // This buffer is not zeroed first.
        let mut encoded = BytesMut::with_capacity(length);
        encoded.put(&[FORMAT]);
        self.write(&mut encoded);
        encoded.freeze()
    }

    pub fn encoded_bytes(&self) -> usize {
        1 + self.length()
    }

    pub(super) fn encode_into(&self, mut room: &mut [u8]) {
        room.put(&[FORMAT]);
        self.write(&mut room);
    }

    /// Decodes and validates an object. Its values are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Object, Malformed> {
        Object::decode_at(bytes, 0)
    }

    pub(super) fn decode_at(bytes: &Bytes, offset: usize) -> Result<Object, Malformed> {
        match bytes.get(offset) {
            Some(&FORMAT) => {}
            Some(other) => return Err(Malformed(format!("object format {other} is not supported by this version"))),
            None => return Err(Malformed("empty object".into())),
        }
        let object: Object = match Reader::new(bytes, offset + 1).read() {
            Some(object) => object,
            None => Reader::new(bytes, offset + 1).read_with_serde().map_err(|e| Malformed(e.to_string()))?,
        };
        let sorted = object.siblings.windows(2).all(|w| w[0].dot < w[1].dot);
        if !sorted || !object.context.is_well_formed() {
            return Err(Malformed("entries out of order".into()));
        }
        match object.siblings.iter().find(|s| !object.context.covers(s.dot)) {
            Some(stray) => Err(Malformed(format!("sibling {} is not in the object's own context", stray.dot))),
            None => Ok(object),
        }
    }
}
