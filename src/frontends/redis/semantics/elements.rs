//! Arguments and replies that the commands of several collection types share.

use std::ops::Range;

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::collection::{Collection, Kind, Member, PageError};
use kv_core::glob::Pattern;
use kv_core::key::Key;
use kv_core::version::Context;
use kv_resp::Reply;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::entry::Entry;
use super::scores;
use crate::arguments::{Arguments, check_pattern_length};
use crate::error::{CommandError, CommandResult};

/// A scan returns a collection of up to this many elements at once, as Redis does.
const SCAN_WHOLE_LEN_MAX: usize = 128;
/// Byte comparisons that the pattern of one scan may take.
const MATCH_COST_MAX: usize = 256 << 20;
/// Finding a member by its position costs about as much as visiting this many.
const LOOKUP_COST: usize = 32;
/// The work units of picking a random member.
const PICK_COST: usize = 16;

pub fn bulk(bytes: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(bytes))
}

/// Resolves inclusive indexes, of which negative ones count from the end.
pub fn resolve_indexes(len: usize, start: i64, end: i64) -> Range<usize> {
    let at = |index: i64| if index < 0 { index + len as i64 } else { index };
    let (start, end) = (at(start).max(0), at(end).min(len as i64 - 1));
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// The optional count of a pop.
pub fn pop_count(arguments: &mut Arguments) -> CommandResult<Option<usize>> {
    match arguments.rest() {
        [] => Ok(None),
        [_] => arguments.at_least(0, "value is out of range, must be positive").map(Some),
        _ => Err(CommandError::Syntax),
    }
}

/// `HLEN`, `SCARD`, `ZCARD` and `LLEN`.
pub fn len(entry: &mut Entry, kind: Kind) -> CommandResult {
    entry.read(kind, |collection| Ok(Reply::count(collection.len())))
}

/// `HEXISTS` and `SISMEMBER`.
pub fn contains(arguments: &mut Arguments, entry: &mut Entry, kind: Kind) -> CommandResult {
    let name = arguments.bytes()?;
    entry.read(kind, |collection| Ok(Reply::Integer(collection.member(name)?.is_some().into())))
}

/// `HDEL`, `SREM` and `ZREM`.
pub fn remove(arguments: &mut Arguments, entry: &mut Entry, kind: Kind) -> CommandResult {
    entry.update(kind, |collection| {
        let len = collection.len();
        arguments.rest().iter().try_for_each(|name| collection.remove_member(name).map(drop))?;
        Ok(Reply::count(len - collection.len()))
    })
}

/// `kv.remove hash|set context name...` removes only what the writer of the causal context had seen. It replies how
/// many of the elements existed.
pub fn remove_observed(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let kind = if arguments.keyword().as_deref() == Some("HASH") { Kind::Hash } else { Kind::Set };
    let seen = Context::decode(arguments.bytes()?, &Key::bare("")).map_err(|_| CommandError::Syntax)?;
    entry.update(kind, |collection| {
        let mut existed = 0;
        for name in arguments.rest() {
            existed += usize::from(collection.member(name)?.is_some());
            collection.remove_observed(name, &seen)?;
        }
        Ok(Reply::count(existed))
    })
}

/// `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`.
pub fn random(arguments: &mut Arguments, entry: &mut Entry, kind: Kind) -> CommandResult {
    let (mut rng, bytes_max) = (entry.rng(), 2 * entry.collection_bytes_max());
    if arguments.rest().is_empty() {
        return entry.read(kind, |collection| {
            Ok(sample(collection, 1, &mut rng)?.first().map_or(Reply::Null, |member| bulk(member.name())))
        });
    }
    let (count, with_values) = parse_random_count(arguments, kind)?;
    entry.read(kind, |collection| {
        let (len, wanted) = (collection.len(), count.unsigned_abs() as usize);
        let members = if count >= 0 || len == 0 {
            sample(collection, wanted, &mut rng)?
        } else {
            let too_large =
                || CommandError::other("the reply would exceed twice limits.object_bytes_max; lower the count");
            let room = bytes_max.checked_sub(wanted.saturating_mul(size_of::<Reply>())).ok_or_else(too_large)?;
            allowance::spend(PICK_COST * wanted)?;
            let members = members_at(collection, (0..wanted).map(|_| rng.random_range(0..len)))?;
            let value_bytes =
                |member: &Member| if with_values && kind == Kind::Hash { member.value().len() } else { 0 };
            let bytes = members.iter().map(|member| member.name().len() + value_bytes(member)).sum::<usize>();
            if bytes > room {
                return Err(too_large());
            }
            allowance::spend(bytes / BYTES_PER_WORK_UNIT)?;
            members
        };
        let members = members.into_iter();
        Ok(match (with_values, kind) {
            (false, _) => Reply::Array(members.map(|member| bulk(member.name())).collect()),
            (true, Kind::Hash) => Reply::PairList(members.map(|m| (bulk(m.name()), bulk(m.value()))).collect()),
            (true, _) => Reply::PairList(members.map(|m| (bulk(m.name()), scores::reply(m.score()))).collect()),
        })
    })
}

/// The count, and whether values or scores are wanted.
fn parse_random_count(arguments: &mut Arguments, kind: Kind) -> CommandResult<(i64, bool)> {
    if kind == Kind::Set {
        return if arguments.rest().len() > 1 { Err(CommandError::Syntax) } else { Ok((negatable(arguments)?, false)) };
    }
    let count = negatable(arguments)?;
    match (arguments.keyword().as_deref(), kind, arguments.rest()) {
        (None, ..) => Ok((count, false)),
        (Some("WITHVALUES"), Kind::Hash, []) | (Some("WITHSCORES"), Kind::SortedSet, []) => {
            if count.abs() > i64::MAX / 2 {
                Err(CommandError::other("value is out of range"))
            } else {
                Ok((count, true))
            }
        }
        _ => Err(CommandError::Syntax),
    }
}

pub fn negatable(arguments: &mut Arguments) -> CommandResult<i64> {
    Some(arguments.integer()?).filter(|count| *count != i64::MIN).ok_or_else(|| {
        CommandError::other(format!("value is out of range, value must between {} and {}", -i64::MAX, i64::MAX))
    })
}

/// Up to `count` distinct members, each equally likely.
pub fn sample<'a>(collection: &'a Collection, count: usize, rng: &mut SmallRng) -> CommandResult<Vec<Member<'a>>> {
    if count >= collection.len() {
        return Ok(collection.all_members()?);
    }
    collection.check_listed(count)?;
    members_at(collection, rand::seq::index::sample(rng, collection.len(), count).into_iter())
}

