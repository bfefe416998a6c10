//! A key's stored record: the replicated object, preceded by a header that is local to the replica.

use bytes::Bytes;

use super::{Actor, Clock, Malformed, Object};
use crate::form::Out;
use crate::{blob, collection};

/// Header flag: a mark follows.
const MARKED: u8 = 1;
/// Header flag: the object will become reapable ([`Object::fades`]).
const FADING: u8 = 2;
/// Header flag: the object has a collection. Releases that would take it for a string reject this flag.
const COLLECTION: u8 = 4;
/// Header flag: that collection has pages.
const PAGED: u8 = 8;
/// One byte of flags, then `since_ms` in big-endian order.
const HEADER_BYTES: usize = 9;
/// The mark's incarnation and birth number, both big-endian.
const MARK_BYTES: usize = 16;

/// An object as a replica stores it. Only the object is ever sent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// The actor under which this replica last minted a dot for the key. Valid only within its incarnation.
    pub mark: Option<Actor>,
    /// The start of this version's grace period, in Unix milliseconds by the local clock: when the replica stored it or
    /// when its last value expires, whichever is later.
    pub since_ms: u64,
    pub object: Object,
}

/// The properties of a record that are cached to avoid decoding it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    pub clock: Clock,
    /// See [`Record::since_ms`].
    pub since_ms: u64,
    /// See [`Object::fades`].
    pub fades: bool,
    /// An expired value counts until it is stripped.
    pub has_value: bool,
}

impl Record {
    pub fn summary(&self) -> Summary {
        let Record { since_ms, object, .. } = self;
        Summary { clock: object.clock(), since_ms: *since_ms, fades: object.fades(), has_value: object.has_value() }
    }

    /// Restarts the grace period after the object has changed.
    pub fn renew(&mut self, now_ms: u64) {
        self.since_ms = now_ms.max(self.object.expires_last_ms().unwrap_or(0));
    }

    /// Returns the encoded record, and the encoded object as a slice of it.
    pub fn encode(&self) -> (Bytes, Bytes) {
        let record = self.encode_with(self.object.encoded_bytes(), |object| self.object.encode_into(object));
        let object = record.slice(self.header_bytes()..);
        (record, object)
    }

    /// Encodes the record, reusing an existing encoding of its object.
    pub fn encode_around(&self, object: &[u8]) -> Bytes {
        self.encode_with(object.len(), |room| room.copy_from_slice(object))
    }

    fn flags(&self) -> u8 {
        let flag = |flag, is_set| if is_set { flag } else { 0 };
        let has_collection = self.object.siblings.iter().any(|sibling| collection::value_of(sibling).is_some());
        flag(MARKED, self.mark.is_some())
            | flag(FADING, self.object.fades())
            | flag(COLLECTION, has_collection)
            | flag(PAGED, has_collection && collection::paged_value(&self.object).is_some())
    }

    /// Whether an encoded record has a collection with pages. Reads only the flags.
    #[inline]
    pub fn is_paged(stored: &[u8]) -> bool {
        stored.first().is_some_and(|flags| flags & !(MARKED | FADING) == COLLECTION | PAGED)
    }

    /// The record with an invalid header, so that it counts as corrupt and is repaired from other replicas.
    pub fn invalidated(stored: &[u8]) -> Bytes {
        [&[u8::MAX], stored].concat().into()
    }

    fn header_bytes(&self) -> usize {
        HEADER_BYTES + if self.mark.is_some() { MARK_BYTES } else { 0 }
    }

    fn encode_with(&self, object_bytes: usize, object: impl FnOnce(&mut [u8])) -> Bytes {
        blob::compact(self.header_bytes() + object_bytes, |mut room| {
            room.put(&[self.flags()]);
            room.put(&self.since_ms.to_be_bytes());
            if let Some(actor) = self.mark {
                room.put(&actor.incarnation.to_be_bytes());
                room.put(&actor.birth.to_be_bytes());
            }
            object(room);
        })
    }

    pub fn decode(stored: &Bytes) -> Result<Record, Malformed> {
        let Header { mark, since_ms, length, .. } = header(stored)?;
        Ok(Record { mark, since_ms, object: Object::decode_at(stored, length)? })
    }

    /// Returns the mark and the encoded object, without decoding the object.
    #[inline]
    pub fn split(stored: &Bytes) -> Result<(Option<Actor>, Bytes), Malformed> {
        header(stored).map(|header| (header.mark, stored.slice(header.length..)))
    }

    #[inline]
    pub fn check_header(stored: &[u8]) -> Result<(), Malformed> {
        header(stored).map(drop)
    }

    /// The start of an encoded record's grace period, if its object [fades](Object::fades). Reads only the header.
    pub fn fading_since_ms(stored: &Bytes) -> Option<u64> {
        header(stored).ok().filter(|header| header.is_fading).map(|header| header.since_ms)
    }
}

struct Header {
    mark: Option<Actor>,
    since_ms: u64,
    is_fading: bool,
    /// The offset of the encoded object.
    length: usize,
}

#[inline(always)]
fn header(stored: &[u8]) -> Result<Header, Malformed> {
    let bad = || Malformed("invalid record header".into());
    let flags = *stored.first().filter(|flags| **flags <= MARKED | FADING | COLLECTION | PAGED).ok_or_else(bad)?;
    let has_mark = flags & MARKED != 0;
    let length = HEADER_BYTES + if has_mark { MARK_BYTES } else { 0 };
    if stored.len() < length {
        return Err(bad());
    }
    let number = |at: usize| u64::from_be_bytes(stored[at..at + 8].try_into().expect("eight bytes"));
    let mark = has_mark.then(|| Actor { incarnation: number(HEADER_BYTES), birth: number(HEADER_BYTES + 8) });
    Ok(Header { mark, since_ms: number(1), is_fading: flags & FADING != 0, length })
}
