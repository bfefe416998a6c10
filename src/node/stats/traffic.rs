//! Counts the requests of this node's own clients. The other metrics also count a forwarded request on the node that
//! receives it, so their sum over a cluster is too high.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_core::request::{Answer, Failure, Kind};
use kv_wire::sample::{LATENCY_BOUNDS_US, TrafficReport};

#[derive(Debug, Default)]
pub struct Traffic {
    reads: [AtomicU64; LATENCY_BOUNDS_US.len()],
    writes: [AtomicU64; LATENCY_BOUNDS_US.len()],
    errors: AtomicU64,
}

impl Traffic {
    /// `took` is `None` for a request that was refused before it started.
    pub fn record(&self, kind: Kind, took: Option<Duration>, result: &Result<Answer, Failure>) {
        if let Some(took) = took {
            self.record_latencies(kind, took.as_micros() as u64, 1);
        }
        if result.as_ref().is_err_and(is_server_fault) {
            self.count_error();
        }
    }

    pub(super) fn record_latencies(&self, kind: Kind, took_us: u64, count: u64) {
        let buckets = if kind == Kind::Read { &self.reads } else { &self.writes };
        let bucket = LATENCY_BOUNDS_US.partition_point(|bound| *bound < took_us).min(buckets.len() - 1);
        buckets[bucket].fetch_add(count, Ordering::Relaxed);
    }

    pub fn count_error(&self) {
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    pub fn report(&self) -> TrafficReport {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        TrafficReport {
            reads: self.reads.iter().map(load).collect(),
            writes: self.writes.iter().map(load).collect(),
            errors: load(&self.errors),
        }
    }
}

/// An invalid request is the client's error.
#[cold]
fn is_server_fault(failure: &Failure) -> bool {
    failure.retryable() || failure.outcome_unknown()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_counted_in_the_first_bucket_that_holds_it() {
        let (traffic, invalid) = (Traffic::default(), Err(Failure::Invalid("no key".into())));
        for us in [0, LATENCY_BOUNDS_US[0], LATENCY_BOUNDS_US[0] + 1, 3_600_000_000] {
            traffic.record(Kind::Read, Some(Duration::from_micros(us)), &invalid);
        }
        traffic.record(Kind::Write, None, &Err(Failure::ShuttingDown));
        let TrafficReport { reads, writes, errors } = traffic.report();
        assert_eq!((reads[0], reads[1], reads[reads.len() - 1], reads.iter().sum::<u64>()), (2, 1, 1, 4));
        assert_eq!((writes.iter().sum::<u64>(), errors), (0, 1));
    }

    #[test]
    fn an_unavailable_replica_counts_as_an_error() {
        let traffic = Traffic::default();
        let failure = Failure::Unavailable { node: kv_core::id::NodeId(1), reason: "its disk is full".into() };
        traffic.record(Kind::Write, None, &Err(failure));
        assert_eq!(traffic.report().errors, 1);
    }
}
