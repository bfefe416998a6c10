//! Recent reply latencies per replica, used to choose the fastest replicas and to time hedged reads.

use std::time::Duration;

use kv_core::id::StoreId;

/// Samples per replica.
const WINDOW: usize = 128;
/// The quantiles are recomputed after this many new samples.
const REFRESH: usize = 16;

#[derive(Default)]
struct Window {
    micros: Vec<u32>,
    next: usize,
    since_refresh: usize,
    p50: u32,
    p95: u32,
}

impl Window {
    fn record(&mut self, micros: u32) {
        if self.micros.len() < WINDOW {
            self.micros.push(micros);
        } else {
            self.micros[self.next] = micros;
        }
        self.next = (self.next + 1) % WINDOW;
        self.since_refresh += 1;
        if self.since_refresh >= REFRESH || self.micros.len() < REFRESH {
            self.refresh();
        }
    }

    fn refresh(&mut self) {
        self.since_refresh = 0;
        let mut micros = self.micros.clone();
        let [median, high] = [50, 95].map(|percent| (micros.len() - 1) * percent / 100);
        self.p50 = *micros.select_nth_unstable(median).1;
        self.p95 = *micros[median..].select_nth_unstable(high - median).1;
    }
}

/// Sorted by store.
#[derive(Default)]
pub struct Latencies(Vec<(StoreId, Window)>);

impl Latencies {
    pub fn record(&mut self, store: StoreId, took: Duration) {
        let index = self.position(store).unwrap_or_else(|index| {
            self.0.insert(index, (store, Window::default()));
            index
        });
        self.0[index].1.record(took.as_micros().min(u32::MAX as u128) as u32);
    }

    pub fn forget(&mut self, is_outdated: impl Fn(StoreId) -> bool) {
        self.0.retain(|(store, _)| !is_outdated(*store));
    }

    fn position(&self, store: StoreId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&store, |(store, _)| *store)
    }

    /// The median in microseconds; zero without samples, so that a new replica is tried first.
    pub fn p50_us(&self, store: StoreId) -> u32 {
        self.position(store).map_or(0, |index| self.0[index].1.p50)
    }

    pub fn p95(&self, store: StoreId) -> Option<Duration> {
        self.position(store).ok().map(|index| Duration::from_micros(self.0[index].1.p95.into()))
    }

    /// Store, median and 95th percentile in microseconds.
    pub fn report(&self) -> Vec<(StoreId, u64, u64)> {
        self.0.iter().map(|(store, w)| (*store, w.p50 as u64, w.p95 as u64)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_samples_are_replaced() {
        let (mut latencies, store) = (Latencies::default(), StoreId(1));
        assert_eq!(latencies.p95(store), None);
        (0..WINDOW).for_each(|_| latencies.record(store, Duration::from_millis(100)));
        (0..WINDOW).for_each(|_| latencies.record(store, Duration::from_millis(1)));
        assert_eq!(latencies.p95(store), Some(Duration::from_millis(1)));
        assert_eq!(latencies.p50_us(store), 1000);
    }
}
