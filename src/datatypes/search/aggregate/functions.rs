//! The functions of expressions. One that gets a missing property yields a null. Times are Unix timestamps, in UTC.

use std::ops::RangeInclusive;

use bytes::Bytes;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};

use super::expression::{boolean, calculate, is_true};
use crate::geo::Point;
use crate::matches::Cell;
use crate::{Result, invalid};

const TEXT_BYTES_MAX: usize = 16 << 20;
const PARTS_MAX: usize = 1 << 16;
const SEPARATOR_BYTES_MAX: usize = 64;
const TIME_FORMAT: &[u8] = b"%FT%TZ";
const TIME_FORMAT_BYTES_MAX: usize = 256;
/// The work units of converting a time.
const TIME_COST: usize = 32;
const DAY_SECONDS: f64 = 86_400.0;

pub type Function = fn(&[Cell]) -> Result<Cell>;

/// With the number of its arguments. `name` is in upper case.
pub fn find(name: &str) -> Option<(RangeInclusive<usize>, Function)> {
    Some(match name {
        "-" => (1..=1, |cells| calculate(&cells[0], |number| -number)),
        "!" => (1..=1, |cells| Ok(boolean(!is_true(&cells[0])))),
        "EXISTS" => (1..=1, |cells| Ok(boolean(!cells[0].is_null()))),
        "ABS" => (1..=1, |cells| calculate(&cells[0], f64::abs)),
        "CEIL" => (1..=1, |cells| calculate(&cells[0], f64::ceil)),
        "FLOOR" => (1..=1, |cells| calculate(&cells[0], f64::floor)),
        "SQRT" => (1..=1, |cells| calculate(&cells[0], f64::sqrt)),
        "LOG" => (1..=1, |cells| calculate(&cells[0], f64::ln)),
        "LOG2" => (1..=1, |cells| calculate(&cells[0], f64::log2)),
        "EXP" => (1..=1, |cells| calculate(&cells[0], f64::exp)),
        "TO_NUMBER" => (1..=1, |cells| calculate(&cells[0], |number| number)),
        "TO_STR" => (1..=1, |cells| with_text(&cells[0], Cell::Text)),
        "UPPER" => (1..=1, |cells| change_case(&cells[0], str::to_uppercase, <[u8]>::to_ascii_uppercase)),
        "LOWER" => (1..=1, |cells| change_case(&cells[0], str::to_lowercase, <[u8]>::to_ascii_lowercase)),
        "STRLEN" => (1..=1, |cells| with_text(&cells[0], |text| Cell::Number(text.len() as f64))),
        "STARTSWITH" => (2..=2, starts_with),
        "CONTAINS" => (2..=2, contains),
        "SUBSTR" => (3..=3, substring),
        "FORMAT" => (1..=usize::MAX, format),
        "SPLIT" => (1..=3, split),
        "TIMEFMT" => (1..=2, format_time),
        "PARSETIME" => (1..=2, parse_time),
        "MINUTE" => (1..=1, |cells| round_down(&cells[0], 60.0)),
        "HOUR" => (1..=1, |cells| round_down(&cells[0], 3600.0)),
        "DAY" => (1..=1, |cells| round_down(&cells[0], DAY_SECONDS)),
        "MONTH" => (1..=1, start_of_month),
        "DAYOFWEEK" => (1..=1, |cells| date_part(&cells[0], |time| time.weekday().to_sunday_zero_offset().into())),
        "DAYOFMONTH" => (1..=1, |cells| date_part(&cells[0], |time| time.day().into())),
        "DAYOFYEAR" => (1..=1, |cells| date_part(&cells[0], |time| time.day_of_year() - 1)),
        "MONTHOFYEAR" => (1..=1, |cells| date_part(&cells[0], |time| (time.month() - 1).into())),
        "YEAR" => (1..=1, |cells| date_part(&cells[0], |time| time.year())),
        "GEODISTANCE" => (2..=4, geo_distance),
        _ => return None,
    })
}

