//! Parses the durations in arguments and in imported files.

use std::time::Duration;

use humantime::DurationError;
use kv_config::parse_duration;

/// Parses a duration such as `500ms` or `1h 30m`. Units are case-insensitive, so `10M` is ten minutes, not months.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.to_ascii_lowercase();
    let duration = match parse_duration(&text) {
        Ok(duration) => duration,
        // humantime converts milliseconds to 64-bit nanoseconds, which overflow at 584 years.
        Err(DurationError::NumberOverflow) => {
            Duration::from_millis(text.strip_suffix("ms").and_then(|ms| ms.parse().ok()).ok_or("is too long")?)
        }
        Err(_) => return Err("expected a number and a unit, such as 500ms, 2s, 10m, 3h or 7d".into()),
    };
    match u64::try_from(duration.as_millis()) {
        Ok(0) if duration.is_zero() => Err("must be greater than zero".into()),
        Ok(0) => Err("must be at least 1ms".into()),
        Ok(_) => Ok(duration),
        Err(_) => Err("is too long".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        let ms = |text| duration(text).map(|d| d.as_millis());
        for (unit, unit_ms) in [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)] {
            for number in [1, 500, u64::MAX / unit_ms] {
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
