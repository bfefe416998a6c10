//! `BITFIELD`: integers of any width at any bit offset of a string.

use std::ops::Range;

use kv_core::allowance;
use kv_resp::Reply;

use super::entry::Entry;
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};

/// The work units of reading and writing one field.
const OPERATION_COST: usize = 64;

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

struct Operation {
    is_signed: bool,
    bits: Range<usize>,
    action: Action,
    overflow: Overflow,
}

impl Operation {
    fn parse(name: &str, arguments: &mut Arguments, overflow: Overflow) -> CommandResult<Operation> {
        let (is_signed, width) =
            match arguments.bytes()?.split_first().map(|(sign, width)| (sign, parse_integer(width))) {
                Some((b'i', Ok(width @ 1..=64))) => (true, width),
                Some((b'u', Ok(width @ 1..=63))) => (false, width),
                _ => {
                    return Err(CommandError::other(
                        "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                    ));
                }
            };
        let offset = match &arguments.bytes()?[..] {
            [b'#', index @ ..] => parse_integer(index).ok().and_then(|index| index.checked_mul(width)),
            offset => parse_integer(offset).ok(),
        };
        let offset = offset.and_then(|offset| u32::try_from(offset).ok());
        let offset = offset.ok_or(CommandError::other("bit offset is not an integer or out of range"))? as usize;
        let action = match name {
            "GET" => Action::Get,
            "SET" => Action::Set(arguments.integer()?),
            _ => Action::Add(arguments.integer()?),
        };
        Ok(Operation { is_signed, bits: offset..offset + width as usize, action, overflow })
    }

    /// The numbers that the field can hold.
    fn range(&self) -> Range<i128> {
        let count = 1 << self.bits.len();
        if self.is_signed { -count / 2..count / 2 } else { 0..count }
    }

    fn wrap(&self, number: i128) -> i128 {
        let Range { start, end } = self.range();
        start + (number - start).rem_euclid(end - start)
    }

    /// `value` starts at the byte of the first bit.
    fn read(&self, value: &[u8]) -> i128 {
        let bit = |at: usize| value.get(at / 8 - self.bits.start / 8).map_or(0, |byte| byte >> (7 - at % 8) & 1);
        self.wrap(self.bits.clone().fold(0, |number, at| number << 1 | i128::from(bit(at))))
    }

    /// The reply, and the new number if it differs.
    fn evaluate(&self, value: &[u8]) -> (Reply, Option<i128>) {
        let (old, range) = (self.read(value), self.range());
        let wanted = match self.action {
            Action::Get => old,
            Action::Set(number) if self.is_signed => number.into(),
            Action::Set(number) => number.cast_unsigned().into(),
            Action::Add(increment) => old + i128::from(increment),
        };
        let new = match self.overflow {
            Overflow::Fail if !range.contains(&wanted) => return (Reply::Null, None),
            Overflow::Saturate => wanted.clamp(range.start, range.end - 1),
            _ => self.wrap(wanted),
        };
        let reply = Reply::Integer(if matches!(self.action, Action::Set(_)) { old } else { new } as i64);
        (reply, (new != old).then_some(new))
    }

    /// The string must be long enough for a write.
    fn apply(&self, entry: &mut Entry) -> CommandResult {
        allowance::spend_time(OPERATION_COST)?;
        let offset = self.bits.start / 8;
        let mut value = entry.read_string(offset..self.bits.end.div_ceil(8))?.to_vec();
        let (reply, new) = self.evaluate(&value);
        let Some(new) = new else { return Ok(reply) };
        for (shift, at) in self.bits.clone().rev().enumerate() {
            let byte = &mut value[at / 8 - offset];
            let mask = 0x80 >> (at % 8);
            *byte = if new >> shift & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
        entry.write_string(offset, &value).map(|()| reply)
    }
}

/// `BITFIELD` and `BITFIELD_RO`.
pub fn bitfield(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (mut operations, mut overflow) = (vec![], Overflow::Wrap);
    while let Some(name) = arguments.keyword() {
        match (&*name, arguments.rest().len()) {
            ("GET", 2..) | ("SET" | "INCRBY", 3..) => operations.push(Operation::parse(&name, arguments, overflow)?),
            ("OVERFLOW", 1..) => {
                overflow = match arguments.keyword().as_deref() {
                    Some("WRAP") => Overflow::Wrap,
                    Some("SAT") => Overflow::Saturate,
                    Some("FAIL") => Overflow::Fail,
                    _ => return Err(CommandError::other("Invalid OVERFLOW type specified")),
                }
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let writes = operations.iter().filter(|operation| operation.action != Action::Get);
    let end = writes.map(|write| write.bits.end.div_ceil(8)).max().unwrap_or(0);
    if end > 0 && arguments.command() == "bitfield_ro" {
        return Err(CommandError::other("BITFIELD_RO only supports the GET subcommand"));
    }
    if end > entry.string_len()? {
        entry.write_string(end - 1, &[0])?;
    }
    operations.iter().map(|operation| operation.apply(entry)).collect::<CommandResult<_>>().map(Reply::Array)
}
