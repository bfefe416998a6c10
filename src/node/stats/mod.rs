//! The node's counters, gauges and histograms.

mod copying;
mod delays;
mod histogram;
mod links;
mod names;
pub mod storage;
mod traffic;
pub mod workload;
mod zones;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use kv_core::request::{Answer, Failure, Kind};
use kv_wire::report::LatencyReport;
pub use names::{Counter, Gauge, Latency, Outcome, Size};

use self::histogram::AtomicHistogram;
use self::traffic::Traffic;
use self::workload::Workload;

/// Larger latencies are recorded as this value.
const LATENCY_US_MAX: u64 = 600_000_000;
/// Larger sizes are recorded as this value.
const SIZE_MAX: u64 = 1 << 32;

/// A histogram's samples, grouped into buckets.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Distribution {
    pub count: u64,
    /// Approximate, within the histogram's precision.
    pub sum: f64,
    /// For each bound, the samples above the previous bound and at most this one.
    pub between: Vec<u64>,
}

impl Distribution {
    fn of(histogram: &AtomicHistogram, bounds: &[u64]) -> Distribution {
        let histogram = histogram.snapshot();
        let mut below = 0;
        // An HDR bucket can straddle a bound. Differences of cumulative counts count its samples only once.
        let between = bounds.iter().map(|bound| {
            let up_to = histogram.count_between(0, *bound);
            up_to - std::mem::replace(&mut below, up_to)
        });
        let between = between.collect();
        Distribution { count: histogram.len(), sum: histogram.mean() * histogram.len() as f64, between }
    }
}

/// A node's metrics, shared by all its event loops.
#[derive(Debug)]
pub struct Stats {
    counters: Vec<AtomicU64>,
    gauges: Vec<AtomicI64>,
    latencies: Vec<AtomicHistogram>,
    sizes: Vec<AtomicHistogram>,
    /// Read counts by outcome, followed by write counts.
    requests: Vec<AtomicU64>,
    expiring_sibling_writes: AtomicU64,
    pub traffic: Traffic,
    pub(crate) delays: delays::DelayMeter,
    pub(crate) links: links::LinkMeter,
    pub(crate) zones: zones::ZoneGauges,
    pub workload: Workload,
    pub(crate) storage: storage::StorageSource,
    pub copying: copying::CopyMeter,
}

impl Default for Stats {
    fn default() -> Self {
        Stats {
            counters: Counter::ALL.iter().map(|_| AtomicU64::new(0)).collect(),
            gauges: Gauge::ALL.iter().map(|_| AtomicI64::new(0)).collect(),
            latencies: Latency::ALL.iter().map(|_| AtomicHistogram::new(LATENCY_US_MAX)).collect(),
            sizes: Size::ALL.iter().map(|_| AtomicHistogram::new(SIZE_MAX)).collect(),
            requests: (0..2 * Outcome::ALL.len()).map(|_| AtomicU64::new(0)).collect(),
            storage: Default::default(),
            delays: Default::default(),
            links: Default::default(),
            copying: Default::default(),
            expiring_sibling_writes: AtomicU64::new(0),
            traffic: Traffic::default(),
            zones: Default::default(),
            workload: Workload::default(),
        }
    }
}

impl Stats {
    /// Increments a counter.
    pub fn count(&self, counter: Counter) {
        self.add(counter, 1);
    }

    pub fn add(&self, counter: Counter, by: u64) {
        self.counters[counter as usize].fetch_add(by, Ordering::Relaxed);
    }

    /// A counter's current value.
    pub fn counted(&self, counter: Counter) -> u64 {
        self.counters[counter as usize].load(Ordering::Relaxed)
    }

    pub fn gauge(&self, gauge: Gauge) -> u64 {
        self.gauges[gauge as usize].load(Ordering::Relaxed).max(0) as u64
    }

    pub fn set(&self, gauge: Gauge, to: u64) {
        self.gauges[gauge as usize].store(to as i64, Ordering::Relaxed);
    }

    /// Adds a signed amount to a gauge.
    pub fn shift(&self, gauge: Gauge, by: i64) {
        self.gauges[gauge as usize].fetch_add(by, Ordering::Relaxed);
    }

    pub fn measure(&self, latency: Latency, took: Duration) {
        self.latencies[latency as usize].record(took.as_micros() as u64);
    }

    /// Records a size sample.
    pub fn size(&self, size: Size, is: u64) {
        self.sizes[size as usize].record(is);
    }

    /// Counts a finished request by its outcome.
    pub fn ended(&self, kind: Kind, result: &Result<Answer, Failure>) {
        let outcome = Outcome::of(result);
        self.requests[place(kind, outcome)].fetch_add(1, Ordering::Relaxed);
        match outcome {
            Outcome::Ok | Outcome::NotFound => {}
            Outcome::QuorumNotMet | Outcome::OutcomeUnknown => self.count(Counter::QuorumFailures),
            Outcome::Timeout => self.count(Counter::Timeouts),
            Outcome::Overloaded => self.count(Counter::Overloaded),
            Outcome::RingMayBeStale => self.count(Counter::RingMayBeStale),
            Outcome::Refused => self.count(Counter::Refused),
        }
    }

