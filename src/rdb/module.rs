//! The values of modules: an ID with the type's name and version, and then tagged fields.

use kv_core::collection::AnyContents;
use kv_modules::{Field, RdbValue};

use crate::decoder::memory;
use crate::format::fields::*;
use crate::input::Input;
use crate::{Error, Result, Value};

const ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

pub fn name_of(id: u64) -> String {
    (0..9).map(|index| char::from(ALPHABET.as_bytes()[(id >> (58 - 6 * index)) as usize % 64])).collect()
}

pub fn id_of(name: &str, version: u16) -> u64 {
    let name = name.chars().filter_map(|letter| ALPHABET.find(letter)).fold(0, |id, digit| id << 6 | digit as u64);
    name << VERSION_BITS | u64::from(version)
}

pub fn decode(input: &mut Input) -> Result<Value> {
    let id = input.length()?;
    let name = name_of(id);
    let Some(module_type) = kv_modules::named(&name) else {
        return skip_fields(input).map(|()| Value::Unsupported(format!("the module type {name}")));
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
        Err(kv_modules::Error::Page(error)) => Err(error.into()),
        Err(error) => Ok(Value::Unsupported(format!("this {name} of version {}: {error}", value.version))),
    }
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
