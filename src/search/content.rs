//! Reads the fields of a hash, or the paths of a JSON document, for a reply.

use bytes::Bytes;
use kv_core::collection::{Collection, Kind};
use kv_json::{Budget, Path, Style, Value, Writer};

use crate::matches::{Cell, Fields};
use crate::{Error, Result};

pub struct Content<'a> {
    collection: &'a Collection,
    /// Empty for a hash.
    text: &'a Bytes,
    parsed: Option<Value<'a>>,
    budget: Budget,
    /// Whether a path yields an array of all its matches, as in dialect 3.
    has_arrays: bool,
    bytes_max: usize,
}

pub fn json_text(collection: &Collection) -> Result<Bytes> {
    Ok(if collection.kind() == Kind::Json { collection.whole_blob()?.into() } else { Bytes::new() })
}

impl<'a> Content<'a> {
    pub fn new(collection: &'a Collection, text: &'a Bytes, has_arrays: bool, bytes_max: usize) -> Content<'a> {
        Content { collection, text, parsed: None, budget: Budget::default(), has_arrays, bytes_max }
    }

    pub fn all(&mut self) -> Result<Fields> {
        if self.collection.kind() == Kind::Json {
            return Ok(vec![("$".into(), self.get(b"$")?)]);
        }
        if self.collection.bytes() > self.bytes_max {
            return Err(Error::TooLarge(self.bytes_max));
        }
        let members = self.collection.all_members()?;
        Ok(members.iter().map(|field| (Bytes::copy_from_slice(field.name()), Cell::text(field.value()))).collect())
    }

    pub fn get(&mut self, identifier: &[u8]) -> Result<Cell> {
        if self.collection.kind() == Kind::Hash {
            return Ok(self.collection.field(identifier)?.map_or(Cell::Null, Cell::text));
        }
        if identifier == b"$" && !self.has_arrays {
            return Ok(Cell::Text(self.text.clone()));
        }
        let root = match &mut self.parsed {
            Some(root) => root,
            empty => empty.insert(Value::parse(self.text)?),
        };
        let found = Path::parse(identifier, &mut self.budget)?.select(root, &mut self.budget)?;
        Ok(match found.first() {
            Some(_) if self.has_arrays => {
                let mut writer = Writer::new(Style::default(), self.bytes_max);
                writer.list(b"[]", found, Writer::value)?;
                Cell::Text(writer.finish().into())
            }
            None | Some(Value::Null) => Cell::Null,
            Some(Value::String(text)) => Cell::text(text.as_bytes()),
            Some(Value::Boolean(value)) => Cell::text(if *value { b"1" } else { b"0" }),
            Some(other) => Cell::Text(other.to_text(self.bytes_max)?.into()),
        })
    }
}