fn with_text(cell: &Cell, function: impl Fn(Bytes) -> Cell) -> Result<Cell> {
    Ok(cell.to_text().map_or(Cell::Null, function))
}

fn change_case(cell: &Cell, of_unicode: fn(&str) -> String, of_bytes: fn(&[u8]) -> Vec<u8>) -> Result<Cell> {
    allowance::spend(cell.bytes() / 8)?;
    with_text(cell, |text| match str::from_utf8(&text) {
        Ok(text) => Cell::Text(of_unicode(text).into()),
        Err(_) => Cell::Text(of_bytes(&text).into()),
    })
}

fn starts_with(cells: &[Cell]) -> Result<Cell> {
    let Some(prefix) = cells[1].to_text() else { return Ok(Cell::Null) };
    with_text(&cells[0], |text| boolean(text.starts_with(&prefix)))
}

/// Counts the occurrences, which may overlap.
fn contains(cells: &[Cell]) -> Result<Cell> {
    let Some((text, part)) = cells[0].to_text().zip(cells[1].to_text()) else { return Ok(Cell::Null) };
    let finder = memchr::memmem::Finder::new(&part);
    let mut count = 0.0;
    let mut start = 0;
    while let Some(found) = text.get(start..).and_then(|rest| finder.find(rest)) {
        allowance::spend(1 + part.len() / BYTES_PER_WORK_UNIT)?;
        count += 1.0;
        start += found + 1;
    }
    Ok(Cell::Number(count))
}

/// In bytes. A negative offset counts from the end, and so does a negative count, for which -1 is the last byte.
fn substring(cells: &[Cell]) -> Result<Cell> {
    let Some((offset, count)) = cells[1].to_number().zip(cells[2].to_number()) else {
        return invalid("substr needs a text, an offset and a count");
    };
    with_text(&cells[0], |text| {
        let length = text.len() as f64;
        let start = if offset < 0.0 { length + offset } else { offset }.clamp(0.0, length) as usize;
        let end = if count < 0.0 { length + count + 1.0 } else { start as f64 + count };
        Cell::text(&text[start..(end as usize).clamp(start, text.len())])
    })
}

fn format(cells: &[Cell]) -> Result<Cell> {
    let Some(template) = cells[0].to_text() else { return Ok(Cell::Null) };
    allowance::spend(template.len() / 8)?;
    let mut values = cells[1..].iter();
    let mut rest = &template[..];
    let mut text = vec![];
    while let Some(at) = memchr::memchr(b'%', rest) {
        text.extend_from_slice(&rest[..at]);
        match rest.get(at + 1) {
            Some(b'%') => text.push(b'%'),
            Some(b's') => match values.next() {
                Some(value) => text.extend_from_slice(&value.to_text().unwrap_or("(null)".into())),
                None => return invalid("format has fewer arguments than `%s`"),
            },
            _ => return invalid("format accepts only `%s` and `%%`"),
        }
        if text.len() > TEXT_BYTES_MAX {
            return invalid(format!("the result of format is limited to {TEXT_BYTES_MAX} bytes"));
        }
        rest = &rest[at + 2..];
    }
    text.extend_from_slice(rest);
    Ok(Cell::Text(text.into()))
}

/// Leaves out the parts that are empty.
fn split(cells: &[Cell]) -> Result<Cell> {
    let Some(text) = cells[0].to_text() else { return Ok(Cell::Null) };
    let characters = |position: usize, default: &'static str| {
        String::from_utf8_lossy(&cells.get(position).and_then(Cell::to_text).unwrap_or(default.into())).into_owned()
    };
    let separators = characters(1, ",");
    let stripped = characters(2, " ");
    if separators.len().max(stripped.len()) > SEPARATOR_BYTES_MAX {
        return invalid(format!("the separators passed to `split` are limited to {SEPARATOR_BYTES_MAX} bytes"));
    }
    allowance::spend(text.len() / 2)?;
    let text = String::from_utf8_lossy(&text);
    let mut parts = vec![];
    for part in text.split(|character| separators.contains(character)) {
        let part = part.trim_matches(|character| stripped.contains(character));
        if !part.is_empty() {
            parts.push(Cell::text(part.as_bytes()));
        }
        if parts.len() > PARTS_MAX {
            return invalid(format!("the result of split is limited to {PARTS_MAX} parts"));
        }
    }
    Ok(Cell::List(parts))
}

