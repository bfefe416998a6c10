//! Parses and prints points in time.

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::fmt::strtime;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{Disambiguation, TimeZone};
use kv_cli_runtime::duration::duration;
use kv_cli_runtime::now_ms;

const EXPECTED: &str = "expected a time such as 2027-01-05T14:03:00Z or '2027-01-05 15:03 Europe/Paris', a local time \
                        such as '2027-01-05 15:03' or 15:03:20, Unix seconds, '10m ago', or latest";
const REDIS_LOG: &str = "%d %b %Y %T%.f";
static PARSER: DateTimeParser = DateTimeParser::new().disambiguation(Disambiguation::Reject);

/// What `--at` asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// The end of the archive.
    Latest,
    /// A state with every write that was acknowledged before the command.
    Now,
    At(u64),
    /// A time that was computed from this machine's clock.
    Ago(u64),
}

impl Moment {
    pub fn parse(text: &str) -> Result<Moment, String> {
        parse_at(text.trim(), now_ms(), TimeZone::try_system)
    }
}

fn parse_at(text: &str, now_ms: u64, zone: fn() -> Result<TimeZone, jiff::Error>) -> Result<Moment, String> {
    let lowercase = text.to_ascii_lowercase();
    if lowercase == "latest" {
        return Ok(Moment::Latest);
    } else if lowercase == "now" {
        return Ok(Moment::Now);
    } else if let Some(ago) = lowercase.strip_suffix("ago") {
        return Ok(Moment::Ago(now_ms.saturating_sub(duration(ago.trim())?.as_millis() as u64)));
    }
    let timestamp = match parse_absolute(text) {
        Some(timestamp) => timestamp,
        None => parse_civil(text, now_ms, zone)?,
    };
    u64::try_from(timestamp.as_millisecond()).map(Moment::At).map_err(|_| "is before 1970".into())
}

/// The forms that fix their own zone.
fn parse_absolute(text: &str) -> Option<Timestamp> {
    let with_format = |format, text| strtime::parse(format, text).and_then(|time| time.to_timestamp()).ok();
    // The number of digits tells Unix time from a time or a date without separators.
    match (text.strip_prefix('@'), text.bytes().take_while(u8::is_ascii_digit).count()) {
        (Some(seconds), _) => with_format("%s%.f", seconds),
        (_, 10) => with_format("%s%.f", text),
        (_, 13) => Timestamp::from_millisecond(text.parse().ok()?).ok(),
        _ if text.ends_with(']') => PARSER.parse_zoned_datetime(text).ok().map(|zoned| zoned.timestamp()),
        _ => text.parse().ok(),
    }
}

/// A date and a time, or a time of today. A zone may follow after a space.
fn parse_civil(text: &str, now_ms: u64, local: fn() -> Result<TimeZone, jiff::Error>) -> Result<Timestamp, String> {
    let (text, zone) = match text.rsplit_once(' ') {
        Some((civil, name)) if !name.starts_with(|first: char| first.is_ascii_digit()) => (civil.trim(), zone(name)?),
        _ => (text, local().map_err(|_| "the local time zone is unknown; add an offset such as Z or +01:00")?),
    };
    // The parsers would also take a bare number, and would ignore an offset or the name of a zone in brackets.
    if !text.contains([':', '-']) || text.contains(['[', '+']) || text.parse::<Timestamp>().is_ok() {
        return Err(EXPECTED.into());
    }
    let civil = if let Ok(civil) = text.parse().or_else(|_| DateTime::strptime(REDIS_LOG, text)) {
        civil
    } else {
        let time = text.parse::<Time>().ok().filter(|_| !text.contains('-')).ok_or(EXPECTED)?;
        let now = Timestamp::from_millisecond(now_ms as i64).map_err(|error| error.to_string())?;
        zone.to_datetime(now).date().to_datetime(time)
    };
    let ambiguous = "the clocks changed at that local time; add an offset such as +01:00";
    zone.to_ambiguous_timestamp(civil).unambiguous().map_err(|_| ambiguous.into())
}

