//! String commands.

use std::ops::Range;

use bytes::Bytes;
use kv_resp::Reply;
use xxhash_rust::xxh3::xxh3_64;

use super::entry::Entry;
use super::expiry::{TimeFormat, persist};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

/// The flag is the outcome that lets the command proceed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Condition {
    Exists(bool),
    Equals(bool),
    HasDigest(bool),
}

impl Condition {
    pub fn of_value(option: &str) -> Option<Condition> {
        match option {
            "IFEQ" | "IFNE" => Some(Condition::Equals(option == "IFEQ")),
            "IFDEQ" | "IFDNE" => Some(Condition::HasDigest(option == "IFDEQ")),
            _ => None,
        }
    }

    pub fn holds(self, operand: &[u8], entry: &mut Entry) -> CommandResult<bool> {
        match self {
            Condition::Exists(wanted) => Ok(entry.exists()? == wanted),
            Condition::Equals(wanted) => Ok((entry.string()?.as_deref() == Some(operand)) == wanted),
            Condition::HasDigest(wanted) => match digest_of(entry)? {
                None => Ok(!wanted),
                Some(digest) if digest.len() == operand.len() => Ok(operand.eq_ignore_ascii_case(&digest) == wanted),
                Some(_) => Err(CommandError::other("must be exactly 16 hexadecimal characters")),
            },
        }
    }
}

/// The expiry options of `SET` and `GETEX`. One kind may be repeated, and then the last time counts.
#[derive(Clone, Copy)]
enum ExpiryOption<'a> {
    None,
    /// `KEEPTTL` or `PERSIST`.
    Flag,
    Time(TimeFormat, &'a Bytes),
}

impl<'a> ExpiryOption<'a> {
    fn parse(&mut self, option: &str, flag: &str, arguments: &mut Arguments<'a>) -> CommandResult<()> {
        *self = match (*self, TimeFormat::from_option(option)) {
            (Self::None | Self::Flag, _) if option == flag => Self::Flag,
            (Self::None, Ok(format)) => Self::Time(format, arguments.bytes()?),
            (Self::Time(earlier, _), Ok(format)) if earlier == format => Self::Time(format, arguments.bytes()?),
            _ => return Err(CommandError::Syntax),
        };
        Ok(())
    }
}

pub fn get(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    Ok(Reply::maybe(entry.string()?))
}

pub fn digest(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    digest_of(entry).map(Reply::maybe)
}

fn digest_of(entry: &mut Entry) -> CommandResult<Option<Bytes>> {
    entry.charge(entry.string_len()?);
    Ok(entry.string()?.map(|value| format!("{:016x}", xxh3_64(&value)).into()))
}

pub struct SetOptions<'a> {
    condition: Option<Condition>,
    operand: &'a [u8],
    expiry: ExpiryOption<'a>,
    returns_previous: bool,
}

