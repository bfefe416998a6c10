//! Options and value parsers shared by several commands.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use humantime::DurationError;
use kv_client::QuorumSize;
use kv_config::{parse_duration, resolve};
use kv_core::bucket::Locality;

use crate::name::Name;

/// The bucket and replica selection of a single-key request.
#[derive(Args, Clone, Debug)]
pub struct KeyOptions {
    /// Bucket name
    #[arg(long, default_value = "default")]
    pub bucket: Name,
    /// Use only the first N primary replicas; at most the bucket's n
    #[arg(long, value_name = "N")]
    pub n: Option<u8>,
    /// Count only primary replicas; with R + W > N, a read sees every write acknowledged before it
    #[arg(long, conflicts_with = "sloppy")]
    pub strict: bool,
    /// Use a sloppy quorum: fallbacks replace primaries that are down [default: the bucket's setting]
    #[arg(long)]
    pub sloppy: bool,
    /// Do not use fallbacks
    #[arg(long, conflicts_with = "sloppy")]
    pub no_sloppy: bool,
    /// Count the replicas of the server's zone or of the whole cluster: zone or cluster [default: the bucket's setting]
    #[arg(long, conflicts_with = "n")]
    pub locality: Option<Locality>,
}

impl KeyOptions {
    /// Returns the `--bucket` option to repeat in suggested commands.
    pub fn as_arguments(&self) -> String {
        match self.bucket.is_default_bucket() {
            true => String::new(),
            false => format!(" --bucket {}", self.bucket.argument()),
        }
    }

    /// `None` leaves the choice to the bucket.
    pub fn sloppiness(&self) -> Option<bool> {
        match (self.sloppy, self.no_sloppy) {
            (true, _) => Some(true),
            (_, true) => Some(false),
            _ => None,
        }
    }
}

/// Applies [`KeyOptions`] to a client operation.
macro_rules! keyed {
    ($operation:expr, $keyed:expr) => {{
        let (mut operation, keyed) = ($operation.bucket(&$keyed.bucket), &$keyed);
        if let Some(n) = keyed.n {
            operation = operation.n(n);
        }
        if let Some(locality) = keyed.locality {
            operation = operation.locality(locality);
        }
        if keyed.strict {
            operation = operation.strict();
        }
        if let Some(sloppy) = keyed.sloppiness() {
            operation = operation.sloppy(sloppy);
        }
        operation
    }};
}
pub(crate) use keyed;

#[derive(Args, Clone, Debug)]
pub struct WriteQuorum {
    /// Write quorum: replicas that must persist the write (a number, one, quorum or all)
    #[arg(long, value_name = "W", conflicts_with = "w_position")]
    pub w: Option<QuorumSize>,
    /// How many of the W replicas must be primaries
    #[arg(long, value_name = "PW")]
    pub pw: Option<QuorumSize>,
}

/// Parses a path and expands a leading `~`, which a shell leaves alone in `--config=~/x` and in quoted variables.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| resolve(Path::new(""), &path))
}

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
