//! Decides whether a key of the cluster equals that of the source.

use std::hash::{DefaultHasher, Hash, Hasher};

use kv_cli_runtime::now_ms;
use kv_client::{AnyContents, Contents};
use kv_core::collection::{Kind, PageResult};

use crate::entry::{Data, Value};

/// A server's TTLs are read as durations, so the time in transit shifts each expiry time.
const TOLERANCE_MS: u64 = 2000;

/// The hash of an element, and its expiry.
type Element = (u64, Option<u64>);

pub fn expires_soon(expires_ms: Option<u64>) -> bool {
    expires_ms.is_some_and(|at_ms| at_ms <= now_ms() + TOLERANCE_MS)
}

pub fn difference(source: &Value, siblings: &[Value]) -> Option<String> {
    compare(source, siblings).map_or_else(|error| Some(error.to_string()), |reason| reason.map(String::from))
}

/// Whether two lists of siblings read the same. Values that cannot be read count as different.
pub fn are_equal(one: &[Value], other: &[Value], now_ms: u64) -> bool {
    let is_equal = |(left, right): (&Value, &Value)| {
        // These are written with a TTL in place of a deadline.
        let may_shift = one.len() > 1 || matches!(left.data, Data::String { metadata: Some(_), .. });
        let has_same_expiry =
            left.expires_ms == right.expires_ms || may_shift && is_close(left.expires_ms, right.expires_ms);
        has_same_expiry && (left.data == right.data || have_same_elements(&left.data, &right.data, now_ms))
    };
    one.len() == other.len() && one.iter().zip(other).all(is_equal)
}

fn have_same_elements(one: &Data, other: &Data, now_ms: u64) -> bool {
    let is_live = |element: &PageResult<Element>| !matches!(element, Ok((_, Some(at_ms))) if *at_ms <= now_ms);
    let mut others = elements(other).filter(is_live);
    let is_next = |element| matches!((element, others.next()), (Ok(element), Some(Ok(other))) if element == other);
    kind(one).is_some()
        && kind(one) == kind(other)
        && elements(one).filter(is_live).all(is_next)
        && others.next().is_none()
}

fn compare(source: &Value, siblings: &[Value]) -> PageResult<Option<&'static str>> {
    Ok(match siblings {
        [] if expires_soon(source.expires_ms) => None,
        [] => compare_elements(Some(&source.data), None)?.map(|_| "it is missing in KV"),
        [copy] if kind(&source.data) != kind(&copy.data) => Some("its type differs"),
        [copy] if !is_close(source.expires_ms, copy.expires_ms) => Some("its TTL differs"),
        [copy] if source.data == copy.data => None,
        [copy] => compare_elements(Some(&source.data), Some(&copy.data))?,
        _ => Some("it has siblings in KV"),
    })
}

fn is_close(one: Option<u64>, other: Option<u64>) -> bool {
    one.zip(other).map_or(one == other, |(one, other)| one.abs_diff(other) <= TOLERANCE_MS)
}

pub fn kind(data: &Data) -> Option<Kind> {
    match data {
        Data::String { .. } => None,
        Data::Collection(contents) => Some(contents.kind()),
        Data::Large(collection) => kv_core::collection::kind_of(&collection.root),
    }
}

fn compare_elements(source: Option<&Data>, copy: Option<&Data>) -> PageResult<Option<&'static str>> {
    let [mut source, mut copy] = [source, copy].map(|data| data.into_iter().flat_map(elements).peekable());
    loop {
        match (source.peek().cloned().transpose()?, copy.peek().cloned().transpose()?) {
            (None, None) => return Ok(None),
            (Some(one), Some(other)) if one.0 == other.0 && is_close(one.1, other.1) => {
                _ = (source.next(), copy.next())
            }
            (Some(one), Some(other)) if one.0 == other.0 => return Ok(Some("the TTL of a field differs")),
            (Some((_, expires_ms)), _) if expires_soon(expires_ms) => _ = source.next(),
            (_, Some((_, expires_ms))) if expires_soon(expires_ms) => _ = copy.next(),
            _ => return Ok(Some("its value differs")),
        }
    }
}

/// In an order that depends only on the contents.
fn elements(data: &Data) -> Box<dyn Iterator<Item = PageResult<Element>> + '_> {
    let parts: Box<dyn Iterator<Item = _>> = match data {
        Data::String { bytes, .. } => return Box::new(std::iter::once(Ok(element(bytes)))),
        Data::Collection(all) => Box::new(std::iter::once(all.to_collection().and_then(|it| it.part(0..it.len(), 0)))),
        Data::Large(collection) => Box::new(collection.parts(0)),
    };
    Box::new(parts.enumerate().flat_map(|(index, part)| match part {
        Ok(part) => Vec::from_iter(elements_of(&part, index == 0).into_iter().map(Ok)),
        Err(error) => vec![Err(error)],
    }))
}

/// Leaves out the idle times in a stream, and the counts of read entries, which a server may only estimate.
fn elements_of(part: &AnyContents, is_first: bool) -> Vec<Element> {
    match part {
        AnyContents::Plain(Contents::Hash(all)) => all.iter().map(element).collect(),
        AnyContents::ExpiringHash(all) => all.iter().map(|(name, value, at)| (element((name, value)).0, *at)).collect(),
        AnyContents::Plain(Contents::SortedSet(all)) => {
            all.iter().map(|(it, score)| element((it, score.to_bits()))).collect()
        }
        AnyContents::Stream(stream) => {
            let mut all = Vec::from_iter(is_first.then(|| element(format!("{:?}", stream.header))));
            all.extend(stream.entries.iter().map(|(id, words)| element((id.0, id.1, words))));
            for group in &stream.groups {
                all.push(element((&group.name, group.last_id.0, group.last_id.1)));
                for consumer in &group.consumers {
                    all.push(element(&consumer.name));
                    for (id, delivered_ms, deliveries) in &consumer.pending {
                        let is_released = consumer.name.is_empty() && *delivered_ms == 0;
                        all.push(element((id.0, id.1, deliveries, is_released)));
                    }
                }
            }
            all
        }
        other => other.strings().map(element).collect(),
    }
}

fn element(content: impl Hash) -> Element {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    (hasher.finish(), None)
}
