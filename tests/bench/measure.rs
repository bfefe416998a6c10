//! Records the throughput, latencies and errors of a benchmark run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::BenchError;
use crate::load::Reply;
use crate::load::open::Window;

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

impl Load {
    /// A run that ends when its callers have no more requests.
    pub fn untimed(clients: usize, in_flight: usize) -> Load {
        Load { clients, in_flight, warmup: Duration::ZERO, measured: Duration::from_secs(u32::MAX.into()) }
    }
}

/// The latencies and errors of one period.
#[derive(Debug)]
pub struct Samples {
    pub length: Duration,
    pub latencies_us: Histogram<u64>,
    /// Latencies from the actual send time instead of the scheduled one.
    pub since_sent_us: Histogram<u64>,
    /// The longest delay between those two times. A large one means that the generator was the bottleneck.
    pub behind: Duration,
    errors: BTreeMap<String, u64>,
}

impl Default for Samples {
    fn default() -> Samples {
        let latencies_us = Histogram::new_with_max(LATENCY_US_MAX, 3).expect("constant bounds are in range");
        let since_sent_us = latencies_us.clone();
        Samples { length: Duration::ZERO, latencies_us, since_sent_us, behind: Duration::ZERO, errors: BTreeMap::new() }
    }
}

impl Samples {
    /// Merges windows into one period whose length is the sum of theirs.
    pub fn joined(windows: &[Window]) -> Samples {
        let mut all = Samples::default();
        for window in windows.iter().map(|window| window.borrow()) {
            all.length += window.length;
            all.latencies_us += &window.latencies_us;
            all.since_sent_us += &window.since_sent_us;
            all.behind = all.behind.max(window.behind);
            for (kind, count) in &window.errors {
                all.failed(kind, *count);
            }
        }
        all
    }

    /// Records a request that has just completed.
    pub fn record(&mut self, due: Instant, sent: Instant, reply: Reply) {
        self.behind = self.behind.max(sent - due);
        if let Err(kind) = reply {
            return self.failed(&kind, 1);
        }
        let now = Instant::now();
        self.latencies_us.saturating_record((now - due).as_micros() as u64);
        self.since_sent_us.saturating_record((now - sent).as_micros() as u64);
    }

    pub fn failed(&mut self, kind: &str, count: u64) {
        *self.errors.entry(kind.into()).or_default() += count;
    }

    pub fn measured(&self) -> Measured {
        let at = |quantile| self.latencies_us.value_at_quantile(quantile);
        Measured {
            ops: self.latencies_us.len(),
            ops_per_s: self.latencies_us.len() as f64 / self.length.as_secs_f64(),
            p50_us: at(0.50),
            p95_us: at(0.95),
            p99_us: at(0.99),
            max_us: self.latencies_us.max(),
            errors: self.errors.clone(),
        }
    }
}

/// Records a closed loop's responses. A response counts if it arrives inside the measurement window.
#[derive(Debug)]
pub struct Recorder {
    from: Instant,
    until: Instant,
    samples: Samples,
}

impl Recorder {
    /// Opens the measurement window `load.warmup` from now.
    pub fn new(load: &Load) -> Recorder {
        let from = Instant::now() + load.warmup;
        Recorder { from, until: from + load.measured, samples: Samples::default() }
    }

    pub fn open(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Records a successful request.
    pub fn succeeded(&mut self, sent: Instant, now: Instant) {
        if self.from <= now && now < self.until {
            self.samples.latencies_us.saturating_record((now - sent).as_micros() as u64);
        }
    }

    /// Records failures even outside the window, because errors during warm-up also invalidate a run.
    pub fn failed(&mut self, kind: &str, count: u64) {
        self.samples.failed(kind, count);
    }

    pub fn measured(self) -> Measured {
        Samples { length: self.until - self.from, ..self.samples }.measured()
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
    /// Fails if any request has failed. `requests` names them in the error.
    pub fn require_success(self, requests: &str) -> Result<Measured, BenchError> {
        match self.errors.first_key_value() {
            Some((kind, count)) => Err(BenchError::Cluster(format!("{count} {requests} failed: {kind}"))),
            None => Ok(self),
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
