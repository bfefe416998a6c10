//! Records the throughput, latencies and errors of a benchmark run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

/// Longer latencies are recorded as this value.
const LATENCY_US_MAX: u64 = 600_000_000;

/// Parameters of a closed-loop run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Load {
    /// Number of connections.
    pub clients: usize,
    /// Outstanding requests per connection.
    pub in_flight: usize,
    pub warmup: Duration,
    pub measured: Duration,
}

/// Creates a histogram of microseconds with three significant digits.
pub fn latencies_us() -> Histogram<u64> {
    Histogram::new_with_max(LATENCY_US_MAX, 3).expect("constant bounds are in range")
}

/// Records a closed loop's responses. A response counts if it arrives inside the measurement window.
#[derive(Debug)]
pub struct Recorder {
    from: Instant,
    until: Instant,
    latencies_us: Histogram<u64>,
    errors: BTreeMap<String, u64>,
}

impl Recorder {
    /// Opens the measurement window `load.warmup` from now.
    pub fn new(load: &Load) -> Recorder {
        let from = Instant::now() + load.warmup;
        Recorder { from, until: from + load.measured, latencies_us: latencies_us(), errors: BTreeMap::new() }
    }

    pub fn open(&self, now: Instant) -> bool {
        now < self.until
    }

    pub fn closes_at(&self) -> Instant {
        self.until
    }

    /// Records a successful request.
    pub fn succeeded(&mut self, sent: Instant, now: Instant) {
        if self.from <= now && now < self.until {
            self.latencies_us.saturating_record((now - sent).as_micros() as u64);
        }
    }

    /// Records failures even outside the window, because errors during warm-up also invalidate a run.
    pub fn failed(&mut self, kind: &str, count: u64) {
        *self.errors.entry(kind.into()).or_default() += count;
    }

    /// Returns only the failures, for a run that is not timed.
    pub fn into_errors(self) -> BTreeMap<String, u64> {
        self.errors
    }

    pub fn measured(self) -> Measured {
        Measured::of(&self.latencies_us, self.until - self.from, self.errors)
    }
}

/// Throughput and latencies of one run.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Measured {
    /// Successful requests inside the measurement window.
    pub ops: u64,
    pub ops_per_s: f64,
    pub p50_us: u64,
    pub p95_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
    /// Failed requests by kind, including those during warm-up.
    pub errors: BTreeMap<String, u64>,
}

impl Measured {
    pub fn of(latencies_us: &Histogram<u64>, time: Duration, errors: BTreeMap<String, u64>) -> Measured {
        let at = |quantile| latencies_us.value_at_quantile(quantile);
        Measured {
            ops: latencies_us.len(),
            ops_per_s: latencies_us.len() as f64 / time.as_secs_f64(),
            p50_us: at(0.50),
            p95_us: at(0.95),
            p99_us: at(0.99),
            max_us: latencies_us.max(),
            errors,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_window_is_measured() {
        let load =
            Load { clients: 1, in_flight: 1, warmup: Duration::from_secs(10), measured: Duration::from_secs(10) };
        let mut recorder = Recorder::new(&load);
        let opens = recorder.from;
        for (sent_s, answered_s) in [(-2i64, -1i64), (-1, 1), (2, 5), (9, 11)] {
            let at = |s: i64| {
                if s < 0 { opens - Duration::from_secs(-s as u64) } else { opens + Duration::from_secs(s as u64) }
            };
            recorder.succeeded(at(sent_s), at(answered_s));
        }
        recorder.failed("timeout", 2);
        recorder.failed("timeout", 1);
        let measured = recorder.measured();
        assert_eq!((measured.ops, measured.ops_per_s), (2, 0.2));
        assert!(measured.max_us.abs_diff(3_000_000) < 3_000);
        assert_eq!(measured.errors["timeout"], 3);
    }
}
