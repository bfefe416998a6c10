//! The JSON form of a collection, which the HTTP API and `kv-cli` share. `docs/export.md` specifies it.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv_core::collection::Contents;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

/// How bytes that are not UTF-8 are written: `{"base64": "..."}` or `{"hex": "..."}`.
#[derive(Clone, Copy)]
pub enum Binary {
    Base64,
    Hex,
}

/// Serializes as an object with `type` and `value`.
pub struct CollectionJson<C>(pub C, pub Binary);

struct Elements<'a>(&'a Contents, Binary);

struct Element<'a>(&'a [u8], Binary);

/// JSON has no infinite numbers, so those are the strings that Redis uses.
struct Score(f64);

impl<C: std::borrow::Borrow<Contents>> Serialize for CollectionJson<C> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (contents, mut object) = (self.0.borrow(), to.serialize_map(Some(2))?);
        object.serialize_entry("type", contents.kind().name())?;
        object.serialize_entry("value", &Elements(contents, self.1))?;
        object.end()
    }
}

impl Serialize for Elements<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Elements(contents, binary) = *self;
        match contents {
            Contents::Hash(fields) => {
                let pairs = fields.iter().map(|(field, value)| (Element(field, binary), Element(value, binary)));
                // The names in a JSON object must be text.
                let is_text = fields.iter().all(|(field, _)| str::from_utf8(field).is_ok());
                if is_text { to.collect_map(pairs) } else { to.collect_seq(pairs) }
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
