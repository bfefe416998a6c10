//! Request metrics and the slow request log.

use std::time::Duration;

use kv_core::id::{NodeId, StoreId};
use kv_core::request::Kind;

use super::cluster::ClusterView;
use super::request::{Header, Outcome};
use crate::runtime::env::{Moment, now};
use crate::stats::Latency;

/// When every request is slow, a few lines say as much as all of them.
const LINES_PER_S_MAX: u32 = 10;

pub struct RequestMetrics {
    /// Requests that take this long are logged.
    slow: Duration,
    limiter: LogLimiter,
}

impl RequestMetrics {
    pub fn new(slow: Duration) -> RequestMetrics {
        RequestMetrics { slow, limiter: LogLimiter::default() }
    }

    /// Records the latency of a replica's reply and returns it.
    pub fn on_reply(&self, cluster: &ClusterView, header: &mut Header, from: StoreId, at: Moment) -> Duration {
        let took = at.saturating_duration_since(header.sent);
        // A faster reply cannot be why a request is slow. Skipping it saves most operations an allocation.
        if took >= self.slow / 2 {
            header.slow_replies.push((from, took));
        }
        if from != cluster.store() {
            cluster.stats().measure(Latency::Replica, took);
        }
        took
    }

    /// Measures and counts a call as it is answered, and logs it if it was slow. Returns its latency.
    pub fn on_answered(
        &mut self,
        cluster: &ClusterView,
        header: &Header,
        kind: Kind,
        call: u64,
        result: &Outcome,
    ) -> Duration {
        let (took, queued) = (header.arrived.elapsed(), header.sent.saturating_duration_since(header.arrived));
        let (latency, name) = if kind == Kind::Read { (Latency::Read, "read") } else { (Latency::Write, "write") };
        cluster.stats().measure(latency, took);
        cluster.stats().measure(Latency::Queue, queued);
        if took >= self.slow
            && let Some(suppressed) = self.limiter.admit()
        {
            let slow: Vec<_> =
                header.slow_replies.iter().map(|(store, took)| (cluster.node_of(*store), *took)).collect();
            let bucket = header.key.bucket.escape_ascii();
            let partition = cluster.ring().load().ring.partition_of(&header.key);
            let line = describe(&format!("{name} in bucket {bucket}, partition {partition}"), took, queued, &slow);
            let failed = match result {
                Ok(_) => String::new(),
                // The reason may quote the key or a value.
                Err(failure) if failure.is_refusal() => "; failed: the request was refused".into(),
                Err(failure) => format!("; failed: {failure}"),
            };
            let others =
                if suppressed > 0 { format!("; {suppressed} earlier slow requests not logged") } else { String::new() };
            log::warn!("request {call}: {line}{failed}{others}");
        }
        cluster.stats().ended(kind, result);
        took
    }
}

fn describe(what: &str, took: Duration, queued: Duration, slow: &[(NodeId, Duration)]) -> String {
    let slow: Vec<_> =
        slow.iter().map(|(node, took)| format!("node {node} replied after {} ms", took.as_millis())).collect();
    let slow = if slow.is_empty() { "no slow replica replies".to_string() } else { slow.join(", ") };
    format!("slow {what}: {} ms, of which {} ms queued; {slow}", took.as_millis(), queued.as_millis())
}

/// Limits the log to [`LINES_PER_S_MAX`].
#[derive(Default)]
struct LogLimiter {
    window_start: Option<Moment>,
    lines: u32,
    suppressed: u32,
}

impl LogLimiter {
    /// If a line may be logged, returns how many were suppressed since the last one.
    fn admit(&mut self) -> Option<u32> {
        if self.window_start.is_none_or(|start| start.elapsed() >= Duration::from_secs(1)) {
            (self.window_start, self.lines) = (Some(now()), 0);
        }
        if self.lines == LINES_PER_S_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_request_says_where_its_time_went() {
        let ms = Duration::from_millis;
        let line = describe("write in bucket b", ms(812), ms(3), &[(NodeId(2), ms(800))]);
        assert_eq!(line, "slow write in bucket b: 812 ms, of which 3 ms queued; node 2 replied after 800 ms");
        assert!(describe("read in bucket b", ms(812), ms(810), &[]).ends_with("no slow replica replies"));
    }

    #[test]
    fn lines_beyond_the_rate_limit_are_counted() {
        let mut limiter = LogLimiter::default();
        let logged = (0..100).filter(|_| limiter.admit().is_some()).count();
        assert_eq!((logged, limiter.suppressed), (LINES_PER_S_MAX as usize, 100 - LINES_PER_S_MAX));
        limiter.window_start = now().checked_sub(Duration::from_secs(2));
        assert_eq!(limiter.admit(), Some(100 - LINES_PER_S_MAX));
    }
}
