//! Reading and changing when a key expires.

use kv_resp::Reply;

use super::entry::Entry;
use crate::arguments::{Arguments, Keyword, parse_integer};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};

/// How a command expresses a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeFormat {
    unit_ms: i64,
    is_absolute: bool,
}

pub const EX: TimeFormat = TimeFormat { unit_ms: 1000, is_absolute: false };
pub const PX: TimeFormat = TimeFormat { unit_ms: 1, is_absolute: false };
pub const EXAT: TimeFormat = TimeFormat { unit_ms: 1000, is_absolute: true };
pub const PXAT: TimeFormat = TimeFormat { unit_ms: 1, is_absolute: true };

impl TimeFormat {
    pub fn from_option(option: &str) -> CommandResult<TimeFormat> {
        match option {
            "EX" => Ok(EX),
            "PX" => Ok(PX),
            "EXAT" => Ok(EXAT),
            "PXAT" => Ok(PXAT),
            _ => Err(CommandError::Syntax),
        }
    }

    /// Converts a time that must be positive, as in `SET`, to milliseconds since 1970.
    pub fn parse(self, time: &[u8], now_ms: u64, command: &'static str) -> CommandResult<u64> {
        let time = parse_integer(time)?;
        self.resolve(time, now_ms).filter(|_| time > 0).ok_or(CommandError::ExpireTime(command))
    }

    /// `None` on overflow. Times before 1970 become 0.
    pub(super) fn resolve(self, time: i64, now_ms: u64) -> Option<u64> {
        let at = time.checked_mul(self.unit_ms)?.checked_add_unsigned(self.origin_ms(now_ms))?;
        Some(u64::try_from(at).unwrap_or(0))
    }

    pub(super) fn rounded_up(self, at_ms: u64, now_ms: u64) -> i64 {
        at_ms.saturating_sub(self.origin_ms(now_ms)).div_ceil(self.unit_ms.cast_unsigned()).cast_signed()
    }

    fn origin_ms(self, now_ms: u64) -> u64 {
        if self.is_absolute { 0 } else { now_ms }
    }
}

/// Replies -1 for a key that does not expire and -2 for a missing key.
pub fn ttl(entry: &Entry, format: TimeFormat) -> CommandResult {
    let Some(record) = entry.record()? else { return Ok(Reply::Integer(-2)) };
    let Some(expires_ms) = record.expires_ms else { return Ok(Reply::Integer(-1)) };
    let ms = i64::try_from(expires_ms.saturating_sub(format.origin_ms(entry.now_ms()))).unwrap_or(i64::MAX);
    Ok(Reply::Integer(ms.saturating_add(format.unit_ms / 2) / format.unit_ms))
}

pub fn expire(arguments: &mut Arguments, entry: &mut Entry, format: TimeFormat) -> CommandResult {
    let (time, conditions) = (arguments.bytes()?, Conditions::parse(arguments)?);
    let at =
        format.resolve(parse_integer(time)?, entry.now_ms()).ok_or(CommandError::ExpireTime(arguments.command()))?;
    let is_allowed = entry.record()?.is_some_and(|record| conditions.allows(record.expires_ms, at));
    if is_allowed {
        entry.set_expiry(Some(at));
    }
    Ok(Reply::Integer(is_allowed.into()))
}

pub fn persist(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let expires = entry.record()?.is_some_and(|record| record.expires_ms.is_some());
    if expires {
        entry.set_expiry(None);
    }
    Ok(Reply::Integer(expires.into()))
}

/// The options of `EXPIRE` and `HEXPIRE`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Conditions {
    fn parse(arguments: &mut Arguments) -> CommandResult<Conditions> {
        let mut given = Conditions::default();
        while let Some(option) = arguments.optional() {
            if !given.add(&Keyword::new(option)) {
                return Err(CommandError::other(format!("Unsupported option {}", quote(option, QUOTE_BYTES_MAX))));
            }
        }
        given.check().map(|()| given).map_err(CommandError::other)
    }

    /// Returns whether `option` is a condition.
    pub fn add(&mut self, option: &str) -> bool {
        match option {
            "NX" => self.nx = true,
            "XX" => self.xx = true,
            "GT" => self.gt = true,
            "LT" => self.lt = true,
            _ => return false,
        }
        true
    }

    pub fn check(self) -> Result<(), &'static str> {
        if self.nx && (self.xx || self.gt || self.lt) {
            return Err("NX and XX, GT or LT options at the same time are not compatible");
        }
        if self.gt && self.lt {
            return Err("GT and LT options at the same time are not compatible");
        }
        Ok(())
    }

    pub fn allows(self, current_ms: Option<u64>, new_ms: u64) -> bool {
        match current_ms {
            None => !self.xx && !self.gt,
            Some(current_ms) => !self.nx && (!self.gt || new_ms > current_ms) && (!self.lt || new_ms < current_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::split;

    fn parsed(options: &str) -> CommandResult<Conditions> {
        Conditions::parse(&mut Arguments::new("expire", &split(options)))
    }

    /// Tries the times 50 and 150 on a key without an expiry and on one that expires at 100.
    #[test]
    fn lifetimes_are_compared_as_in_redis() {
        for (options, forever, limited) in [
            ("", [true, true], [true, true]),
            ("nx", [true, true], [false, false]),
            ("XX", [false, false], [true, true]),
            ("gt", [false, false], [false, true]),
            ("LT", [true, true], [true, false]),
            ("xx lt", [false, false], [true, false]),
            ("XX GT", [false, false], [false, true]),
        ] {
            let only = parsed(options).unwrap();
            assert_eq!([50, 150].map(|then| only.allows(None, then)), forever, "{options}");
            assert_eq!([50, 150].map(|then| only.allows(Some(100), then)), limited, "{options}");
        }
        assert!(!parsed("gt").unwrap().allows(Some(100), 100) && !parsed("lt").unwrap().allows(Some(100), 100));
        for wrong in ["nx xx", "nx gt", "lt nx", "gt lt", "soon"] {
            assert!(parsed(wrong).is_err(), "{wrong}");
        }
    }
}
