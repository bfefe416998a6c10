//! Parses the JSON form of a collection.

use std::fmt;

use bytes::Bytes;
use kv_client::Contents;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::entry::{bytes, shortened};

/// The members of a JSON object, or an array of two-element arrays, in their original order.
struct Pairs<'a>(Vec<(&'a RawValue, &'a RawValue)>);

/// Parses the `value` of an entry whose `type` is `kind`.
pub fn parse(kind: &str, value: &RawValue) -> Result<Contents, String> {
    let elements = || {
        let elements = serde_json::from_str::<Vec<&RawValue>>(value.get());
        let elements = elements.map_err(|_| format!("the value of a {kind} must be an array"))?;
        elements.into_iter().map(element).collect::<Result<Vec<_>, _>>()
    };
    let contents = match kind {
        "hash" => Contents::Hash(pairs(kind, value, element)?),
        "set" => Contents::Set(elements()?),
        "zset" => {
            let mut members = pairs(kind, value, score)?;
            members.sort_by(|a, b| a.1.total_cmp(&b.1));
            Contents::SortedSet(members)
        }
        "list" => Contents::List(elements()?),
        _ => return Err(format!("unknown type {}; use string, hash, set, zset or list", shortened(kind))),
    };
    if contents.is_empty() { Err(format!("a {kind} must have at least one element")) } else { Ok(contents) }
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

fn element(written: &RawValue) -> Result<Bytes, String> {
    bytes(written).map(Bytes::from)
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
