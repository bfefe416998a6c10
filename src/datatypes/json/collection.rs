//! The JSON form of a collection, which the HTTP API and `kv-cli` share. `docs/operations/export.md` specifies it.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv_core::collection::stream::StreamId;
use kv_core::collection::{AnyContents, Contents, GroupContents, StreamContents};
use serde::ser::{Error, SerializeMap};
use serde::{Serialize, Serializer};

/// How bytes that are not UTF-8 are written: `{"base64": "..."}` or `{"hex": "..."}`.
#[derive(Clone, Copy)]
pub enum Binary {
    Base64,
    Hex,
}

/// Serializes as an object with `type`, `value` and, for a hash with field TTLs, `field_expires_ms`.
pub struct CollectionJson<C>(pub C, pub Binary);

struct Elements<'a>(&'a Contents, Binary);

/// The fields of a hash, each with a value.
struct Fields<I>(I, Binary);

struct Array<I>(I);

struct Stream<'a>(&'a StreamContents, Binary);

struct Group<'a>(&'a GroupContents, Binary);

#[derive(Serialize)]
struct Consumer<'a, P> {
    name: Element<'a>,
    seen_ms: u64,
    pending: P,
}

struct Id(StreamId);

struct Element<'a>(&'a [u8], Binary);

/// JSON has no infinite numbers, so those are the strings that Redis uses.
struct Score(f64);

impl<C: std::borrow::Borrow<AnyContents>> Serialize for CollectionJson<C> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (contents, binary, mut object) = (self.0.borrow(), self.1, to.serialize_map(None)?);
        object.serialize_entry("type", contents.kind().name())?;
        match contents {
            AnyContents::Plain(contents) => object.serialize_entry("value", &Elements(contents, binary))?,
            AnyContents::Stream(stream) => object.serialize_entry("value", &Stream(stream, binary))?,
            AnyContents::ExpiringHash(fields) => {
                let values = fields.iter().map(|(field, value, _)| (&field[..], Element(value, binary)));
                let expiries = fields.iter().filter_map(|(field, _, at_ms)| Some((&field[..], (*at_ms)?)));
                object.serialize_entry("value", &Fields(values, binary))?;
                object.serialize_entry("field_expires_ms", &Fields(expiries, binary))?;
            }
            AnyContents::Json(text) => {
                let document: &serde_json::value::RawValue = serde_json::from_slice(text).map_err(S::Error::custom)?;
                object.serialize_entry("value", document)?;
            }
            _ if let Some(blob) = contents.blob() => object.serialize_entry("value", &Element(blob, binary))?,
            _ => return Err(S::Error::custom("the type has no JSON form")),
        }
        object.end()
    }
}

impl Serialize for Elements<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Elements(contents, binary) = *self;
        match contents {
            Contents::Hash(fields) => {
                Fields(fields.iter().map(|(field, value)| (&field[..], Element(value, binary))), binary).serialize(to)
            }
            Contents::SortedSet(members) => {
                to.collect_seq(members.iter().map(|(member, score)| (Element(member, binary), Score(*score))))
            }
            Contents::Set(elements) | Contents::List(elements) => {
                to.collect_seq(elements.iter().map(|element| Element(element, binary)))
            }
        }
    }
}

impl<'a, V: Serialize, I: Iterator<Item = (&'a [u8], V)> + Clone> Serialize for Fields<I> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let pairs = self.0.clone().map(|(field, value)| (Element(field, self.1), value));
        // The names in a JSON object must be text.
        let is_text = self.0.clone().all(|(field, _)| str::from_utf8(field).is_ok());
        if is_text { to.collect_map(pairs) } else { to.collect_seq(pairs) }
    }
}

impl<I: Iterator<Item: Serialize> + Clone> Serialize for Array<I> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.0.clone())
    }
}

impl Serialize for Stream<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Stream(StreamContents { header, entries, groups, idempotency, .. }, binary) = *self;
        let entries = entries.iter().map(|(id, words)| (Id(*id), Array(words.iter().map(|it| Element(it, binary)))));
        let mut object = to.serialize_map(None)?;
        object.serialize_entry("entries", &Array(entries))?;
        object.serialize_entry("last_id", &Id(header.last_id))?;
        object.serialize_entry("max_deleted_id", &Id(header.max_deleted_id))?;
        object.serialize_entry("entries_added", &header.entries_added)?;
        object.serialize_entry("groups", &Array(groups.iter().map(|group| Group(group, binary))))?;
        if !idempotency.is_unused() {
            let messages = idempotency.messages.iter().map(|message| {
                (Element(&message.producer, binary), Element(&message.message_id, binary), Id(message.entry_id))
            });
            object.serialize_entry("idmp", &idempotency.settings)?;
            object.serialize_entry("idmp_messages", &Array(messages))?;
        }
        object.end()
    }
}

impl Serialize for Group<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Group(group, binary) = *self;
        let consumers = group.consumers.iter().map(|consumer| Consumer {
            name: Element(&consumer.name, binary),
            seen_ms: consumer.seen_ms,
            pending: Array(consumer.pending.iter().map(|(id, at_ms, deliveries)| (Id(*id), at_ms, deliveries))),
        });
        let mut object = to.serialize_map(None)?;
        object.serialize_entry("name", &Element(&group.name, binary))?;
        object.serialize_entry("last_id", &Id(group.last_id))?;
        object.serialize_entry("entries_read", &group.entries_read)?;
        object.serialize_entry("consumers", &Array(consumers))?;
        object.end()
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&self.0)
    }
}

impl Serialize for Element<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match (str::from_utf8(self.0), self.1) {
            (Ok(text), _) => to.serialize_str(text),
            (Err(_), Binary::Base64) => to.collect_map([("base64", BASE64_STANDARD.encode(self.0))]),
            (Err(_), Binary::Hex) => to.collect_map([("hex", hex::encode(self.0))]),
        }
    }
}

impl Serialize for Score {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if self.0.is_finite() { to.serialize_f64(self.0) } else { to.collect_str(&self.0) }
    }
}