fn timestamp(cell: &Cell) -> Result<Option<Timestamp>> {
    allowance::spend(TIME_COST)?;
    let seconds = cell.to_number().filter(|seconds| seconds.is_finite());
    Ok(seconds.and_then(|seconds| Timestamp::from_second(seconds.floor() as i64).ok()))
}

fn time_format(cells: &[Cell]) -> Result<Bytes> {
    let format = cells.get(1).and_then(Cell::to_text).unwrap_or(TIME_FORMAT.into());
    if format.len() > TIME_FORMAT_BYTES_MAX {
        return invalid(format!("the format of a time is limited to {TIME_FORMAT_BYTES_MAX} bytes"));
    }
    allowance::spend(TIME_COST + 4 * format.len())?;
    Ok(format)
}

fn format_time(cells: &[Cell]) -> Result<Cell> {
    let Some(time) = timestamp(&cells[0])? else { return Ok(Cell::Null) };
    let config = strtime::Config::new().custom(strtime::PosixCustom::new());
    let time = strtime::BrokenDownTime::from(&time.to_zoned_datetime(TimeZone::UTC));
    match time.to_string_with_config(&config, time_format(cells)?) {
        Ok(text) => Ok(Cell::Text(text.into())),
        Err(error) => invalid(format!("timefmt cannot use its format: {error}")),
    }
}

/// What the text leaves out is taken from the start of 1970.
fn parse_time(cells: &[Cell]) -> Result<Cell> {
    let Some(text) = cells[0].to_text() else { return Ok(Cell::Null) };
    let seconds = |parsed: strtime::BrokenDownTime| {
        let date = parsed.to_date().or_else(|_| {
            jiff::civil::Date::new(
                parsed.year().unwrap_or(1970),
                parsed.month().unwrap_or(1),
                parsed.day().unwrap_or(1),
            )
        });
        let time = date?.to_datetime(parsed.to_time()?);
        parsed.timestamp().map_or_else(|| parsed.offset().unwrap_or(Offset::UTC).to_timestamp(time), Ok)
    };
    let parsed = strtime::parse(time_format(cells)?, text).and_then(seconds);
    Ok(parsed.map_or(Cell::Null, |time| Cell::Number(time.as_second() as f64)))
}

fn round_down(cell: &Cell, unit_seconds: f64) -> Result<Cell> {
    Ok(cell.to_number().map_or(Cell::Null, |seconds| Cell::Number((seconds / unit_seconds).floor() * unit_seconds)))
}

fn date_part(cell: &Cell, part: fn(DateTime) -> i16) -> Result<Cell> {
    Ok(timestamp(cell)?.map_or(Cell::Null, |time| Cell::Number(part(Offset::UTC.to_datetime(time)).into())))
}

fn start_of_month(cells: &[Cell]) -> Result<Cell> {
    let earlier_days = date_part(&cells[0], |time| i16::from(time.day()) - 1)?.to_number();
    let midnight = round_down(&cells[0], DAY_SECONDS)?.to_number();
    Ok(midnight.zip(earlier_days).map_or(Cell::Null, |(midnight, days)| Cell::Number(midnight - days * DAY_SECONDS)))
}

/// In meters, to the centimeter. Each point is a text, or two numbers.
fn geo_distance(mut cells: &[Cell]) -> Result<Cell> {
    let mut take_point = || {
        let first = cells.split_off_first()?;
        match first.to_number() {
            Some(longitude) => Point::at(longitude, cells.split_off_first()?.to_number()?),
            None => Point::parse(&first.to_text()?),
        }
    };
    let from = take_point();
    let to = take_point();
    Ok(match from.zip(to) {
        Some((from, to)) if cells.is_empty() => Cell::Number((100.0 * from.meters_to(to)).round() / 100.0),
        _ => Cell::Null,
    })
}
