//! Decodes one value of any type.

use std::collections::HashMap;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::{AnyContents, Contents};

use crate::format::types::*;
use crate::input::Input;
use crate::packed::{Packed, parse};
use crate::{Error, PartSink, Result, Value, Version, bitmap, module, stream};

/// Roughly the memory of a decoded string, besides its bytes.
const STRING_OVERHEAD_BYTES: usize = 48;
/// The kinds of node in a list of listpacks.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// The field names that hashes of a file share, by their ID.
pub type Templates = HashMap<u64, Vec<Bytes>>;

/// Divides a collection into parts.
pub struct Splitter<'a> {
    pub part_bytes: usize,
    pub sink: PartSink<'a>,
}

/// The elements of the current part.
pub struct Part<'a, T> {
    splitter: Splitter<'a>,
    wrap: fn(Vec<T>) -> AnyContents,
    pub elements: Vec<T>,
    bytes: usize,
}

impl<'a> Splitter<'a> {
    pub fn start<T>(self, wrap: fn(Vec<T>) -> AnyContents) -> Part<'a, T> {
        Part { splitter: self, wrap, elements: vec![], bytes: 0 }
    }
}

impl<T> Part<'_, T> {
    pub fn push(&mut self, bytes: usize, element: T) -> Result<()> {
        allowance::spend(bytes)?;
        if self.bytes >= self.splitter.part_bytes {
            self.bytes = 0;
            (self.splitter.sink)((self.wrap)(std::mem::take(&mut self.elements)))?;
        }
        self.bytes += bytes;
        self.elements.push(element);
        Ok(())
    }

    fn finish(self) -> Value {
        Value::Collection((self.wrap)(self.elements))
    }
}

impl Part<'_, Bytes> {
    fn push_string(&mut self, element: Bytes) -> Result<()> {
        self.push(memory(&element), element)
    }

    fn push_packed(&mut self, mut packed: Packed) -> Result<()> {
        while packed.has_more() {
            self.push_string(packed.element()?)?;
        }
        Ok(())
    }
}

pub fn memory(string: &Bytes) -> usize {
    STRING_OVERHEAD_BYTES + string.len()
}

pub fn decode(
    input: &mut Input,
    version: Version,
    code: u8,
    templates: &Templates,
    splitter: Splitter,
) -> Result<Value> {
    let unknown = || Error::Unknown(format!("type {code} in version {}", version.0));
    match code {
        VALKEY_PATH_HASH if version.is_valkey() => skip_path_hash(input),
        _ if version.is_valkey() && code > VALKEY_HASH_TTLS => Err(unknown()),
        STRING => input.string().map(Value::String),
        BITMAP => bitmap::decode(input).map(Value::String),
        LIST | LIST_ZIPLIST | LIST_ZIPLISTS | LIST_LISTPACKS => {
            elements(input, code, splitter.start(|elements| AnyContents::Plain(Contents::List(elements))))
        }
        SET | SET_INTSET | SET_LISTPACK => {
            elements(input, code, splitter.start(|members| AnyContents::Plain(Contents::Set(members))))
        }
        SET_LISTPACK_TTLS | SET_TTLS => set_with_ttls(input, code, splitter),
        ZSET | ZSET_TEXT | ZSET_ZIPLIST | ZSET_LISTPACK => sorted_set(input, code, splitter),
        HASH | HASH_ZIPMAP | HASH_ZIPLIST | HASH_LISTPACK => hash(input, code, splitter),
        HASH_TTLS_RC | HASH_TTLS => hash_with_ttls(input, version, code, splitter),
        HASH_LISTPACK_TTLS_RC | HASH_LISTPACK_TTLS => packed_hash_with_ttls(input, code, splitter),
        HASH_LISTPACK_WITH_TEMPLATE..=HASH_OF_TEMPLATE => template_hash(input, code, templates, splitter),
        STREAM | STREAM_WITH_COUNTERS | STREAM_WITH_ACTIVE_TIMES | STREAM_WITH_PRODUCERS | STREAM_WITH_NACKS => {
            stream::decode(input, code, splitter)
        }
        MODULE => module::decode(input),
        MODULE_OPAQUE => {
            Err(Error::Unknown(format!("only its module can read the type {}", module::name_of(input.length()?))))
        }
        ARRAY => skip_array(input).map(|()| Value::Unsupported("the type array".into())),
        _ => Err(unknown()),
    }
}

