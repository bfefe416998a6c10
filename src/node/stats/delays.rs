//! Collects the [`Measurements`] by which a node compares itself with its peers.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::impairment::{Measurements, ROUND};
use kv_core::sync::lock;

use crate::runtime::env::{Moment, now};

#[derive(Debug, Default)]
pub(crate) struct DelayMeter(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    fsyncs: Mean,
    /// The mean wait of a write that arrives at a random time. Unlike `fsyncs`, it shows a stall among fast fsyncs.
    fsync_wait: Duration,
    fsync_began: Option<Moment>,
    written_bytes: u64,
    copied_bytes: u64,
    paused: Duration,
    /// With the last result, because a large cluster does not ping each peer in every round.
    round_trips: BTreeMap<StoreId, (Mean, Duration)>,
}

#[derive(Debug, Default)]
struct Mean {
    sum: Duration,
    count: u32,
}

impl Mean {
    fn add(&mut self, sample: Duration) {
        self.sum += sample;
        self.count = self.count.saturating_add(1);
    }

    fn take(&mut self) -> Option<Duration> {
        let Mean { sum, count } = std::mem::take(self);
        sum.checked_div(count)
    }
}

impl DelayMeter {
    pub fn begin_fsync(&self) {
        lock(&self.0).fsync_began.get_or_insert_with(now);
    }

    pub fn end_fsync(&self) {
        let mut state = lock(&self.0);
        if let Some(began) = state.fsync_began.take() {
            let took = began.elapsed();
            state.fsyncs.add(took);
            state.fsync_wait += took.mul_f64(took.div_duration_f64(ROUND).min(1.0) / 2.0);
        }
    }

    pub fn add_written(&self, bytes: usize) {
        lock(&self.0).written_bytes += bytes as u64;
    }

    pub fn add_copied(&self, bytes: u64) {
        lock(&self.0).copied_bytes += bytes;
    }

    pub fn add_pause(&self, pause: Duration) {
        lock(&self.0).paused += pause;
    }

    pub fn add_round_trip(&self, peer: StoreId, round_trip: Duration) {
        lock(&self.0).round_trips.entry(peer).or_default().0.add(round_trip);
    }

    /// Ends a round. `reachable` must be sorted.
    pub fn take(&self, peers: impl Iterator<Item = StoreId>, reachable: &[StoreId]) -> Measurements {
        let state = &mut *lock(&self.0);
        state.round_trips.retain(|peer, (mean, last)| {
            *last = mean.take().unwrap_or(*last);
            reachable.binary_search(peer).is_ok()
        });
        let wait = std::mem::take(&mut state.fsync_wait);
        let completed = state.fsyncs.take().map(|mean| mean.max(wait));
        Measurements {
            fsync: completed.max(state.fsync_began.map(|began| began.elapsed())),
            written_bytes: std::mem::take(&mut state.written_bytes),
            copied_bytes: std::mem::take(&mut state.copied_bytes),
            paused: std::mem::take(&mut state.paused),
            round_trips: peers.map(|peer| (peer, state.round_trips.get(&peer).map(|(_, last)| *last))).collect(),
            ..Measurements::default()
        }
    }
}
