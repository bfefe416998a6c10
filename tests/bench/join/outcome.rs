//! The report of `kv-bench join`: latency with and without rebalancing, and the transfer rate.

use std::time::Duration;

use serde::Serialize;

use super::stretch::Stretch;
use crate::measure::Measured;
use crate::report;

const MB: f64 = 1e6;
/// CPU steal below this is not reported.
const STOLEN_PERCENT_MIN: f64 = 1.0;

/// The data transferred to the new node.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Copied {
    partitions: u32,
    replicas: u32,
    keys: u64,
    bytes: u64,
    /// Total time from each commit to the end of its rebalance.
    seconds: f64,
    keys_per_s: f64,
    mb_per_s: f64,
}

impl Copied {
    pub fn new(partitions: u32, replicas: u32, keys: u64, bytes: u64, took: Duration) -> Copied {
        let seconds = took.as_secs_f64();
        let (keys_per_s, mb_per_s) = (keys as f64 / seconds, bytes as f64 / MB / seconds);
        Copied { partitions, replicas, keys, bytes, seconds, keys_per_s, mb_per_s }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Outcome {
    quiet: Measured,
    joining: Measured,
    copied: Copied,
    /// p99 latency during rebalancing, relative to the quiet periods.
    p99_ratio: f64,
    /// CPU steal in the quiet periods and during rebalancing.
    stolen_percent: [f64; 2],
}

impl Outcome {
    pub fn new(quiet: Stretch, joining: Stretch, copied: Copied) -> Outcome {
        let stolen_percent = [&quiet, &joining].map(Stretch::stolen_percent);
        let (quiet, joining) = (quiet.measured(), joining.measured());
        let p99_ratio = joining.p99_us as f64 / quiet.p99_us.max(1) as f64;
        Outcome { quiet, joining, copied, p99_ratio, stolen_percent }
    }

    pub fn text(&self) -> String {
        let mut text = report::stretches(&[("quiet", &self.quiet), ("joining", &self.joining)]);
        let Copied { partitions, replicas, keys, bytes, seconds, keys_per_s, mb_per_s } = &self.copied;
        let mb = *bytes as f64 / MB;
        text += &format!("p99 while joining: {:.2} times the quiet p99\n", self.p99_ratio);
        let [quiet, joining] = self.stolen_percent;
        if quiet.max(joining) >= STOLEN_PERCENT_MIN {
            text += &format!(
                "CPU steal was {quiet:.0} % when quiet and {joining:.0} % while joining; \
                 the ratio is reliable only if these are similar.\n"
            );
        }
        text += &format!(
            "copied: {replicas} replicas of {partitions} partitions, {keys} keys, {mb:.1} MB in {seconds:.1} s: \
             {mb_per_s:.1} MB/s, {keys_per_s:.0} keys/s\n"
        );
        text
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn measured(p99_us: u64) -> Measured {
        let errors = BTreeMap::from([("timeout".into(), 2)]);
        Measured { ops: 500, ops_per_s: 100.0, p50_us: 10, p95_us: 20, p99_us, max_us: 40, errors }
    }

    #[test]
    fn reports_ratio_rate_and_errors() {
        let copied = Copied::new(64, 64, 1_000, 5_000_000, Duration::from_secs(2));
        let [quiet, joining] = [200, 300].map(measured);
        let outcome = |stolen_percent| {
            let (quiet, joining, copied) = (quiet.clone(), joining.clone(), copied.clone());
            Outcome { quiet, joining, copied, p99_ratio: 1.5, stolen_percent }.text()
        };
        assert!(!outcome([0.0, 0.3]).contains("steal"));
        let text = outcome([7.0, 12.4]);
        assert!(text.contains("p99 while joining: 1.50 times"), "{text}");
        assert!(text.contains("7 % when quiet") && text.contains("12 % while"), "{text}");
        assert!(text.contains("5.0 MB in 2.0 s: 2.5 MB/s, 500 keys/s"), "{text}");
        assert_eq!(text.matches("2 × timeout").count(), 2, "{text}");
    }
}
