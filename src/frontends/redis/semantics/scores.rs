//! The scores of sorted sets as text.

use bytes::Bytes;
use kv_lua::number;
use kv_resp::Reply;

use crate::error::{CommandError, CommandResult};

/// The score -0 is written as 0.
pub fn format(score: f64) -> Bytes {
    number::format_shortest(score + 0.0).into()
}

pub fn reply(score: f64) -> Reply {
    Reply::Double(format(score))
}

/// Rejects NaN, and numbers that overflow or that round to zero.
pub fn parse(text: &[u8]) -> CommandResult<f64> {
    let is_hexadecimal = text.iter().any(|byte| byte.eq_ignore_ascii_case(&b'x'));
    let (radix, exponent_mark) = if is_hexadecimal { (16, b'p') } else { (10, b'e') };
    let is_in_range = |score: &f64| {
        let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&exponent_mark));
        score.is_finite() && *score != 0.0 || !mantissa.any(|byte| char::from(*byte).to_digit(radix) > Some(0))
    };
    parse_number(text).filter(is_in_range).ok_or(CommandError::other("value is not a valid float"))
}

/// One end of a range, and whether it is exclusive. Redis parses these more leniently than scores.
pub fn parse_bound(text: &[u8]) -> CommandResult<(f64, bool)> {
    let (number, is_exclusive) = text.strip_prefix(b"(").map_or((text, false), |number| (number, true));
    let score = if number.is_empty() { Some(0.0) } else { parse_number(number.trim_ascii_start()) };
    Ok((score.ok_or(CommandError::other("min or max is not a float"))?, is_exclusive))
}

/// Any number but NaN.
pub fn parse_number(text: &[u8]) -> Option<f64> {
    number::parse_prefix(text).filter(|(number, end)| *end == text.len() && !number.is_nan()).map(|(number, _)| number)
}
