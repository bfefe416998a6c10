//! Parses the durations in arguments and in imported files.

use std::time::Duration;

use kv_config::parse_duration;

const EXPECTED: &str = "expected a number and a unit, such as 500ms, 2s, 1.5h, 1h 30m or 7d: the largest unit first, \
                        whole days, and no months or years";

/// Parses a duration such as `500ms` or `1h 30m`. Units are case-insensitive, so `10M` is ten minutes, not months.
pub fn duration(text: &str) -> Result<Duration, String> {
    match parse_duration(&text.to_ascii_lowercase()) {
        None => Err(EXPECTED.into()),
        Some(Duration::ZERO) => Err("must be greater than zero".into()),
        Some(duration) if duration < Duration::from_millis(1) => Err("must be at least 1ms".into()),
        Some(duration) => Ok(duration),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEARS_1000_MS: u64 = 365_000 * 86_400_000;

    #[test]
    fn durations_have_units() {
        let ms = |text| duration(text).map(|d| d.as_millis());
        for (unit, unit_ms) in [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)] {
            for number in [1, 500, YEARS_1000_MS / unit_ms] {
                for text in [format!("{number}{unit}"), format!("00{number}{}", unit.to_uppercase())] {
                    assert_eq!(duration(&text), Ok(Duration::from_millis(number * unit_ms)), "{text}");
                }
            }
        }
        assert_eq!([ms("1h 30m"), ms("1.5s")], [Ok(5_400_000), Ok(1_500)]);
        for wrong in [
            "",
            "0",
            "5",
            "s",
            "-1s",
            "0s",
            "1us",
            "99999999999999999999s",
            "18446744073709551615s",
            "18446744073709551615d",
            "18446744073709551615s 1000ms",
        ] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }
}