fn members_at(
    collection: &Collection,
    positions: impl ExactSizeIterator<Item = usize>,
) -> CommandResult<Vec<Member<'_>>> {
    if positions.len() > collection.len() / LOOKUP_COST && collection.check_listed(collection.len()).is_ok() {
        let all = collection.members(0..collection.len())?;
        return Ok(positions.map(|position| all[position]).collect());
    }
    positions.map(|at| Ok(collection.members(at..at + 1)?.pop().ok_or(PageError::Corrupt)?)).collect()
}

/// `HSCAN`, `SSCAN` and `ZSCAN`.
pub fn scan(arguments: &mut Arguments, entry: &mut Entry, kind: Kind) -> CommandResult {
    let cursor = parse_cursor(arguments.bytes()?).ok_or(CommandError::other("invalid cursor"))?;
    let mut work_bytes = 0;
    let reply = entry.read(kind, |collection| {
        // Redis ignores the options if the key is missing.
        let ScanOptions { pattern, count, omits_values } =
            if collection.is_empty() { ScanOptions::default() } else { ScanOptions::parse(arguments, kind)? };
        let (mut members, next) = match collection.len() {
            ..=SCAN_WHOLE_LEN_MAX => (collection.all_members()?, 0),
            _ => collection.scan_members(cursor, count)?,
        };
        if let Some(pattern) = pattern {
            work_bytes = members.iter().map(|member| size_of::<Member>() + pattern.cost(member.name())).sum();
            if work_bytes > MATCH_COST_MAX {
                return Err(CommandError::other("the pattern is too slow; use a shorter one or a lower COUNT"));
            }
            allowance::spend(work_bytes / BYTES_PER_WORK_UNIT)?;
            members.retain(|member| pattern.matches(member.name()));
        }
        let items = members.into_iter().flat_map(|member| {
            let value = match kind {
                Kind::Hash if !omits_values => Some(bulk(member.value())),
                Kind::SortedSet if !omits_values => Some(Reply::Bulk(scores::format(member.score()))),
                _ => None,
            };
            std::iter::once(bulk(member.name())).chain(value)
        });
        Ok(Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(items.collect())]))
    })?;
    entry.charge(work_bytes);
    Ok(reply)
}

fn parse_cursor(text: &[u8]) -> Option<u64> {
    let number: i128 = str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()?;
    number.try_into().ok()
}

#[derive(Default)]
struct ScanOptions {
    pattern: Option<Pattern>,
    count: usize,
    omits_values: bool,
}

impl ScanOptions {
    fn parse(arguments: &mut Arguments, kind: Kind) -> CommandResult<ScanOptions> {
        let (mut pattern, mut count, mut omits_values) = (None, 10, false);
        while let Some(option) = arguments.keyword() {
            match &*option {
                "MATCH" => pattern = Some(arguments.bytes()?),
                "COUNT" => count = usize::try_from(arguments.integer()?).unwrap_or(0),
                "NOVALUES" if kind == Kind::Hash => omits_values = true,
                "NOVALUES" => return Err(CommandError::other("NOVALUES option can only be used in HSCAN")),
                "NOSCORES" if kind == Kind::SortedSet => omits_values = true,
                "NOSCORES" => return Err(CommandError::other("NOSCORES option can only be used in ZSCAN")),
                _ => return Err(CommandError::Syntax),
            }
            if count == 0 {
                return Err(CommandError::Syntax);
            }
        }
        check_pattern_length(pattern.map_or(0, Bytes::len))?;
        Ok(ScanOptions { pattern: pattern.map(|pattern| Pattern::new(pattern)), count, omits_values })
    }
}
