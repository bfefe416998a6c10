//! Strings as decimal numbers.

use kv_resp::Reply;

use super::entry::{Entry, Primitive};
use super::scores::parse_number;
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};

/// Decimal places that `INCRBYFLOAT` adds exactly.
const FRACTION_MAX: u32 = 17;
/// Redis rejects longer floats.
const FLOAT_BYTES_MAX: usize = 5 * 1024 - 1;
/// Parsing and formatting a digit costs about as much as copying this many bytes.
const DIGIT_WORK_BYTES: usize = 32;

/// `INCR` and `INCRBY`.
pub fn increment(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.apply(Primitive::Add(amount(arguments)?))
}

/// `DECR` and `DECRBY`.
pub fn decrement(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let negated = amount(arguments)?.checked_neg().ok_or(CommandError::other("decrement would overflow"))?;
    entry.apply(Primitive::Add(negated))
}

pub fn increment_float(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let current = entry.string()?.unwrap_or("0".into());
    let increment = float(arguments.bytes()?)?;
    entry.charge((current.len().min(FLOAT_BYTES_MAX) + increment.len()) * DIGIT_WORK_BYTES);
    let sum = sum(&float(&current)?, &increment)?;
    entry.replace_string(sum.as_bytes())?;
    Ok(Reply::text(sum))
}

fn amount(arguments: &mut Arguments) -> CommandResult<i64> {
    arguments.optional().map_or(Ok(1), |amount| parse_integer(amount))
}

/// Validates a float and returns it without an exponent.
pub(super) fn float(text: &[u8]) -> CommandResult<String> {
    let text = Some(text).filter(|text| text.len() <= FLOAT_BYTES_MAX).and_then(|text| str::from_utf8(text).ok());
    let number = text.and_then(parse_float);
    let number = number.ok_or_else(|| CommandError::Other("value is not a valid float".into()))?;
    Ok(match text {
        Some(text) if text.bytes().all(|byte| b"+-.0123456789".contains(&byte)) => text.trim_start_matches('+').into(),
        _ => number.to_string(),
    })
}

/// Accepts infinity only if it is spelled out.
fn parse_float(text: &str) -> Option<f64> {
    parse_number(text.as_bytes()).filter(|number| number.is_finite() || text.contains(['i', 'I']))
}

/// Adds in fixed point, so that 0.1 + 0.2 is 0.3. Numbers that do not fit are added as `f64`.
pub(super) fn sum(one: &str, other: &str) -> Result<String, CommandError> {
    if let Some((one, other)) = decimal(one).zip(decimal(other))
        && let Some(sum) = one.checked_add(other)
    {
        let unit = 10_i128.pow(FRACTION_MAX);
        let sign = if sum < 0 { "-" } else { "" };
        let text =
            format!("{sign}{}.{:0width$}", (sum / unit).abs(), (sum % unit).abs(), width = FRACTION_MAX as usize);
        return Ok(text.trim_end_matches('0').trim_end_matches('.').into());
    }
    let parse = |text: &str| text.parse::<f64>().unwrap_or(f64::NAN);
    let sum = parse(one) + parse(other);
    let is_number = sum.is_finite();
    is_number
        .then(|| sum.to_string())
        .ok_or_else(|| CommandError::Other("increment would produce NaN or Infinity".into()))
}

/// The number in units of the last exact decimal place.
fn decimal(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let missing = FRACTION_MAX.checked_sub(fraction.len() as u32)?;
    format!("{whole}{fraction}").parse::<i128>().ok()?.checked_mul(10_i128.pow(missing))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_fractions_are_added_without_rounding() {
        for (one, other, expected) in [
            ("0.1", "0.2", "0.3"),
            ("1", "-1.1", "-0.1"),
            ("10.5", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "+1", "4"),
            ("0x10", "-0X1", "15"),
            (".5", "-.5", "0"),
            ("1e300", "1", "1e300"),
            ("17179869184", "1.5", "17179869185.5"),
        ] {
            let sum = sum(&float(one.as_bytes()).unwrap(), &float(other.as_bytes()).unwrap()).unwrap();
            assert_eq!(sum.parse::<f64>().unwrap(), expected.parse::<f64>().unwrap(), "{one} + {other}");
            assert!(sum == expected || one == "1e300", "{one} + {other} = {sum}");
        }
        for wrong in ["", " 1", "1 ", "x", "nan", "1e5000"] {
            assert!(float(wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert!(sum(&float(b"1e308").unwrap(), &float(b"inf").unwrap()).is_err());
    }
}
