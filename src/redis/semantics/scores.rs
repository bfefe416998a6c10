//! The scores of sorted sets as text.

use bytes::Bytes;
use kv_lua::number;
use kv_resp::Reply;

use crate::error::{CommandError, CommandResult};

/// The fewest digits that identify the number, with an exponent where Redis 7.4 has one.
pub fn format(score: f64) -> Bytes {
    if score.fract() == 0.0 && score.abs() <= (i64::MAX / 2) as f64 {
        return (score as i64).to_string().into();
    }
    let scientific = format!("{score:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.into() };
    let exponent: i32 = exponent.parse().expect("an exponent is a small integer");
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    let is_plain = (-7..7).contains(&decimals) || exponent.abs() < 4;
    if is_plain { score.to_string() } else { format!("{mantissa}e{exponent:+}") }.into()
}

pub fn reply(score: f64) -> Reply {
    Reply::Double(format(score))
}

/// Rejects NaN, and numbers that overflow or that round to zero.
pub fn parse(text: &[u8]) -> CommandResult<f64> {
    let is_in_range = |score: &f64| {
        let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
        score.is_finite() && *score != 0.0 || !mantissa.any(|byte| matches!(byte, b'1'..=b'9'))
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
