//! Reads the fields of a hash, or the paths of a JSON document, for a reply.

use bytes::Bytes;
use kv_core::collection::{Collection, Kind};
use kv_json::{Budget, Path, Style, Value, Writer};

use crate::matches::{Cell, Fields};
use crate::{Result, check_size};

pub struct Content<'a> {
    collection: &'a Collection,
    /// Empty for a hash.
    text: &'a Bytes,
    parsed: Option<Value<'a>>,
    budget: Budget,
    bytes_max: usize,
}

pub fn json_text(collection: &Collection) -> Result<Bytes> {
    Ok(if collection.kind() == Kind::Json { collection.whole_blob()?.into() } else { Bytes::new() })
}

impl<'a> Content<'a> {
    pub fn new(collection: &'a Collection, text: &'a Bytes, bytes_max: usize) -> Content<'a> {
        Content { collection, text, parsed: None, budget: Budget::default(), bytes_max }
    }

    pub fn all(&mut self, has_arrays: bool) -> Result<Fields> {
        if self.collection.kind() == Kind::Json {
            return Ok(vec![("$".into(), self.get(b"$", has_arrays)?)]);
        }
        check_size(self.collection.bytes(), self.bytes_max)?;
        let members = self.collection.all_members()?;
        Ok(members.iter().map(|field| (Bytes::copy_from_slice(field.name()), Cell::text(field.value()))).collect())
    }

    /// With `has_arrays`, a path yields all its matches instead of the first.
    pub fn get(&mut self, identifier: &[u8], has_arrays: bool) -> Result<Cell> {
        if self.collection.kind() == Kind::Hash {
            return Ok(self.collection.field(identifier)?.map_or(Cell::Null, Cell::text));
        }
        if identifier == b"$" && !has_arrays {
            return Ok(Cell::Text(self.text.clone()));
        }
        let bytes_max = self.bytes_max;
        let found = self.select(identifier)?;
        Ok(match found.first() {
            Some(_) if has_arrays => {
                let mut writer = Writer::new(Style::default(), bytes_max);
                writer.list(b"[]", found, Writer::value)?;
                Cell::Text(writer.finish().into())
            }
            Some(first) => json_cell(first, bytes_max)?,
            None => Cell::Null,
        })
    }

    /// The first match, as an expression sees it.
    pub fn get_typed(&mut self, identifier: &[u8]) -> Result<Cell> {
        if self.collection.kind() == Kind::Hash {
            return self.get(identifier, false);
        }
        let bytes_max = self.bytes_max;
        self.select(identifier)?.first().map_or(Ok(Cell::Null), |first| typed_cell(first, bytes_max))
    }

    fn select(&mut self, path: &[u8]) -> Result<Vec<&Value<'a>>> {
        let root = match &mut self.parsed {
            Some(root) => root,
            empty => empty.insert(Value::parse(self.text)?),
        };
        Ok(Path::parse(path, &mut self.budget)?.select(root, &mut self.budget)?)
    }
}

/// A number stays one, and a boolean becomes 0 or 1.
pub fn typed_cell(value: &Value, bytes_max: usize) -> Result<Cell> {
    match value {
        Value::Number(number) => Ok(Cell::Number(number.to_f64())),
        Value::Boolean(value) => Ok(Cell::Number(u8::from(*value).into())),
        other => json_cell(other, bytes_max),
    }
}

/// The first of the numbers that a `NUMERIC` field has in the index.
pub fn first_number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => Some(number.to_f64()),
        Value::Array(elements) => elements.iter().find_map(first_number),
        _ => None,
    }
}

fn json_cell(value: &Value, bytes_max: usize) -> Result<Cell> {
    Ok(match value {
        Value::Null => Cell::Null,
        Value::String(text) => Cell::text(text.as_bytes()),
        Value::Boolean(value) => Cell::text(if *value { b"1" } else { b"0" }),
        other => Cell::Text(other.to_text(bytes_max)?.into()),
    })
}
