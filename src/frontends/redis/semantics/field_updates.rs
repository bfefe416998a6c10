//! `HGETEX`, `HSETEX` and `HGETDEL`, as in Redis 8.

use bytes::Bytes;
use kv_core::collection::Collection;
use kv_core::collection::Kind::Hash;
use kv_resp::Reply;

use super::elements::bulk;
use super::entry::Entry;
use super::expiry::TimeFormat;
use super::field_expiry::{
    MISSING_FIELDS, REPEATED_FIELDS, check_may_expire, parse_fields, parse_time, take_fields, unknown_argument,
};
use super::hashes::values;
use crate::arguments::{Arguments, Keyword};
use crate::error::{CommandError, CommandResult};

#[derive(Clone, Copy, PartialEq)]
enum TtlChange {
    Keep,
    Clear,
    Set(u64),
    /// The given time has passed.
    Delete,
}

impl TtlChange {
    /// The field must exist.
    fn apply(self, hash: &mut Collection, field: &[u8]) -> CommandResult<()> {
        match self {
            TtlChange::Keep => {}
            TtlChange::Clear => hash.set_field_expiry(field, None)?,
            TtlChange::Set(at_ms) => {
                check_may_expire(hash)?;
                hash.set_field_expiry(field, Some(at_ms))?;
            }
            TtlChange::Delete => hash.remove_member(field).map(drop)?,
        }
        Ok(())
    }

    fn event(self) -> Option<&'static str> {
        match self {
            TtlChange::Keep => None,
            TtlChange::Clear => Some("hpersist"),
            TtlChange::Set(_) => Some("hexpire"),
            TtlChange::Delete => Some("hdel"),
        }
    }
}

/// The arguments of `HGETEX` and `HSETEX`, which may come in any order.
#[derive(Default)]
struct Options<'a> {
    /// For `HSETEX`, each is followed by its value.
    fields: &'a [Bytes],
    ttl: Option<TtlChange>,
    /// `FXX` or `FNX`.
    must_exist: Option<bool>,
    /// `XX` or `NX`.
    key_must_exist: Option<bool>,
}

impl<'a> Options<'a> {
    fn parse(arguments: &mut Arguments<'a>, now_ms: u64, expired_until_ms: u64) -> CommandResult<Options<'a>> {
        let (mut options, sets) = (Options::default(), arguments.command() == "hsetex");
        let (flag, flag_change) = if sets { ("KEEPTTL", TtlChange::Keep) } else { ("PERSIST", TtlChange::Clear) };
        let only_one = |names: &str| CommandError::other(format!("Only one of {names} arguments can be specified"));
        while let Some(word) = arguments.optional() {
            let option = Keyword::new(word);
            match (&*option, TimeFormat::from_option(&option).ok()) {
                ("FIELDS", _) => options.parse_fields(arguments, 1 + usize::from(sets))?,
                ("FXX" | "FNX", _) if sets && options.must_exist.is_some() => return Err(only_one("FXX or FNX")),
                (name @ ("FXX" | "FNX"), _) if sets => options.must_exist = Some(name == "FXX"),
                (name @ ("XX" | "NX"), _) if sets => {
                    if *options.key_must_exist.get_or_insert(name == "XX") != (name == "XX") {
                        return Err(CommandError::Syntax);
                    }
                }
                (name, None) if name != flag => return Err(unknown_argument(word)),
                _ if options.ttl.is_some() => return Err(only_one(&format!("EX, PX, EXAT, PXAT or {flag}"))),
                (_, None) => options.ttl = Some(flag_change),
                _ if arguments.rest().is_empty() => return Err(CommandError::other("missing expire time")),
                (_, Some(format)) => {
                    let at_ms = parse_time(arguments, format, now_ms)?;
                    options.ttl =
                        Some(if at_ms > expired_until_ms { TtlChange::Set(at_ms) } else { TtlChange::Delete });
                }
            }
        }
        if options.fields.is_empty() { Err(CommandError::other(MISSING_FIELDS)) } else { Ok(options) }
    }

    fn parse_fields(&mut self, arguments: &mut Arguments<'a>, words_per_field: usize) -> CommandResult<()> {
        if !self.fields.is_empty() {
            return Err(CommandError::other(REPEATED_FIELDS));
        }
        if arguments.rest().is_empty() {
            return Err(CommandError::Arity(arguments.command()));
        }
        self.fields = take_fields(arguments, words_per_field, "invalid number of fields")?;
        Ok(())
    }
}

pub fn hgetdel(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.update(Hash, |hash| take_values(hash, parse_fields(arguments)?))
}

fn take_values(hash: &mut Collection, fields: &[Bytes]) -> CommandResult {
    let mut replies = Vec::with_capacity(fields.len());
    for field in fields {
        replies.push(hash.field(field)?.map_or(Reply::Null, bulk));
        hash.remove_member(field)?;
    }
    Ok(Reply::Array(replies))
}

pub fn hgetex(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (now_ms, bytes_max, mut change) = (entry.now_ms(), 2 * entry.collection_bytes_max(), TtlChange::Keep);
    let expired_until_ms = entry.expired_until_ms;
    let reply = entry.update(Hash, |hash| {
        let Options { fields, ttl, .. } = Options::parse(arguments, now_ms, expired_until_ms)?;
        change = ttl.unwrap_or(TtlChange::Keep);
        if change == TtlChange::Delete {
            return take_values(hash, fields);
        }
        let replies = values(hash, fields, bytes_max)?;
        let mut found = fields.iter().zip(&replies).filter(|(_, value)| **value != Reply::Null);
        found.try_for_each(|(field, _)| change.apply(hash, field))?;
        Ok(Reply::Array(replies))
    })?;
    entry.events.second = change.event();
    Ok(reply)
}

pub fn hsetex(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let Options { fields, ttl, must_exist, key_must_exist } =
        Options::parse(arguments, entry.now_ms(), entry.expired_until_ms)?;
    let (pairs, _) = fields.as_chunks();
    entry.check_elements(fields)?;
    entry.check_additions(Hash, pairs.iter().rev().map(|[field, value]| (&field[..], value.len())))?;
    let reply = entry.update(Hash, |hash| {
        if key_must_exist == Some(hash.is_empty()) {
            return Ok(Reply::Integer(0));
        }
        if let Some(must_exist) = must_exist {
            for [field, _] in pairs {
                if hash.field(field)?.is_some() != must_exist {
                    return Ok(Reply::Integer(0));
                }
            }
        }
        for [field, value] in pairs {
            hash.set_field(field, value)?;
            ttl.unwrap_or(TtlChange::Clear).apply(hash, field)?;
        }
        Ok(Reply::Integer(1))
    })?;
    entry.events.second = ttl.and_then(TtlChange::event);
    Ok(reply)
}
