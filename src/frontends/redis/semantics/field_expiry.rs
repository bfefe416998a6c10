//! `HEXPIRE` and its family, as in Redis 7.4. Each replies one number for each field.

use bytes::Bytes;
use kv_core::collection::Collection;
use kv_core::collection::Kind::Hash;
use kv_resp::Reply;

use super::entry::Entry;
use super::events::Event;
use super::expiry::{Conditions, TimeFormat};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

pub(super) const INVALID_COUNT: &str = "Number of fields must be a positive integer";

pub fn expire(arguments: &mut Arguments, entry: &mut Entry, format: TimeFormat) -> CommandResult {
    let now_ms = entry.now_ms();
    let expired_until_ms = entry.expired_until_ms;
    let reply = entry.update(Hash, |hash| {
        let (at_ms, conditions) = (parse_time(arguments, format, now_ms)?, Conditions::parse_one(arguments));
        let fields = parse_fields(arguments, "Parameter `numFields` should be greater than 0")?;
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
        for_each(&mut hash.clone(), parse_fields(arguments, INVALID_COUNT)?, |_, _, current_ms| {
            Ok(current_ms.map_or(NO_TTL, |at_ms| format.rounded_up(at_ms, now_ms)))
        })
    })
}

pub fn persist(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.update(Hash, |hash| {
        for_each(hash, parse_fields(arguments, INVALID_COUNT)?, |hash, field, current_ms| {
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

pub(super) fn parse_fields<'a>(
    arguments: &mut Arguments<'a>,
    invalid_count: &'static str,
) -> CommandResult<&'a [Bytes]> {
    if !arguments.skip_keyword("FIELDS") {
        return Err(CommandError::other("Mandatory argument FIELDS is missing or not at the right position"));
    }
    if arguments.at_least(1, invalid_count)? != arguments.rest().len() {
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
