//! Values: `GET SET SETNX SETEX PSETEX GETSET GETDEL GETEX DELEX GETRANGE SUBSTR SETRANGE APPEND STRLEN`.

use bytes::Bytes;

use super::values::lifetime;
use super::{Command, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::{Clock, Deed, Seen};
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::core::request::{Change, Condition, Edited, Lifetime};

pub const COMMANDS: &[Command] = &[
    Command::key("get", 2, Kind::Read, "key", get),
    Command::key("set", -3, Kind::Write, "key value [NX | XX | IFEQ value | IFNE value] [GET] [EX seconds | PX milliseconds | EXAT time | PXAT time | KEEPTTL]", set)
        .note("with `NX`, `XX`, `IFEQ`, `IFNE`, `GET` or `KEEPTTL` it needs a majority of the owners"),
    Command::key("setnx", 3, Kind::Edit, "key value", setnx),
    Command::key("setex", 4, Kind::Write, "key seconds value", setex),
    Command::key("psetex", 4, Kind::Write, "key milliseconds value", setex),
    Command::key("getset", 3, Kind::Edit, "key value", getset),
    Command::key("getdel", 2, Kind::Edit, "key", getdel),
    Command::key("getex", -2, Kind::Edit, "key [EX seconds | PX milliseconds | EXAT time | PXAT time | PERSIST]", getex),
    Command::key("delex", -2, Kind::Edit, "key [IFEQ value | IFNE value]", delex).note("releases a lock without a script"),
    Command::key("append", 3, Kind::Edit, "key value", append),
    Command::key("strlen", 2, Kind::Read, "key", strlen),
    Command::key("getrange", 4, Kind::Read, "key start end", getrange),
    Command::key("substr", 4, Kind::Read, "key start end", getrange),
    Command::key("setrange", 4, Kind::Edit, "key offset value", setrange),
];

fn get(_: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    Ok(Deed::look(|seen| Reply::maybe(seen.value)))
}

fn strlen(_: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    Ok(Deed::look(|seen| Reply::count(seen.value.map_or(0, |value| value.len()))))
}

fn set(arguments: &mut Arguments, clock: Clock) -> Result<Deed, Refusal> {
    let value = arguments.bytes()?;
    let (mut only, mut condition, mut lives, mut is_fetched) = (None, Condition::Always, None, false);
    while let Some(option) = arguments.option() {
        let is_free = only.is_none() && condition == Condition::Always;
        let given = match option.as_str() {
            "NX" if is_free => {
                condition = Condition::Absent;
                continue;
            }
            "XX" if is_free => {
                condition = Condition::Present;
                continue;
            }
            "IFEQ" | "IFNE" if is_free => {
                only = Some((option == "IFEQ", arguments.bytes()?));
                continue;
            }
            "GET" => {
                is_fetched = true;
                continue;
            }
            "KEEPTTL" => Lifetime::Same,
            option => Lifetime::Ms(lifetime(option, arguments, clock)?.ok_or(Refusal::Syntax)?),
        };
        if lives.replace(given).is_some() {
            return Err(Refusal::Syntax);
        }
    }
    let change = Change::Put { value, metadata: None, lifetime: lives.unwrap_or(Lifetime::Unlimited) };
    Ok(match only {
        Some((is_equal, expected)) => Deed::judge(move |seen| {
            let holds = is_as(&seen, is_equal, &expected);
            let reply = match is_fetched {
                true => Reply::maybe(seen.value),
                false => set_or_not(holds),
            };
            Ok((holds.then_some(change), reply))
        }),
        None => {
            let told = if is_fetched { before } else { |edited: Edited| set_or_not(edited.done) };
            Deed::Change { condition, change, fetch: is_fetched, told }
        }
    })
}

fn set_or_not(is_set: bool) -> Reply {
    if is_set { Reply::OK } else { Reply::Null }
}

fn before(edited: Edited) -> Reply {
    Reply::maybe(edited.before)
}

pub fn done(edited: Edited) -> Reply {
    Reply::Integer(edited.done.into())
}

fn number(edited: Edited) -> Reply {
    Reply::Integer(edited.number)
}

/// Whether the value is what is expected, or is anything else. Nothing is no value that a key could have.
fn is_as(seen: &Seen, is_equal: bool, expected: &Bytes) -> bool {
    (seen.value.as_ref() == Some(expected)) == is_equal
}

fn setnx(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let change = Change::Put { value: arguments.bytes()?, metadata: None, lifetime: Lifetime::Unlimited };
    Ok(Deed::Change { condition: Condition::Absent, change, fetch: false, told: done })
}

fn setex(arguments: &mut Arguments, clock: Clock) -> Result<Deed, Refusal> {
    let unit = if arguments.command() == "setex" { "EX" } else { "PX" };
    let lifetime = lifetime(unit, arguments, clock)?.map_or(Lifetime::Unlimited, Lifetime::Ms);
    Ok(Deed::change(Change::Put { value: arguments.bytes()?, metadata: None, lifetime }, |_| Reply::OK))
}

fn getset(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let change = Change::Put { value: arguments.bytes()?, metadata: None, lifetime: Lifetime::Unlimited };
    Ok(Deed::Change { condition: Condition::Always, change, fetch: true, told: before })
}

fn getdel(_: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    Ok(Deed::Change { condition: Condition::Always, change: Change::Delete, fetch: true, told: before })
}

fn getex(arguments: &mut Arguments, clock: Clock) -> Result<Deed, Refusal> {
    let lifetime = match arguments.option().as_deref() {
        None => return get(arguments, clock),
        Some("PERSIST") => Lifetime::Unlimited,
        Some(option) => Lifetime::Ms(lifetime(option, arguments, clock)?.ok_or(Refusal::Syntax)?),
    };
    Ok(Deed::judge(move |seen| {
        let change = seen.value.is_some().then_some(Change::Expire { lifetime });
        Ok((change, Reply::maybe(seen.value)))
    }))
}

fn delex(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let is_equal = match arguments.option().as_deref() {
        None => return Ok(Deed::change(Change::Delete, done)),
        Some("IFEQ") => true,
        Some("IFNE") => false,
        Some(_) => return Err(Refusal::Syntax),
    };
    let expected = arguments.bytes()?;
    Ok(Deed::judge(move |seen| {
        let holds = seen.value.is_some() && is_as(&seen, is_equal, &expected);
        Ok((holds.then_some(Change::Delete), Reply::Integer(holds.into())))
    }))
}

fn append(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    Ok(Deed::change(Change::Append { bytes: arguments.bytes()? }, number))
}

/// The part from one byte to another, both included; negative ones count from the end.
pub fn part(length: usize, start: i64, end: i64) -> Option<std::ops::Range<usize>> {
    let at = |place: i64| if place < 0 { place.saturating_add(length as i64).max(0) } else { place } as usize;
    if start < 0 && end < 0 && start > end {
        return None;
    }
    let (start, end) = (at(start), at(end).min(length.saturating_sub(1)));
    (start <= end && start < length).then_some(start..end + 1)
}

fn getrange(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let (start, end) = (arguments.number()?, arguments.number()?);
    Ok(Deed::look(move |seen| {
        let value = seen.value.unwrap_or_default();
        Reply::Bulk(part(value.len(), start, end).map_or(Bytes::new(), |range| value.slice(range)))
    }))
}

fn setrange(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let offset: i64 = arguments.number()?;
    let offset = usize::try_from(offset).map_err(|_| Refusal::Other("offset is out of range".into()))?;
    let bytes = arguments.bytes()?;
    Ok(Deed::judge(move |seen| {
        let mut value = seen.value.as_deref().unwrap_or_default().to_vec();
        if bytes.is_empty() {
            return Ok((None, Reply::count(value.len())));
        }
        let end = offset.checked_add(bytes.len()).filter(|end| *end <= seen.bytes_max).ok_or_else(too_long)?;
        value.resize(value.len().max(end), 0);
        value[offset..end].copy_from_slice(&bytes);
        let length = Reply::count(value.len());
        Ok((Some(seen.changed(value)), length))
    }))
}

/// A value would get longer than one may be.
pub fn too_long() -> Refusal {
    Refusal::Other("string exceeds maximum allowed size (limits.value_bytes_max)".into())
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
            let found = part(7, start, end).map_or("", |range| &"This is"[range]);
            assert_eq!(found, expected, "{start} {end}");
        }
        assert_eq!(part(0, 0, -1), None);
    }
}
