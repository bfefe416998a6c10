//! Measures the progress of a node's transfers and of the Raft snapshots that it sends.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use kv_core::sync::lock;
use kv_wire::report::CopyProgress;

/// The period over which the rate is measured.
const WINDOW: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub struct CopyMeter(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    progress: CopyProgress,
    snapshot_bytes_sent: u64,
    /// The total bytes at recent times.
    samples: VecDeque<(Duration, u64)>,
}

/// Counts what remains of one snapshot, until it is dropped.
pub struct SnapshotProgress<'a> {
    meter: &'a CopyMeter,
    bytes_left: u64,
}

impl CopyMeter {
    pub(crate) fn progress(&self) -> CopyProgress {
        lock(&self.0).progress
    }

    pub fn snapshot_bytes_sent(&self) -> u64 {
        lock(&self.0).snapshot_bytes_sent
    }

    /// `received_bytes` counts from the node's start. For the other sizes, see [`CopyProgress`].
    pub(crate) fn sample(&self, now: Duration, received_bytes: u64, partition_bytes: u64, partial_bytes: u64) {
        let State { progress, snapshot_bytes_sent, samples } = &mut *lock(&self.0);
        let total = received_bytes + *snapshot_bytes_sent;
        // The time before the copying began does not count.
        while samples.pop_front_if(|(at, bytes)| *at + WINDOW < now || *bytes == total).is_some() {}
        samples.push_back((now, total));
        let (since, before) = samples[0];
        let bytes_per_s = ((total - before) * 1000).checked_div((now - since).as_millis() as u64).unwrap_or(0);
        *progress = CopyProgress { partition_bytes, partial_bytes, bytes_per_s, ..*progress };
    }

    pub fn begin_snapshot(&self, bytes: u64) -> SnapshotProgress<'_> {
        lock(&self.0).progress.snapshot_bytes_left += bytes;
        SnapshotProgress { meter: self, bytes_left: bytes }
    }
}

impl SnapshotProgress<'_> {
    pub fn advance(&mut self, bytes: u64) {
        let (mut state, counted) = (lock(&self.meter.0), bytes.min(self.bytes_left));
        self.bytes_left -= counted;
        state.progress.snapshot_bytes_left -= counted;
        state.snapshot_bytes_sent += bytes;
    }
}

impl Drop for SnapshotProgress<'_> {
    fn drop(&mut self) {
        lock(&self.meter.0).progress.snapshot_bytes_left -= self.bytes_left;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_counts_from_the_first_bytes() {
        let meter = CopyMeter::default();
        (0..=10).for_each(|second| meter.sample(Duration::from_secs(second), 0, 0, 0));
        let mut snapshot = meter.begin_snapshot(1000);
        snapshot.advance(300);
        meter.sample(Duration::from_secs(12), 100, 0, 0);
        assert_eq!((meter.progress().bytes_per_s, meter.progress().snapshot_bytes_left), (200, 700));
        drop(snapshot);
        meter.sample(Duration::from_secs(31), 100, 0, 0);
        assert_eq!(meter.progress(), CopyProgress::default());
    }
}