fn packed(input: &mut Input, code: u8) -> Result<Packed> {
    let bytes = input.string()?;
    match code {
        _ if input.has_skipped && bytes.is_empty() => Err(Error::TooLarge),
        HASH_ZIPMAP => Packed::zipmap(bytes),
        SET_INTSET => Packed::intset(bytes),
        LIST_ZIPLIST | LIST_ZIPLISTS | ZSET_ZIPLIST | HASH_ZIPLIST => Packed::ziplist(bytes),
        _ => Packed::listpack(bytes),
    }
}

fn elements(input: &mut Input, code: u8, mut part: Part<Bytes>) -> Result<Value> {
    let nodes = if matches!(code, LIST_ZIPLIST | SET_INTSET | SET_LISTPACK) { 1 } else { input.length()? };
    for _ in 0..nodes {
        let kind = match code {
            LIST | SET => PLAIN_NODE,
            LIST_LISTPACKS => input.length()?,
            _ => PACKED_NODE,
        };
        match kind {
            PLAIN_NODE => part.push_string(input.string()?)?,
            PACKED_NODE => part.push_packed(packed(input, code)?)?,
            _ => return Err(Error::Corrupt("list node")),
        }
    }
    Ok(part.finish())
}

fn sorted_set(input: &mut Input, code: u8, splitter: Splitter) -> Result<Value> {
    let mut part = splitter.start(|members| AnyContents::Plain(Contents::SortedSet(members)));
    let mut push = |member: Bytes, score: Option<f64>| {
        let score = score.filter(|score| !score.is_nan()).ok_or(Error::Corrupt("score"))?;
        part.push(memory(&member), (member, score))
    };
    if matches!(code, ZSET_ZIPLIST | ZSET_LISTPACK) {
        let mut packed = packed(input, code)?;
        while packed.has_more() {
            push(packed.element()?, packed.score()?)?;
        }
        return Ok(part.finish());
    }
    for _ in 0..input.length()? {
        let member = input.string()?;
        let score = match (code == ZSET_TEXT).then(|| input.byte()).transpose()? {
            None => Some(f64::from_le_bytes(input.array()?)),
            Some(253) => None,
            Some(254) => Some(f64::INFINITY),
            Some(255) => Some(f64::NEG_INFINITY),
            Some(length) => parse(&input.bytes(length.into())?),
        };
        push(member, score)?;
    }
    Ok(part.finish())
}

fn hash(input: &mut Input, code: u8, splitter: Splitter) -> Result<Value> {
    let mut part = splitter.start(|fields| AnyContents::Plain(Contents::Hash(fields)));
    let mut push = |field: Bytes, value: Bytes| part.push(memory(&field) + memory(&value), (field, value));
    if code == HASH {
        for _ in 0..input.length()? {
            push(input.string()?, input.string()?)?;
        }
    } else {
        let mut packed = packed(input, code)?;
        while packed.has_more() {
            push(packed.element()?, packed.element()?)?;
        }
    }
    Ok(part.finish())
}

fn hash_with_ttls(input: &mut Input, version: Version, code: u8, splitter: Splitter) -> Result<Value> {
    let mut part = splitter.start(AnyContents::hash);
    // Redis stores 0 for no expiry, and otherwise counts from 1 at the earliest one.
    let earliest_ms = if code == HASH_TTLS { input.time()?.unwrap_or(0) } else { 1 };
    for _ in 0..input.length()? {
        let offset = if version.is_valkey() { None } else { input.length()?.checked_sub(1) };
        let (field, value) = (input.string()?, input.string()?);
        let expires_ms = match code {
            VALKEY_HASH_TTLS if version.is_valkey() => input.time()?,
            _ => offset.map(|offset| earliest_ms.saturating_add(offset)),
        };
        part.push(memory(&field) + memory(&value), (field, value, expires_ms.map(clamp_field_expiry)))?;
    }
    Ok(part.finish())
}

