//! A parsed document. It borrows its strings from the text.

use std::borrow::Cow;
use std::fmt;

use indexmap::IndexMap;
use kv_core::allowance;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::{Error, Number, Style, Writer};

/// Limits the memory of a parsed document. Each element of an array is one part.
pub const PARTS_MAX: usize = 4_000_000;
pub const OBJECT_PARTS: usize = 4;

pub type Object<'a> = IndexMap<Cow<'a, str>, Value<'a>, foldhash::fast::RandomState>;

#[derive(Clone, PartialEq, Debug)]
pub enum Value<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    String(Cow<'a, str>),
    Array(Vec<Value<'a>>),
    Object(Box<Object<'a>>),
}

impl<'a> Value<'a> {
    /// A repeated member keeps its first position and its last value.
    pub fn parse(text: &'a [u8]) -> crate::Result<Value<'a>> {
        allowance::spend(text.len())?;
        check_memory(text)?;
        let text = str::from_utf8(text).map_err(|error| Error::Syntax(error.to_string()))?;
        serde_json::from_str(text).map_err(|error| Error::Syntax(error.to_string()))
    }

    /// The canonical text.
    pub fn to_text(&self, bytes_max: usize) -> crate::Result<Vec<u8>> {
        let mut writer = Writer::new(Style::default(), bytes_max);
        writer.value(self)?;
        let text = writer.finish();
        check_memory(&text).map(|()| text)
    }

    /// The reply of `JSON.TYPE`.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Boolean(_) => "boolean",
            Value::Number(Number::Float(_)) => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        }
    }

    /// Roughly the length of its text.
    pub fn weight(&self) -> usize {
        1 + match self {
            Value::String(text) => text.len(),
            Value::Array(elements) => elements.iter().map(|element| 1 + element.weight()).sum(),
            Value::Object(members) => members.iter().map(|(name, value)| 4 + name.len() + value.weight()).sum(),
            _ => 0,
        }
    }

    pub(crate) fn child(&self, position: usize) -> Option<&Value<'a>> {
        match self {
            Value::Array(elements) => elements.get(position),
            Value::Object(members) => members.get_index(position).map(|(_, value)| value),
            _ => None,
        }
    }

    pub(crate) fn children(&self) -> impl Iterator<Item = &Value<'a>> {
        (0..).map_while(|position| self.child(position))
    }

    pub(crate) fn descend(&mut self, location: &[u32]) -> Option<&mut Value<'a>> {
        location.iter().try_fold(self, |value, position| match value {
            Value::Array(elements) => elements.get_mut(*position as usize),
            Value::Object(members) => members.get_index_mut(*position as usize).map(|(_, value)| value),
            _ => None,
        })
    }

    /// RFC 7396.
    pub(crate) fn merge(&mut self, patch: &Value<'a>) {
        match (&mut *self, patch) {
            (Value::Object(members), Value::Object(changes)) => {
                members.retain(|name, _| changes.get(name) != Some(&Value::Null));
                for (name, change) in changes.iter().filter(|(_, change)| **change != Value::Null) {
                    members.entry(name.clone()).or_insert(Value::Null).merge(change);
                }
            }
            (_, Value::Object(_)) => {
                *self = Value::Object(Box::default());
                self.merge(patch);
            }
            _ => *self = patch.clone(),
        }
    }
}

/// A parsed document can take a hundred times the memory of its text. Each part takes about 64 bytes.
fn check_memory(text: &[u8]) -> crate::Result<()> {
    if text.len() <= PARTS_MAX / OBJECT_PARTS {
        return Ok(());
    }
    let mut parts = 0;
    let mut is_in_string = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b'{' if !is_in_string => parts += OBJECT_PARTS,
            b'[' | b',' | b':' if !is_in_string => parts += 1,
            _ => {}
        }
    }
    if parts > PARTS_MAX { Err(Error::TooManyValues) } else { Ok(()) }
}

impl<'a> Deserialize<'a> for Value<'a> {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Value<'a>, D::Error> {
        from.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Visitor<'a> for ValueVisitor {
    type Value = Value<'a>;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value<'a>, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value<'a>, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value<'a>, E> {
        Ok(Value::Number(Number::Integer(number)))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value<'a>, E> {
        Ok(Value::Number(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value<'a>, E> {
        Ok(Value::Number(Number::Float(number)))
    }

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Value<'a>, E> {
        Ok(Value::String(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value<'a>, E> {
        Ok(Value::String(text.to_owned().into()))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut from: A) -> Result<Value<'a>, A::Error> {
        let mut elements = vec![];
        while let Some(element) = from.next_element()? {
            // The usual capacity of four would multiply the memory of nested arrays.
            elements.reserve_exact(usize::from(elements.is_empty()));
            elements.push(element);
        }
        Ok(Value::Array(elements))
    }

    fn visit_map<A: MapAccess<'a>>(self, mut from: A) -> Result<Value<'a>, A::Error> {
        let mut members = Box::<Object>::default();
        while let Some((Name(name), value)) = from.next_entry()? {
            members.insert(name, value);
        }
        Ok(Value::Object(members))
    }
}