    /// Counts commands of one request to a leader, all of which have succeeded. `misses` of them found no value.
    pub fn record_commands(&self, kind: Kind, took: Option<Duration>, count: u64, misses: u64) {
        if count == 0 {
            return;
        }
        let is_read = kind == Kind::Read;
        self.add(if is_read { Counter::Reads } else { Counter::Writes }, count);
        if let Some(took) = took {
            let took_us = took.as_micros() as u64;
            let latency = if is_read { Latency::Read } else { Latency::Write };
            self.latencies[latency as usize].record_many(took_us, count);
            self.traffic.record_latencies(kind, took_us, count);
        }
        self.requests[place(kind, Outcome::Ok)].fetch_add(count - misses, Ordering::Relaxed);
        if misses > 0 {
            self.requests[place(kind, Outcome::NotFound)].fetch_add(misses, Ordering::Relaxed);
        }
    }

    pub fn requests(&self, kind: Kind, outcome: Outcome) -> u64 {
        self.requests[place(kind, outcome)].load(Ordering::Relaxed)
    }

    /// Reads that found a value, and reads that found none.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        (self.requests(Kind::Read, Outcome::Ok), self.requests(Kind::Read, Outcome::NotFound))
    }

    pub(crate) fn count_expiring_sibling_write(&self) {
        self.expiring_sibling_writes.fetch_add(1, Ordering::Relaxed);
    }

    /// How many records with a value that may expire before its key have become durable.
    pub(crate) fn expiring_sibling_writes(&self) -> u64 {
        self.expiring_sibling_writes.load(Ordering::Relaxed)
    }

    /// All counters, in declaration order.
    pub fn counters(&self) -> Vec<(String, u64)> {
        let value = |c: &Counter| (c.name().to_string(), self.counted(*c));
        Counter::ALL.iter().map(value).collect()
    }

    pub fn gauges(&self) -> Vec<(String, u64)> {
        Gauge::ALL.iter().map(|gauge| (gauge.name().to_string(), self.gauge(*gauge))).collect()
    }

    /// Groups latency samples by ascending bounds. The last bound must exceed all samples.
    pub fn latency(&self, latency: Latency, bounds_us: &[u64]) -> Distribution {
        Distribution::of(&self.latencies[latency as usize], bounds_us)
    }

    /// Groups size samples by ascending bounds. The last bound must exceed all samples.
    pub fn sizes(&self, size: Size, bounds: &[u64]) -> Distribution {
        Distribution::of(&self.sizes[size as usize], bounds)
    }

    pub fn latencies(&self) -> Vec<(String, LatencyReport)> {
        let report = |l: &Latency| {
            let histogram = self.latencies[*l as usize].snapshot();
            let at = |quantile| histogram.value_at_quantile(quantile);
            let report = LatencyReport {
                count: histogram.len(),
                p50_us: at(0.5),
                p95_us: at(0.95),
                p99_us: at(0.99),
                max_us: histogram.max(),
            };
            (l.name().to_string(), report)
        };
        Latency::ALL.iter().map(report).collect()
    }
}

fn place(kind: Kind, outcome: Outcome) -> usize {
    outcome as usize + if kind == Kind::Write { Outcome::ALL.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_have_names_and_descriptions() {
        assert_eq!((Counter::Reads.name(), Counter::Reads.help()), ("reads", "Reads coordinated."));
        assert!(Counter::ALL.iter().all(|counter| counter.help().ends_with('.')));
    }

    #[test]
    fn every_sample_is_in_one_bucket() {
        let stats = Stats::default();
        for us in [1, 100, 101, 5_000] {
            stats.measure(Latency::Read, Duration::from_micros(us));
        }
        let spread = stats.latency(Latency::Read, &[100, 1000, u64::MAX]);
        assert_eq!((spread.count, spread.between), (4, vec![2, 1, 1]));
        assert!((spread.sum - 5202.0).abs() < 60.0, "{} µs", spread.sum);
    }

    #[test]
    fn samples_at_a_bound_are_counted_once() {
        let (stats, bounds) = (Stats::default(), [500, 10_000, 1_000_000, u64::MAX]);
        let near = |bound: &u64| (bound.saturating_sub(20)..=bound.saturating_add(20)).step_by(5);
        bounds.iter().flat_map(near).for_each(|bytes| stats.size(Size::ObjectBytes, bytes));
        let spread = stats.sizes(Size::ObjectBytes, &bounds);
        assert_eq!(spread.between.iter().sum::<u64>(), spread.count, "{spread:?}");
    }
}
