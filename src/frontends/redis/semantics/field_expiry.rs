//! `HEXPIRE` and its family, as in Redis 8. Each replies one number for each field.

use bytes::Bytes;
use kv_core::collection::Collection;
use kv_core::collection::Kind::Hash;
use kv_resp::Reply;

use super::entry::Entry;
use super::events::Event;
use super::expiry::{Conditions, TimeFormat};
use crate::arguments::{Arguments, Keyword};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};

const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

pub(super) const REPEATED_FIELDS: &str = "FIELDS keyword specified multiple times";
pub(super) const MISSING_FIELDS: &str = "missing FIELDS argument";

pub fn expire(arguments: &mut Arguments, entry: &mut Entry, format: TimeFormat) -> CommandResult {
    let now_ms = entry.now_ms();
    let expired_until_ms = entry.expired_until_ms;
    let reply = entry.update(Hash, |hash| {
        let at_ms = parse_time(arguments, format, now_ms)?;
        let (conditions, fields) = parse_options(arguments)?;
        check_may_expire(hash)?;
        for_each(hash, fields, |hash, field, current_ms| {
            Ok(match conditions.allows(current_ms, at_ms) {
                false => UNCHANGED,
                true if at_ms <= expired_until_ms => hash.remove_member(field).map(|_| DELETED)?,
                true => hash.set_field_expiry(field, Some(at_ms)).map(|()| CHANGED)?,
            })
        })
    })?;
    let has_deleted = matches!(&reply, Reply::Array(codes) if codes.contains(&Reply::Integer(DELETED)));
    entry.events.replacement = has_deleted.then_some(Event::Named("hdel"));
    Ok(reply)
}

pub fn ttl(arguments: &mut Arguments, entry: &mut Entry, format: TimeFormat) -> CommandResult {
    let now_ms = entry.now_ms();
    entry.read(Hash, |hash| {
        for_each(&mut hash.clone(), parse_fields(arguments)?, |_, _, current_ms| {
            Ok(current_ms.map_or(NO_TTL, |at_ms| format.rounded_up(at_ms, now_ms)))
        })
    })
}

pub fn persist(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.update(Hash, |hash| {
        for_each(hash, parse_fields(arguments)?, |hash, field, current_ms| {
            hash.set_field_expiry(field, None)?;
            Ok(current_ms.map_or(NO_TTL, |_| CHANGED))
        })
    })
}

pub(super) fn parse_time(arguments: &mut Arguments, format: TimeFormat, now_ms: u64) -> CommandResult<u64> {
    let time @ 0.. = arguments.integer()? else {
        return Err(CommandError::other("invalid expire time, must be >= 0"));
    };
    format
        .resolve(time, now_ms)
        .filter(|at_ms| *at_ms <= EXPIRY_MS_MAX)
        .ok_or(CommandError::ExpireTime(arguments.command()))
}

pub(super) fn check_may_expire(hash: &Collection) -> CommandResult<()> {
    (!hash.is_mergeable()).then_some(()).ok_or(CommandError::other(
        "the fields of a hash that merges cannot expire, because replicas could disagree on which write a TTL belongs \
         to; use EXPIRE, or a bucket with collections=atomic",
    ))
}

/// The conditions may precede or follow the fields. Redis takes only one, but Valkey also logs `XX` with `GT` or `LT`.
fn parse_options<'a>(arguments: &mut Arguments<'a>) -> CommandResult<(Conditions, &'a [Bytes])> {
    let mut conditions = Conditions::default();
    let mut fields = None;
    while let Some(word) = arguments.optional() {
        match &*Keyword::new(word) {
            "FIELDS" if fields.is_some() => return Err(CommandError::other(REPEATED_FIELDS)),
            "FIELDS" if arguments.rest().len() < 2 => {
                return Err(CommandError::other("FIELDS requires at least numfields and one field argument"));
            }
            "FIELDS" => fields = Some(take_fields(arguments, 1, "Parameter `numFields` should be greater than 0")?),
            option if conditions.add(option) => {}
            _ => return Err(unknown_argument(word)),
        }
    }
    let fields = fields.ok_or(CommandError::other(MISSING_FIELDS))?;
    conditions.check().map_err(|_| CommandError::other("Multiple condition flags specified"))?;
    Ok((conditions, fields))
}

pub(super) fn unknown_argument(word: &[u8]) -> CommandError {
    CommandError::other(format!("unknown argument: {}", quote(word, QUOTE_BYTES_MAX)))
}

/// The count and the words after `FIELDS`, where options may follow them.
pub(super) fn take_fields<'a>(
    arguments: &mut Arguments<'a>,
    words_per_field: usize,
    invalid_count: &'static str,
) -> CommandResult<&'a [Bytes]> {
    let count = arguments.clamped().ok().filter(|count| (1..=i32::MAX as usize).contains(count));
    let words = words_per_field * count.ok_or(CommandError::other(invalid_count))?;
    arguments.take(words).map_err(|_| CommandError::other("wrong number of arguments"))
}

/// For the commands without options.
pub(super) fn parse_fields<'a>(arguments: &mut Arguments<'a>) -> CommandResult<&'a [Bytes]> {
    if !arguments.skip_keyword("FIELDS") {
        return Err(CommandError::other("Mandatory argument FIELDS is missing or not at the right position"));
    }
    if arguments.at_least(1, "Number of fields must be a positive integer")? != arguments.rest().len() {
        return Err(CommandError::other("The `numfields` parameter must match the number of arguments"));
    }
    Ok(arguments.rest())
}

/// Calls `visit` with each field that exists, and its expiry.
fn for_each(
    hash: &mut Collection,
    fields: &[Bytes],
    visit: impl Fn(&mut Collection, &[u8], Option<u64>) -> CommandResult<i64>,
) -> CommandResult {
    let replies = fields.iter().map(|field| {
        let current_ms = hash.field_expiry(field)?;
        Ok(Reply::Integer(if hash.field(field)?.is_some() { visit(hash, field, current_ms)? } else { NO_FIELD }))
    });
    replies.collect::<CommandResult<_>>().map(Reply::Array)
}