fn packed_hash_with_ttls(input: &mut Input, code: u8, splitter: Splitter) -> Result<Value> {
    if code == HASH_LISTPACK_TTLS {
        let _earliest_ms = input.time()?;
    }
    let (mut part, mut packed) = (splitter.start(AnyContents::hash), packed(input, code)?);
    while packed.has_more() {
        let (field, value) = (packed.element()?, packed.element()?);
        let expires_ms = packed.integer()?;
        let expires_ms = (expires_ms > 0).then(|| clamp_field_expiry(expires_ms as u64));
        part.push(memory(&field) + memory(&value), (field, value, expires_ms))?;
    }
    Ok(part.finish())
}

/// The field names of a template.
pub fn field_names(input: &mut Input) -> Result<Vec<Bytes>> {
    let mut names = vec![];
    let mut bytes = 0;
    for _ in 0..input.length()? {
        bytes += memory(names.push_mut(input.string()?));
        if input.has_skipped || bytes as u64 > input.string_bytes_max {
            return Err(Error::TooLarge);
        }
    }
    Ok(names)
}

fn template_hash(input: &mut Input, code: u8, templates: &Templates, splitter: Splitter) -> Result<Value> {
    const CORRUPT: Error = Error::Corrupt("hash template");
    let mut own_names = vec![];
    if matches!(code, HASH_LISTPACK_WITH_TEMPLATE | HASH_WITH_TEMPLATE) {
        match input.length()? {
            0 => {
                let mut names = packed(input, code)?;
                while names.has_more() {
                    input.count_decompressed(STRING_OVERHEAD_BYTES as u64)?;
                    own_names.push(names.element()?);
                }
            }
            1 => own_names = field_names(input)?,
            _ => return Err(CORRUPT),
        }
    }
    let (id, mut values) = match code {
        HASH_WITH_TEMPLATE => (None, None),
        HASH_OF_TEMPLATE => (Some(input.length()?), None),
        _ => {
            let mut values = packed(input, code)?;
            let id = values.integer()?.cast_unsigned();
            ((code == HASH_LISTPACK_OF_TEMPLATE).then_some(id), Some(values))
        }
    };
    let names = match id {
        Some(id) => templates.get(&id).ok_or(CORRUPT)?,
        None => &own_names,
    };
    let mut part = splitter.start(|fields| AnyContents::Plain(Contents::Hash(fields)));
    for name in names {
        let value = values.as_mut().map_or_else(|| input.string(), Packed::element)?;
        part.push(memory(name) + memory(&value), (name.clone(), value))?;
    }
    if values.is_some_and(|values| values.has_more()) { Err(CORRUPT) } else { Ok(part.finish()) }
}

/// A set keeps these encodings after its last TTL is removed.
fn set_with_ttls(input: &mut Input, code: u8, splitter: Splitter) -> Result<Value> {
    let mut part = splitter.start(|members| AnyContents::Plain(Contents::Set(members)));
    let mut has_ttl = false;
    let _earliest_ms = input.time()?;
    if code == SET_TTLS {
        for _ in 0..input.length()? {
            has_ttl |= input.length()? != 0;
            part.push_string(input.string()?)?;
        }
    } else {
        let mut packed = packed(input, code)?;
        while packed.has_more() {
            part.push_string(packed.element()?)?;
            has_ttl |= packed.integer()? != 0;
        }
    }
    Ok(if has_ttl {
        Value::Unsupported("TTLs on the members of a set (SPERSIST removes them)".into())
    } else {
        part.finish()
    })
}

fn skip_path_hash(input: &mut Input) -> Result<Value> {
    for _ in 0..input.length()? {
        let _path = input.string()?;
        for _ in 0..input.length()? {
            let _field = input.string()?;
            let _value = input.string()?;
        }
    }
    Ok(Value::Unsupported("the type pathhash".into()))
}

/// Valkey allows times after the year 10889, unlike KV and Redis.
fn clamp_field_expiry(at_ms: u64) -> u64 {
    at_ms.min((1 << 48) - 1)
}

fn skip_array(input: &mut Input) -> Result<()> {
    let (count, has_cursor) = (input.length()?, input.length()? != 0);
    input.skip_lengths(has_cursor.into())?;
    for _ in 0..count {
        match (input.length()?, input.length()?) {
            (_, 0 | 3) => drop(input.string()?),
            (_, 1 | 2) => input.skip(8)?,
            _ => return Err(Error::Corrupt("array element")),
        }
    }
    Ok(())
}
