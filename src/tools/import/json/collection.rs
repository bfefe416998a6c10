//! Parses the JSON form of a collection.

use std::collections::{HashMap, HashSet};
use std::fmt;

use bytes::Bytes;
use kv_client::{AnyContents, Contents};
use kv_core::collection::Kind;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::scalar::{element, shortened};
use super::stream;
use crate::entry::sorted_set;

/// As in Redis.
const FIELD_EXPIRY_MS_MAX: u64 = (1 << 48) - 1;

/// The members of a JSON object, or an array of two-element arrays, in their original order.
struct Pairs<'a>(Vec<(&'a RawValue, &'a RawValue)>);

/// Parses the `value` of an entry whose `type` is `kind`.
pub fn parse(kind: &str, value: &RawValue, field_expiries: Option<&RawValue>) -> Result<AnyContents, String> {
    let elements = || {
        let elements = serde_json::from_str::<Vec<&RawValue>>(value.get());
        let elements = elements.map_err(|_| format!("the value of a {kind} must be an array"))?;
        elements.into_iter().map(element).collect::<Result<Vec<_>, _>>()
    };
    let contents = match kind {
        "hash" => Contents::Hash(pairs(kind, value, element)?),
        "set" => Contents::Set(elements()?),
        "zset" => sorted_set(pairs(kind, value, score)?),
        "list" => Contents::List(elements()?),
        "stream" => return stream::parse(value).map(AnyContents::Stream),
        _ if let Some(module_type) = kv_module_types::named(kind) => {
            let blob = if module_type.kind() == Kind::Json { value.get().to_owned().into() } else { element(value)? };
            return module_type.contents(&blob).map_err(|error| format!("invalid {kind}: {error}"));
        }
        _ => {
            let modules = kv_module_types::TYPES.map(|known| known.kind().name()).join(" or ");
            return Err(format!(
                "unknown type {}; use string, hash, set, zset, list, stream, {modules}",
                shortened(kind)
            ));
        }
    };
    match (contents, field_expiries) {
        (contents, _) if contents.is_empty() => Err(format!("a {kind} must have at least one element")),
        (Contents::Hash(fields), Some(expiries)) => {
            with_expiries(&fields, expiries).map_err(|reason| format!("\"field_expires_ms\": {reason}"))
        }
        (contents, _) => Ok(AnyContents::Plain(contents)),
    }
}

fn with_expiries(fields: &[(Bytes, Bytes)], written: &RawValue) -> Result<AnyContents, String> {
    let expiries: HashMap<_, _> = pairs("hash", written, expiry)?.into_iter().collect();
    let names: HashSet<_> = fields.iter().map(|(field, _)| field).collect();
    if let Some(unknown) = expiries.keys().find(|field| !names.contains(field)) {
        return Err(format!("the hash has no field {}", shortened(&unknown.escape_ascii().to_string())));
    }
    let fields = fields.iter().map(|(field, value)| (field.clone(), value.clone(), expiries.get(field).copied()));
    Ok(AnyContents::hash(fields.collect()))
}

fn expiry(written: &RawValue) -> Result<u64, String> {
    let at_ms = written.get().parse().ok().filter(|at_ms| *at_ms <= FIELD_EXPIRY_MS_MAX);
    at_ms.ok_or_else(|| format!("expected a Unix time in milliseconds, not {}", shortened(written.get())))
}

fn pairs<T>(
    kind: &str,
    value: &RawValue,
    parse: fn(&RawValue) -> Result<T, String>,
) -> Result<Vec<(Bytes, T)>, String> {
    let invalid = |_| format!("the value of a {kind} must be an object or an array of pairs");
    let Pairs(pairs) = serde_json::from_str(value.get()).map_err(invalid)?;
    pairs.into_iter().map(|(name, value)| Ok((element(name)?, parse(value)?))).collect()
}

/// Unlike `serde_json`, the standard library parses every number exactly.
fn score(written: &RawValue) -> Result<f64, String> {
    let score = written.get().trim_matches('"').parse::<f64>().ok().filter(|score| !score.is_nan());
    score.ok_or_else(|| format!("a score must be a number, \"inf\" or \"-inf\", not {}", shortened(written.get())))
}

impl<'de> Deserialize<'de> for Pairs<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Pairs(vec![]))
    }
}

impl<'de> Visitor<'de> for Pairs<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object or an array of pairs")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(pair) = members.next_entry()? {
            self.0.push(pair);
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut pairs: A) -> Result<Self, A::Error> {
        while let Some(pair) = pairs.next_element()? {
            self.0.push(pair);
        }
        Ok(self)
    }
}
