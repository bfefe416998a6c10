//! Durations with a unit, such as `30m`.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Milliseconds in each unit, the largest first.
const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// Parses a duration such as `1h 30m`. A day has 24 hours. Months and years have no fixed length, so they are refused.
pub fn parse(text: &str) -> Option<Duration> {
    text.trim().parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Milliseconds in `text`; `None` if it is malformed or has a fraction of a millisecond.
pub(super) fn parse_ms(text: &str) -> Option<u64> {
    let duration = parse(text).filter(|duration| duration.subsec_nanos().is_multiple_of(1_000_000))?;
    duration.as_millis().try_into().ok()
}

/// Formats a duration in the largest unit that divides it.
pub(super) fn show_ms(duration_ms: u64) -> String {
    let fits = |(_, ms): &&(&str, u64)| duration_ms > 0 && duration_ms.is_multiple_of(*ms);
    let (unit, ms) = UNITS.iter().find(fits).unwrap_or(&("ms", 1));
    format!("{}{unit}", duration_ms / ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip() {
        for (text, ms) in [("1ms", 1), ("5s", 5000), ("30m", 1_800_000), ("36h", 129_600_000), ("2d", 172_800_000)] {
            assert_eq!((parse_ms(text), show_ms(ms)), (Some(ms), text.to_owned()));
        }
        assert_eq!(show_ms(parse_ms("60s").unwrap()), "1m");
        assert_eq!(show_ms(0), "0ms");
        for (text, ms) in [("0s", 0), ("007m", 420_000), ("1000ms", 1000), ("31536000000ms", 31_536_000_000)] {
            assert_eq!(parse_ms(text), Some(ms), "{text}");
        }
        assert_eq!(parse_ms("1h 30m"), Some(5_400_000));
        for bad in
            ["", "0", "30", "m", "10M", "1mo", "1s ago", "1us", "-1s", "99999999999999999999d", "18446744073709551615s"]
        {
            assert_eq!(parse_ms(bad), None, "{bad}");
        }
    }
}
