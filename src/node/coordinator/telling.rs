//! What operators learn of requests that have ended: how many ended how, how long they took, and which were slow, and why.

use std::time::Duration;

use super::Coordinator;
use super::table::Operation;
use crate::core::id::{NodeId, StoreId};
use crate::core::request::{Answer, Failure, Kind};
use crate::node::env::{Moment, now};
use crate::node::stats::{Counter, Latency};

/// Slow requests that are logged in a second, at most; when everything is slow, a few of them say as much as all.
const LINES_PER_S_MAX: u32 = 10;

/// What was logged in this second.
#[derive(Default)]
pub(super) struct SlowLog {
    since: Option<Moment>,
    lines: u32,
    left_off: u32,
}

impl SlowLog {
    /// Whether there is room for one more line, and how many requests were left off before it.
    fn room(&mut self) -> Option<u32> {
        if self.since.is_none_or(|since| since.elapsed() >= Duration::from_secs(1)) {
            (self.since, self.lines) = (Some(now()), 0);
        }
        if self.lines == LINES_PER_S_MAX {
            self.left_off += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.left_off))
    }
}

impl Coordinator {
    /// Counts a request that has ended.
    pub(super) fn count_end(&self, kind: Kind, result: &Result<Answer, Failure>) {
        let stats = &self.parts.stats;
        stats.ended(kind, result);
        if let Err(failure) = result {
            stats.count(match failure {
                Failure::QuorumNotMet { .. } | Failure::OutcomeUnknown(_) => Counter::QuorumFailures,
                Failure::Timeout { .. } => Counter::Timeouts,
                Failure::Overloaded { .. } | Failure::ShuttingDown => Counter::Overloaded,
                Failure::RingMayBeStale { .. } => Counter::RingMayBeStale,
                _ => Counter::Refused,
            });
        }
    }

    /// Replica `from` has answered operation `id`, if that is still in flight. How long it took.
    pub(super) fn heard(&mut self, id: u64, from: StoreId) -> Option<Duration> {
        let slow = Duration::from_millis(self.parts.config.node.timing.slow_request_ms);
        let head = &mut self.table.get(id)?.head;
        let took = head.sent.elapsed();
        // What takes less cannot be what makes it slow, and most operations remember nothing.
        if took >= slow / 2 {
            head.late.push((from, took));
        }
        if from != self.parts.store {
            self.parts.stats.measure(Latency::Replica, took);
        }
        Some(took)
    }

    /// Measures an operation that is answered now, and logs it if it was slow.
    pub(super) fn measure_end(&mut self, id: u64, request: u64, result: &Result<Answer, Failure>) {
        let slow = Duration::from_millis(self.parts.config.node.timing.slow_request_ms);
        let Some(Operation { head, kind }) = self.table.get(id) else { return };
        let (took, queued) = (head.arrived.elapsed(), head.sent.saturating_duration_since(head.arrived));
        let kind = kind.request_kind();
        let stats = &self.parts.stats;
        stats.measure(if kind == Kind::Read { Latency::Read } else { Latency::Write }, took);
        stats.measure(Latency::Queue, queued);
        if took >= slow
            && let Some(left_off) = self.slow_log.room()
        {
            let ring = &self.parts.ring.load().ring;
            let late: Vec<_> = head.late.iter().map(|(store, took)| (ring.node_of(*store), *took)).collect();
            let name = if kind == Kind::Read { "read" } else { "write" };
            let line = describe(&format!("{name} of {}", head.key), took, queued, &late);
            let failed = result.as_ref().err().map(|failure| format!("; it failed: {failure}")).unwrap_or_default();
            let others =
                if left_off > 0 { format!("; {left_off} others before it were as slow") } else { String::new() };
            log::warn!("request {request}: {line}{failed}{others}");
        }
        self.count_end(kind, result);
    }
}

/// Where the time of a request went.
fn describe(what: &str, took: Duration, queued: Duration, late: &[(NodeId, Duration)]) -> String {
    let (took, queued) = (took.as_millis(), queued.as_millis());
    let late = late.iter().map(|(node, took)| format!("node {node} answered after {} ms", took.as_millis()));
    let late: Vec<String> = late.collect();
    let late = if late.is_empty() { "no replica answered late".to_string() } else { late.join(", ") };
    format!("slow {what}: {took} ms, {queued} ms of them before its turn; {late}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_request_says_where_its_time_went() {
        let ms = Duration::from_millis;
        let told = describe("write of default/foo", ms(812), ms(3), &[(NodeId(2), ms(800))]);
        assert_eq!(
            told,
            "slow write of default/foo: 812 ms, 3 ms of them before its turn; node 2 answered after 800 ms"
        );
        assert!(describe("read of default/foo", ms(812), ms(810), &[]).ends_with("no replica answered late"));
    }

    #[test]
    fn when_everything_is_slow_a_few_are_logged_and_the_others_counted() {
        let mut log = SlowLog::default();
        let logged = (0..100).filter(|_| log.room().is_some()).count();
        assert_eq!((logged, log.left_off), (LINES_PER_S_MAX as usize, 100 - LINES_PER_S_MAX));
        log.since = now().checked_sub(Duration::from_secs(2));
        assert_eq!(log.room(), Some(100 - LINES_PER_S_MAX));
    }
}
