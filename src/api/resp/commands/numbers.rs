//! Values that are numbers: `INCR INCRBY DECR DECRBY INCRBYFLOAT`.

use super::{Command, Kind};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::deed::{Clock, Deed};
use crate::api::resp::protocol::Reply;
use crate::api::resp::refusal::Refusal;
use crate::core::request::Change;

pub const COMMANDS: &[Command] = &[
    Command::key("incr", 2, Kind::Edit, "key", add),
    Command::key("decr", 2, Kind::Edit, "key", add),
    Command::key("incrby", 3, Kind::Edit, "key increment", add),
    Command::key("decrby", 3, Kind::Edit, "key decrement", add),
    Command::key("incrbyfloat", 3, Kind::Edit, "key increment", add_float),
];

/// Digits behind the point that are reckoned with.
const FRACTION_MAX: u32 = 17;

fn add(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let number = if arguments.is_empty() { 1 } else { arguments.number::<i64>()? };
    let number = match arguments.command().starts_with("decr") {
        true => number.checked_neg().ok_or_else(|| Refusal::Other("decrement would overflow".into()))?,
        false => number,
    };
    Ok(Deed::change(Change::Add { number }, |edited| Reply::Integer(edited.number)))
}

fn add_float(arguments: &mut Arguments, _: Clock) -> Result<Deed, Refusal> {
    let increment = float(&arguments.bytes()?)?;
    Ok(Deed::judge(move |seen| {
        let sum = sum(&float(seen.value.as_deref().unwrap_or(b"0"))?, &increment)?;
        Ok((Some(seen.changed(sum.clone())), Reply::text(sum)))
    }))
}

/// A number as it is written.
fn float(text: &[u8]) -> Result<String, Refusal> {
    let text = str::from_utf8(text).ok();
    let number = text.and_then(|text| text.parse::<f64>().ok()).filter(|number| !number.is_nan());
    let number = number.ok_or_else(|| Refusal::Other("value is not a valid float".into()))?;
    // With an exponent it is written out.
    Ok(match text {
        Some(text) if text.bytes().all(|byte| b"+-.0123456789".contains(&byte)) => text.trim_start_matches('+').into(),
        _ => number.to_string(),
    })
}

/// Decimal fractions are added as people do; only what is too long for that is rounded.
fn sum(one: &str, other: &str) -> Result<String, Refusal> {
    if let Some((one, other)) = decimal(one).zip(decimal(other))
        && let Some(sum) = one.checked_add(other)
    {
        let unit = 10_i128.pow(FRACTION_MAX);
        let sign = if sum < 0 { "-" } else { "" };
        let text = format!("{sign}{}.{:0width$}", sum.abs() / unit, sum.abs() % unit, width = FRACTION_MAX as usize);
        return Ok(text.trim_end_matches('0').trim_end_matches('.').into());
    }
    let parse = |text: &str| text.parse::<f64>().unwrap_or(f64::NAN);
    let sum = parse(one) + parse(other);
    let is_number = sum.is_finite();
    is_number.then(|| sum.to_string()).ok_or_else(|| Refusal::Other("increment would produce NaN or Infinity".into()))
}

/// In units of the last digit that is reckoned with.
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
            (".5", "-.5", "0"),
            ("1e300", "1", "1e300"),
            ("17179869184", "1.5", "17179869185.5"),
        ] {
            let sum = sum(&float(one.as_bytes()).unwrap(), &float(other.as_bytes()).unwrap()).unwrap();
            assert_eq!(sum.parse::<f64>().unwrap(), expected.parse::<f64>().unwrap(), "{one} + {other}");
            assert!(sum == expected || one == "1e300", "{one} + {other} = {sum}");
        }
        for wrong in ["", " 1", "1 ", "x", "nan"] {
            assert!(float(wrong.as_bytes()).is_err(), "{wrong}");
        }
        assert!(sum(&float(b"1e308").unwrap(), &float(b"inf").unwrap()).is_err());
    }
}
