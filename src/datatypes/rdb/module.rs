//! The values of modules: an ID with the type's name and version, and then tagged fields.

use kv_core::collection::AnyContents;
use kv_module_types::{Field, RdbValue};

use crate::decoder::memory;
use crate::format::fields::*;
use crate::input::Input;
use crate::{Error, Result, Value};

const ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;
pub const INDEXES_TYPE: &str = "ft_index0";
const INDEXES_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 1024;

pub fn name_of(id: u64) -> String {
    (0..9).map(|index| char::from(ALPHABET.as_bytes()[(id >> (58 - 6 * index)) as usize % 64])).collect()
}

pub fn id_of(name: &str, version: u16) -> u64 {
    let name = name.chars().filter_map(|letter| ALPHABET.find(letter)).fold(0, |id, digit| id << 6 | digit as u64);
    name << VERSION_BITS | u64::from(version)
}

/// Explains the types of the modules that come with Redis.
fn describe(name: &str) -> String {
    let meaning = match name {
        "TSDB-TYPE" => "a time series",
        "MBbloomCF" => "a cuckoo filter",
        "CMSk-TYPE" => "a count-min sketch",
        "TopK-TYPE" => "a top-k list",
        "TDIS-TYPE" => "a t-digest",
        "trietype0" => "a dictionary of suggestions",
        _ => return format!("the module type {name}"),
    };
    format!("the module type {name} ({meaning})")
}

pub fn decode(input: &mut Input) -> Result<Value> {
    let id = input.length()?;
    let name = name_of(id);
    let Some(module_type) = kv_module_types::named(&name) else {
        return skip_fields(input).map(|()| Value::Unsupported(describe(&name)));
    };
    let mut value = RdbValue { version: (id % (1 << VERSION_BITS)) as u16, fields: vec![] };
    let mut bytes = 0;
    while let Some(field) = field(input)? {
        bytes += if let Field::String(string) = &field { memory(string) } else { size_of::<Field>() };
        input.has_skipped |= bytes as u64 > input.string_bytes_max;
        value.fields.extend((!input.has_skipped).then_some(field));
    }
    match module_type.decode_rdb(&value) {
        Ok(blob) => Ok(Value::Collection(AnyContents::from_blob(module_type.kind(), blob))),
        Err(kv_module_types::Error::Page(error)) => Err(error.into()),
        Err(error) => Ok(Value::Unsupported(format!("this {name} of version {}: {error}", value.version))),
    }
}

/// Finds the names in the state of RediSearch, whose other contents differ between its versions. `None` unless there
/// are as many as the state announces.
///
/// An index starts with its name, two numbers and its first field's name. The type of its keys and then its default
/// score follow the fields.
pub fn index_names(input: &mut Input) -> Result<Option<Vec<String>>> {
    let mut count = None;
    let mut names = vec![];
    let mut recent = vec![];
    let mut has_key_type = false;
    let mut awaits_name = true;
    while let Some(next) = field(input)? {
        match (&recent[..], &next) {
            ([_], Field::Integer(announced)) => count = Some(*announced),
            ([Field::String(name), Field::Integer(_), Field::Integer(1..)], Field::String(_))
                if awaits_name && name.ends_with(b"\0") && names.len() < INDEXES_MAX =>
            {
                names.push(name[..NAME_BYTES_MAX.min(name.len() - 1)].escape_ascii().to_string());
                awaits_name = false;
            }
            (_, Field::String(text)) => has_key_type |= matches!(&text[..], b"HASH\0" | b"JSON\0"),
            (_, Field::Double(_)) => awaits_name |= std::mem::take(&mut has_key_type),
            _ => {}
        }
        recent.drain(..recent.len().saturating_sub(2));
        recent.push(next);
    }
    Ok((count == Some(names.len() as u64)).then_some(names))
}

/// Skips what modules have attached to the next key.
pub fn skip_metadata(input: &mut Input) -> Result<()> {
    for _ in 0..input.length()? {
        input.skip(size_of::<u32>() as u64)?;
        skip_fields(input)?;
    }
    Ok(())
}

pub fn skip_fields(input: &mut Input) -> Result<()> {
    while field(input)?.is_some() {}
    Ok(())
}

fn field(input: &mut Input) -> Result<Option<Field>> {
    Ok(Some(match input.length()? {
        END => return Ok(None),
        SIGNED | UNSIGNED => Field::Integer(input.length()?),
        FLOAT => Field::Double(f32::from_le_bytes(input.array()?).into()),
        DOUBLE => Field::Double(f64::from_le_bytes(input.array()?)),
        STRING => Field::String(input.string()?),
        _ => return Err(Error::Corrupt("module data")),
    }))
}