fn zone(name: &str) -> Result<TimeZone, String> {
    if ["UTC", "GMT", "Z"].iter().any(|utc| name.eq_ignore_ascii_case(utc)) {
        return Ok(TimeZone::UTC);
    }
    // An abbreviation such as IST has several meanings, and the parser reads UTC+1 as POSIX does, west of Greenwich.
    let zone = PARSER.parse_time_zone(name).ok().filter(|_| name.starts_with(['+', '-']) || name.contains('/'));
    zone.ok_or_else(|| format!("{name} is not a known time zone; use UTC, an offset, or a name such as Europe/Paris"))
}

/// RFC 3339 in UTC, with milliseconds.
pub fn format_ms(time_ms: u64) -> String {
    let timestamp = i64::try_from(time_ms).ok().and_then(|time_ms| Timestamp::from_millisecond(time_ms).ok());
    format!("{:.3}", timestamp.unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<String, String> {
        let now_ms = "2027-01-05T23:30:00Z".parse::<Timestamp>().unwrap().as_millisecond() as u64;
        match parse_at(text, now_ms, || TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3"))? {
            Moment::Latest => Ok("latest".into()),
            Moment::Now => Ok(format_ms(now_ms)),
            Moment::At(time_ms) | Moment::Ago(time_ms) => Ok(format_ms(time_ms)),
        }
    }

    #[test]
    fn each_form_gives_its_utc_time() {
        for (text, utc) in [
            ("2027-01-05T14:03:00.25Z", "2027-01-05T14:03:00.250Z"),
            ("2027-01-05 14:03:00-05:00", "2027-01-05T19:03:00.000Z"),
            ("2027-01-05 14:03", "2027-01-05T13:03:00.000Z"),
            ("2027-07-05T14:03:07", "2027-07-05T12:03:07.000Z"),
            ("00:10:05", "2027-01-05T23:10:05.000Z"),
            ("2027-01-05 19:33:00 +0530", "2027-01-05T14:03:00.000Z"),
            ("2027-01-05T09:03:00.5 -05:00", "2027-01-05T14:03:00.500Z"),
            ("2027-01-05 14:03 utc", "2027-01-05T14:03:00.000Z"),
            ("14:03 UTC", "2027-01-05T14:03:00.000Z"),
            ("2027-01-05 23:03:00 Asia/Tokyo", "2027-01-05T14:03:00.000Z"),
            ("2027-01-05T23:03[Asia/Tokyo]", "2027-01-05T14:03:00.000Z"),
            ("05 Jan 2027 15:03:00.123", "2027-01-05T14:03:00.123Z"),
            ("1799157780", "2027-01-05T14:03:00.000Z"),
            ("1799157780.250999", "2027-01-05T14:03:00.250Z"),
            ("@1799157780", "2027-01-05T14:03:00.000Z"),
            ("1799157780250", "2027-01-05T14:03:00.250Z"),
            ("1h 10M ago", "2027-01-05T22:20:00.000Z"),
            ("now", "2027-01-05T23:30:00.000Z"),
            ("Latest", "latest"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(utc), "{text}");
        }
    }

    #[test]
    fn an_unclear_time_is_refused() {
        let unclear = ["2027-10-31 02:30", "2027-03-28 02:30", "1403", "14:03Z", "14:03+02:00", "14:03-02:00", "10m"];
        let zoned = [
            "2027-10-31 02:30 Europe/Paris",
            "2027-10-31T02:30[Europe/Paris]",
            "2027-01-05T14:03+02:00[Asia/Tokyo]",
            "2027-01-05 14:03-02:00 UTC",
            "2027-01-05 14:03 UTC+1",
            "2027-07-05 14:03 EST",
            "2027-01-05 2:03 PM",
        ];
        for text in unclear.into_iter().chain(zoned).chain(["ago", "", "@", "1969-01-01T00:00:00Z", "202701051403"]) {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