impl<'a> SetOptions<'a> {
    #[inline]
    fn parse(arguments: &mut Arguments<'a>) -> CommandResult<SetOptions<'a>> {
        let mut options =
            SetOptions { condition: None, operand: b"", expiry: ExpiryOption::None, returns_previous: false };
        while let Some(option) = arguments.keyword() {
            let mut condition = Condition::of_value(&option);
            match &*option {
                _ if condition.is_some() => options.operand = arguments.bytes()?,
                "NX" | "XX" => condition = Some(Condition::Exists(&*option == "XX")),
                "GET" => options.returns_previous = true,
                option => options.expiry.parse(option, "KEEPTTL", arguments)?,
            }
            if condition.is_some_and(|new| *options.condition.get_or_insert(new) != new) {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    /// Turns the options of `MSETEX` into those of `SET`, with the same expiry for every key.
    pub fn for_several_keys(arguments: &mut Arguments<'a>, now_ms: u64) -> CommandResult<Vec<Bytes>> {
        let options = SetOptions::parse(arguments)?;
        let mut words = match (options.condition, options.returns_previous) {
            (None, false) => vec![],
            (Some(Condition::Exists(wanted)), false) => vec![if wanted { "XX" } else { "NX" }.into()],
            _ => return Err(CommandError::Syntax),
        };
        match options.expiry {
            ExpiryOption::None => {}
            ExpiryOption::Flag => words.push("KEEPTTL".into()),
            ExpiryOption::Time(format, time) => {
                words.extend(["PXAT".into(), format.parse(time, now_ms, arguments.command())?.to_string().into()]);
            }
        }
        Ok(words)
    }
}

/// `kv.setcheck` replies as `SET` would.
pub fn check_set(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    set(arguments, &mut entry.clone())
}

pub fn set(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let value = arguments.bytes()?;
    let SetOptions { condition, operand, expiry, returns_previous } = SetOptions::parse(arguments)?;
    let expires_ms = match expiry {
        ExpiryOption::None => None,
        ExpiryOption::Flag => entry.record()?.and_then(|record| record.expires_ms),
        ExpiryOption::Time(format, time) => Some(format.parse(time, entry.now_ms(), arguments.command())?),
    };
    let is_allowed = condition.map_or(Ok(true), |condition| condition.holds(operand, entry))?;
    let previous = returns_previous.then(|| get(arguments, entry)).transpose()?;
    if is_allowed {
        entry.set(value.clone(), expires_ms)?;
        entry.events.changes_ttl = matches!(expiry, ExpiryOption::Time(..));
    }
    Ok(previous.unwrap_or(if is_allowed { Reply::OK } else { Reply::Null }))
}

pub fn setnx(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let is_absent = !entry.exists()?;
    if is_absent {
        entry.set(arguments.bytes()?.clone(), None)?;
    }
    Ok(Reply::Integer(is_absent.into()))
}

pub fn setex(arguments: &mut Arguments, entry: &mut Entry, format: TimeFormat) -> CommandResult {
    let expires_ms = format.parse(arguments.bytes()?, entry.now_ms(), arguments.command())?;
    entry.set(arguments.bytes()?.clone(), Some(expires_ms))?;
    entry.events.changes_ttl = true;
    Ok(Reply::OK)
}

pub fn getset(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let previous = get(arguments, entry)?;
    entry.set(arguments.bytes()?.clone(), None)?;
    Ok(previous)
}

pub fn getdel(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let previous = get(arguments, entry)?;
    entry.remove()?;
    Ok(previous)
}

pub fn getex(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let mut expiry = ExpiryOption::None;
    while let Some(option) = arguments.keyword() {
        expiry.parse(&option, "PERSIST", arguments)?;
    }
    let Some(value) = entry.string()? else { return Ok(Reply::Null) };
    match expiry {
        ExpiryOption::None => {}
        ExpiryOption::Flag => drop(persist(arguments, entry)?),
        ExpiryOption::Time(format, time) => {
            entry.set_expiry(Some(format.parse(time, entry.now_ms(), arguments.command())?))
        }
    }
    Ok(Reply::Bulk(value))
}

pub fn strlen(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    Ok(Reply::count(entry.string_len()?))
}

pub fn append(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    write_at(entry.string_len()?, arguments.bytes()?, entry)
}

pub fn setrange(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let offset = usize::try_from(arguments.integer()?).map_err(|_| CommandError::other("offset is out of range"))?;
    let bytes = arguments.bytes()?;
    if bytes.is_empty() { strlen(arguments, entry) } else { write_at(offset, bytes, entry) }
}

pub fn getrange(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (start, end) = (arguments.integer()?, arguments.integer()?);
    let range = resolve_range(entry.string_len()?, start, end).unwrap_or_default();
    // A slice would keep the whole value in memory, while only its own length counts against the reply limits.
    let part = Bytes::copy_from_slice(&entry.read_string(range)?);
    entry.charge(part.len());
    Ok(Reply::Bulk(part))
}

fn write_at(offset: usize, bytes: &[u8], entry: &mut Entry) -> CommandResult {
    entry.write_string(offset, bytes)?;
    Ok(Reply::count(entry.string_len()?))
}

/// Resolves inclusive indexes, of which negative ones count from the end. `None` if the range is empty.
pub(super) fn resolve_range(length: usize, start: i64, end: i64) -> Option<Range<usize>> {
    let at = |place: i64| if place < 0 { place.saturating_add(length as i64).max(0) } else { place } as usize;
    if start < 0 && end < 0 && start > end {
        return None;
    }
    let (start, end) = (at(start), at(end).min(length.saturating_sub(1)));
    (start <= end && start < length).then_some(start..end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_counted_from_either_end() {
        for (start, end, expected) in [
            (0, 3, "This"),
            (0, -1, "This is"),
            (-2, -1, "is"),
            (5, 100, "is"),
            (5, 3, ""),
            (7, 9, ""),
            (-100, 1, "Th"),
            (-1, -5, ""),
            (0, -100, "T"),
            (i64::MIN, i64::MAX, "This is"),
        ] {
            let found = resolve_range(7, start, end).map_or("", |range| &"This is"[range]);
            assert_eq!(found, expected, "{start} {end}");
        }
        assert_eq!(resolve_range(0, 0, -1), None);
    }
}
