//! `SORT` and `SORT_RO`.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::collection::{AnyContents, Contents};
use kv_resp::Reply;

use super::algebra::{encode, store};
use super::keyspace::{Keyspace, SOURCE_BYTES_MAX, compute};
use super::sources::is_wrong_type;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::scores;
use crate::semantics::transfer::Dump;

/// In work units.
const ELEMENT_COST: usize = 32;
const CONCURRENT_LOOKUPS: usize = 16;

#[derive(Default)]
pub struct Sort<'a> {
    pub destination: Option<&'a Bytes>,
    by: Option<&'a Bytes>,
    gets: Vec<&'a Bytes>,
    limit: Option<(usize, i64)>,
    keeps_order: bool,
    is_descending: bool,
    is_alphabetic: bool,
}

impl<'a> Sort<'a> {
    /// Also returns the key.
    pub fn parse(mut arguments: Arguments<'a>) -> CommandResult<(&'a Bytes, Sort<'a>)> {
        let (key, mut sort) = (arguments.bytes()?, Sort::default());
        while let Some(option) = arguments.keyword() {
            match &*option {
                "ASC" | "DESC" => sort.is_descending = &*option == "DESC",
                "ALPHA" => sort.is_alphabetic = true,
                "LIMIT" if arguments.rest().len() >= 2 => {
                    sort.limit = Some((arguments.clamped()?, arguments.integer()?))
                }
                "STORE" if arguments.command() == "sort" => sort.destination = Some(arguments.bytes()?),
                "BY" => sort.keeps_order |= !sort.by.insert(arguments.bytes()?).contains(&b'*'),
                "GET" => sort.gets.push(arguments.bytes()?),
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok((key, sort))
    }

    /// Whether it reads keys whose names depend on the elements.
    pub fn has_patterns(&self) -> bool {
        self.by.iter().chain(&self.gets).any(|pattern| pattern.contains(&b'*'))
    }

    /// Whether Redis's ACL rules require access to all keys. They do so even for `GET #`.
    pub fn needs_all_keys(&self) -> bool {
        self.has_patterns() || !self.gets.is_empty()
    }

    async fn order(
        &self,
        mut elements: Vec<Bytes>,
        is_set: bool,
        keyspace: &dyn Keyspace,
    ) -> CommandResult<Vec<Bytes>> {
        // A set has no order to keep, and what a script sees or a command stores should not be arbitrary.
        if !self.keeps_order || is_set {
            let weights = match self.by.filter(|_| !self.keeps_order) {
                Some(pattern) => look_up_all(&elements, &[pattern], keyspace).await?,
                None => elements.iter().cloned().map(Some).collect(),
            };
            let (is_alphabetic, cost) = (self.is_alphabetic || self.keeps_order, ELEMENT_COST * elements.len());
            elements = compute(keyspace, cost, move || sort_by(elements, weights, is_alphabetic)).await??;
        }
        if self.is_descending {
            elements.reverse();
        }
        Ok(elements)
    }
}

pub async fn sort(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let (key, sort) = Sort::parse(arguments)?;
    let (elements, is_set) = match Dump::from_reply(&keyspace.run(key, "kv.dump", vec![]).await?) {
        Some(Dump { contents, .. }) => compute(keyspace, contents.len(), move || decode(&contents)).await??,
        None => (vec![], false),
    };
    let (mut elements, (offset, count)) =
        (sort.order(elements, is_set, keyspace).await?, sort.limit.unwrap_or((0, -1)));
    elements.drain(..offset.min(elements.len()));
    elements.truncate(count.try_into().unwrap_or(usize::MAX));
    let values = match &sort.gets[..] {
        [] => elements.into_iter().map(Some).collect(),
        patterns => look_up_all(&elements, patterns, keyspace).await?,
    };
    let Some(destination) = sort.destination else {
        return Ok(Reply::Array(values.into_iter().map(Reply::maybe).collect()));
    };
    let (cost, values) = (ELEMENT_COST * values.len(), values.into_iter().map(Option::unwrap_or_default));
    store(keyspace, destination, compute(keyspace, cost, || encode(Contents::List(values.collect()))).await?).await
}

/// The elements, and whether they are those of a set.
fn decode(contents: &[u8]) -> CommandResult<(Vec<Bytes>, bool)> {
    match AnyContents::decode(contents)? {
        AnyContents::Plain(Contents::List(elements)) => Ok((elements, false)),
        AnyContents::Plain(Contents::Set(members)) => Ok((members, true)),
        AnyContents::Plain(Contents::SortedSet(members)) => {
            Ok((members.into_iter().map(|(name, _)| name).collect(), false))
        }
        _ => Err(CommandError::WrongType),
    }
}

/// Elements of equal weight are ordered by their bytes.
fn sort_by(elements: Vec<Bytes>, weights: Vec<Option<Bytes>>, is_alphabetic: bool) -> CommandResult<Vec<Bytes>> {
    let weighted = weights.into_iter().zip(elements).map(|(weight, element)| match weight {
        _ if is_alphabetic => Some((0.0, weight, element)),
        text => Some((parse_weight(&text.unwrap_or_default())?, None, element)),
    });
    let mut weighted: Vec<_> = weighted
        .collect::<Option<_>>()
        .ok_or(CommandError::other("One or more scores can't be converted into double"))?;
    weighted.sort_unstable_by(|left, right| left.partial_cmp(right).expect("no weight is NaN"));
    Ok(weighted.into_iter().map(|(.., element)| element).collect())
}

/// As in Redis, a weight ends at its first NUL, and an empty one is zero.
fn parse_weight(text: &[u8]) -> Option<f64> {
    match text.split(|byte| *byte == 0).next()? {
        [] => Some(0.0),
        number => scores::parse(number.trim_ascii_start()).ok(),
    }
}

/// The value of each pattern for each element.
async fn look_up_all(
    elements: &[Bytes],
    patterns: &[&Bytes],
    keyspace: &dyn Keyspace,
) -> CommandResult<Vec<Option<Bytes>>> {
    let too_large = |limit| CommandError::other(format!("the values exceed {limit} bytes; sort fewer elements"));
    let room = SOURCE_BYTES_MAX.checked_sub(size_of::<Reply>() * elements.len() * patterns.len());
    let bytes_max = room.ok_or_else(|| too_large(SOURCE_BYTES_MAX))?.min(keyspace.result_bytes_max());
    let lookups =
        elements.iter().flat_map(|element| patterns.iter().map(|pattern| look_up(pattern, element, keyspace)));
    let (mut lookups, mut values, mut bytes) = (stream::iter(lookups).buffered(CONCURRENT_LOOKUPS), vec![], 0);
    let mut pacer = crate::pacer::Pacer::default();
    let pattern_bytes = patterns.iter().map(|pattern| pattern.len()).sum::<usize>() / patterns.len();
    while let Some(value) = lookups.try_next().await? {
        bytes += values.push_mut(value).as_ref().map_or(0, Bytes::len);
        if bytes > bytes_max {
            return Err(too_large(bytes_max));
        }
        if keyspace.is_atomic() {
            allowance::spend(ELEMENT_COST + pattern_bytes / BYTES_PER_WORK_UNIT)?;
        } else {
            // A pattern without `*` reads no key.
            keyspace.check_time()?;
            pacer.pace(pattern_bytes).await;
        }
    }
    Ok(values)
}

/// The first `*` of a pattern stands for the element, and a later `->` introduces the field of a hash.
async fn look_up(pattern: &Bytes, element: &Bytes, keyspace: &dyn Keyspace) -> CommandResult<Option<Bytes>> {
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok((pattern == "#").then(|| element.clone()));
    };
    let arrow = pattern[star..].windows(3).position(|window| window.starts_with(b"->")).map(|offset| star + offset);
    let key = Bytes::from([&pattern[..star], element, &pattern[star + 1..arrow.unwrap_or(pattern.len())]].concat());
    if key.is_empty() {
        return Ok(None);
    }
    let (command, field) = arrow.map_or(("get", vec![]), |arrow| ("hget", vec![pattern.slice(arrow + 2..)]));
    match keyspace.run(&key, command, field).await.map(Reply::detach) {
        Ok(Reply::Bulk(value)) => Ok(Some(value)),
        Err(error) if !is_wrong_type(&error) => Err(error),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_ends_at_a_nul() {
        let weights = ["", "\0x", " 1.5\0x", " ", "1x"].map(|text| parse_weight(text.as_bytes()));
        assert_eq!(weights, [Some(0.0), Some(0.0), Some(1.5), None, None]);
    }
}
