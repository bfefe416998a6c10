//! Estimates the requests for each command, key and client, while somebody asks for reports.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::key::Key;
use kv_core::sync::lock;
use kv_wire::workload::{Api, ClientIdentity, ClientLoad, WorkloadReport};
use xxhash_rust::xxh3::xxh3_64;

use super::ROWS_MAX;
use super::sketch::Sketch;
use crate::runtime::env::{Moment, now};

/// A report ends the window if that is at least this old. Otherwise it repeats the last one.
const WINDOW_MIN: Duration = Duration::from_millis(900);
/// Sampling stops if no report ends the window.
const WINDOW_MAX: Duration = Duration::from_secs(15);
/// A window samples all of this many requests, half of the next as many, then a third, and so on.
const STEP: u64 = 1024;

#[derive(Debug, Default)]
pub struct Sampler {
    is_active: AtomicBool,
    requests: AtomicU64,
    window: Mutex<Option<Window>>,
}

#[derive(Debug)]
struct Window {
    started: Moment,
    commands: Sketch<(Api, &'static str)>,
    keys: Sketch<Key>,
    clients: Sketch<Arc<ClientIdentity>>,
    previous: WorkloadReport,
}

impl Sampler {
    /// Counts a request. If it is to be sampled, returns the number of requests that it stands for.
    #[inline]
    pub fn draw(&self) -> Option<u64> {
        if self.is_active.load(Relaxed) { self.draw_active() } else { None }
    }

    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    #[cold]
    fn draw_active(&self) -> Option<u64> {
        let number = self.requests.fetch_add(1, Relaxed);
        // A fixed stride could miss one part of a periodic workload entirely.
        Some(1 + number / STEP).filter(|weight| xxh3_64(&number.to_le_bytes()).is_multiple_of(*weight))
    }

    /// Each key comes with its own weight.
    pub fn add(
        &self,
        client: Arc<ClientIdentity>,
        command: &'static str,
        weight: u64,
        keys: impl IntoIterator<Item = (Key, u64)>,
    ) {
        let Some(window) = &mut *lock(&self.window) else { return };
        window.commands.add((client.api, command), weight);
        window.clients.add(client, weight);
        keys.into_iter().for_each(|(key, weight)| window.keys.add(key, weight));
    }

    pub(super) fn report(&self) -> WorkloadReport {
        let mut window = lock(&self.window);
        let ended = window.take_if(|window| window.started.elapsed() >= WINDOW_MIN);
        let start = || {
            self.requests.store(0, Relaxed);
            self.is_active.store(true, Relaxed);
            let (commands, keys, clients) = Default::default();
            Window { started: now(), commands, keys, clients, previous: ended.map(Window::report).unwrap_or_default() }
        };
        window.get_or_insert_with(start).previous.clone()
    }

    pub(super) fn expire(&self) {
        let mut window = lock(&self.window);
        window.take_if(|window| window.started.elapsed() > WINDOW_MAX);
        self.is_active.store(window.is_some(), Relaxed);
    }
}

impl Window {
    fn report(self) -> WorkloadReport {
        let load = |(client, requests)| ClientLoad { client: Arc::unwrap_or_clone(client), connections: 0, requests };
        WorkloadReport {
            window_ms: self.started.elapsed().as_millis() as u64,
            commands: self.commands.into_sorted().map(|((api, name), count)| (api, name.into(), count)).collect(),
            keys: self.keys.into_sorted().take(ROWS_MAX).map(|(key, count)| (Some(key), count)).collect(),
            clients: self.clients.into_sorted().take(ROWS_MAX).map(load).collect(),
            ..WorkloadReport::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn few_samples_estimate_the_total_until_the_reports_stop() {
        let sampler = Sampler::default();
        assert_eq!((sampler.draw(), sampler.report().window_ms), (None, 0));
        let weights = Vec::from_iter((0..200_000).filter_map(|_| sampler.draw()));
        assert!(weights.len() < 7000 && weights.iter().sum::<u64>().abs_diff(200_000) < 20_000);
        tokio::time::advance(WINDOW_MIN).await;
        assert_eq!(sampler.report().window_ms, 900);
        tokio::time::advance(2 * WINDOW_MAX).await;
        sampler.expire();
        assert_eq!(sampler.draw(), None);
    }
}
