//! `INCREX`: an increment with bounds and a TTL.

use bytes::Bytes;
use kv_resp::Reply;

use super::entry::Entry;
use super::events::Event;
use super::expiry::TimeFormat;
use super::numbers::{float, sum};
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};

#[derive(Default)]
struct Options<'a> {
    increment: Option<&'a Bytes>,
    is_float: bool,
    lower: Option<&'a Bytes>,
    upper: Option<&'a Bytes>,
    saturates: bool,
    /// `Some(None)` is `PERSIST`.
    expiry: Option<Option<(TimeFormat, &'a Bytes)>>,
    keeps_ttl: bool,
}

/// The increment and the two bounds.
enum Operands {
    Integers([i64; 3]),
    Floats([String; 3]),
}

impl<'a> Options<'a> {
    fn parse(arguments: &mut Arguments<'a>) -> CommandResult<Options<'a>> {
        let mut options = Options::default();
        while let Some(option) = arguments.keyword() {
            match &*option {
                "BYINT" | "BYFLOAT" if options.increment.is_none() => {
                    options.increment = Some(arguments.bytes()?);
                    options.is_float = &*option == "BYFLOAT";
                    Options { lower: None, upper: None, ..options }.operands()?;
                }
                "LBOUND" if options.lower.is_none() => options.lower = Some(arguments.bytes()?),
                "UBOUND" if options.upper.is_none() => options.upper = Some(arguments.bytes()?),
                "SATURATE" if !options.saturates => options.saturates = true,
                "ENX" if !options.keeps_ttl && options.expiry != Some(None) => options.keeps_ttl = true,
                _ if options.expiry.is_some() => return Err(CommandError::Syntax),
                "PERSIST" if !options.keeps_ttl => options.expiry = Some(None),
                other => options.expiry = Some(Some((TimeFormat::from_option(other)?, arguments.bytes()?))),
            }
        }
        Ok(options)
    }

    fn parse_each<T>(&self, defaults: [T; 3], parse: fn(&[u8]) -> CommandResult<T>) -> CommandResult<[T; 3]> {
        let problem = if self.is_float { "a valid float" } else { "an integer or out of range" };
        let mut numbers = defaults;
        let given = [("Increment", self.increment), ("LBOUND", self.lower), ("UBOUND", self.upper)];
        for (number, (name, text)) in numbers.iter_mut().zip(given) {
            if let Some(text) = text {
                *number = parse(text).map_err(|_| CommandError::other(format!("{name} is not {problem}")))?;
            }
        }
        Ok(numbers)
    }

    fn operands(&self) -> CommandResult<Operands> {
        const REVERSED: &str = "LBOUND can't be greater than UBOUND";
        let operands = match self.is_float {
            true => Operands::Floats(self.parse_each(["1", "-inf", "inf"].map(String::from), float)?),
            false => Operands::Integers(self.parse_each([1, i64::MIN, i64::MAX], parse_integer)?),
        };
        Err(CommandError::other(match &operands {
            Operands::Floats([increment, ..]) if value(increment).is_infinite() => {
                "BYFLOAT increment cannot be Infinity"
            }
            Operands::Floats([_, lower, upper]) if value(lower) > value(upper) => REVERSED,
            Operands::Integers([_, lower, upper]) if lower > upper => REVERSED,
            _ => return Ok(operands),
        }))
    }
}

fn value(float: &str) -> f64 {
    float.parse().unwrap_or(f64::NAN)
}

impl Operands {
    /// Returns the text to store, unless a bound rejects it, and the two numbers of the reply.
    fn apply(self, old: &[u8], saturates: bool) -> CommandResult<(Option<String>, [Reply; 2])> {
        match self {
            Operands::Integers([increment, lower, upper]) => {
                let old = parse_integer(old)?;
                let new = old.saturating_add(increment).clamp(lower, upper);
                if old.checked_add(increment) != Some(new) && !saturates {
                    return Ok((None, [old, 0].map(Reply::Integer)));
                }
                let applied = new.checked_sub(old).ok_or(CommandError::other("applied increment would overflow"))?;
                Ok((Some(new.to_string()), [new, applied].map(Reply::Integer)))
            }
            Operands::Floats([increment, lower, upper]) => {
                let old = float(old)?;
                if value(&old).is_infinite() {
                    return Err(CommandError::other("value cannot be Infinity"));
                }
                let exact = sum(&old, &increment)?;
                let new = match value(&exact) {
                    number if (value(&lower)..=value(&upper)).contains(&number) => Some(exact),
                    number if saturates => Some(sum(if number < value(&lower) { &lower } else { &upper }, "0")?),
                    _ => None,
                };
                let result = sum(new.as_ref().unwrap_or(&old), "0")?;
                let applied = sum(&result, &old.strip_prefix('-').map_or(format!("-{old}"), String::from))?;
                Ok((new, [result, applied].map(|number| Reply::Double(number.into()))))
            }
        }
    }
}

pub fn increx(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let options = Options::parse(arguments)?;
    let operands = options.operands()?;
    if options.keeps_ttl && options.expiry.is_none() {
        return Err(CommandError::other("ENX flag requires an expiration"));
    }
    let resolve = |(format, time): (TimeFormat, &Bytes)| format.parse(time, entry.now_ms(), arguments.command());
    let expires_ms = options.expiry.flatten().map(resolve).transpose()?;
    let (new, reply) = operands.apply(&entry.string()?.unwrap_or("0".into()), options.saturates)?;
    let Some(new) = new else { return Ok(Reply::Array(reply.into())) };
    let has_ttl = entry.record()?.is_some_and(|record| record.expires_ms.is_some());
    let changes_ttl = if has_ttl { options.expiry.is_some() && !options.keeps_ttl } else { expires_ms.is_some() };
    if changes_ttl && expires_ms.is_some_and(|at_ms| at_ms <= entry.expired_until_ms) {
        entry.remove()?;
        entry.events.replacement = Some(Event::None);
    } else {
        entry.replace_string(new.as_bytes())?;
        entry.events.replacement = options.is_float.then_some(Event::Named("incrbyfloat"));
        entry.events.changes_ttl = changes_ttl;
        if changes_ttl {
            entry.set_expiry(expires_ms);
        }
    }
    Ok(Reply::Array(reply.into()))
}
