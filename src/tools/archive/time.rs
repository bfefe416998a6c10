//! Parses and prints points in time.

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use kv_cli_runtime::duration::duration;
use kv_cli_runtime::now_ms;

const EXPECTED: &str = "expected a time such as 2027-01-05T14:03:00Z, a local time such as '2027-01-05 15:03' or \
                        15:03:20, '10m ago', or latest";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PointInTime {
    /// The end of the window.
    Latest,
    UnixMs(u64),
}

pub fn parse(text: &str) -> Result<PointInTime, String> {
    parse_at(text.trim(), now_ms(), TimeZone::try_system)
}

fn parse_at(text: &str, now_ms: u64, zone: fn() -> Result<TimeZone, jiff::Error>) -> Result<PointInTime, String> {
    let lowercase = text.to_ascii_lowercase();
    if lowercase == "latest" {
        return Ok(PointInTime::Latest);
    } else if lowercase == "now" {
        return Ok(PointInTime::UnixMs(now_ms));
    } else if let Some(ago) = lowercase.strip_suffix("ago") {
        return Ok(PointInTime::UnixMs(now_ms.saturating_sub(duration(ago.trim())?.as_millis() as u64)));
    }
    let timestamp = match text.parse::<Timestamp>() {
        Ok(timestamp) => timestamp,
        Err(_) => parse_local(text, now_ms, zone)?,
    };
    u64::try_from(timestamp.as_millisecond()).map(PointInTime::UnixMs).map_err(|_| "is before 1970".into())
}

fn parse_local(text: &str, now_ms: u64, zone: fn() -> Result<TimeZone, jiff::Error>) -> Result<Timestamp, String> {
    // The parsers would also take a bare number, and would ignore the name of a zone in brackets.
    if !text.contains([':', '-']) || text.contains(['[', '+']) {
        return Err(EXPECTED.into());
    }
    let zone = zone().map_err(|_| "the local time zone is unknown; add an offset such as Z or +01:00")?;
    let local = match (text.parse::<DateTime>(), text.parse::<Time>()) {
        (Ok(local), _) => local,
        (_, Ok(time)) if !text.contains('-') => {
            let now = Timestamp::from_millisecond(now_ms as i64).map_err(|error| error.to_string())?;
            zone.to_datetime(now).date().to_datetime(time)
        }
        _ => return Err(EXPECTED.into()),
    };
    let ambiguous = "the clocks changed at that local time; add an offset such as +01:00";
    zone.to_ambiguous_timestamp(local).unambiguous().map_err(|_| ambiguous.into())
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
            PointInTime::Latest => Ok("latest".into()),
            PointInTime::UnixMs(time_ms) => Ok(format_ms(time_ms)),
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
        for text in unclear.into_iter().chain(["ago", "", "1969-01-01T00:00:00Z", "2027-01-05T14:03[Asia/Tokyo]"]) {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
