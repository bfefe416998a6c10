//! Attributes a connection and its requests to a client in the node's workload.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::key::Key;
use kv_core::request::{Kind, Operation};
use kv_core::sync::lock;
use kv_wire::workload::{Api, ClientIdentity};

use crate::runtime::env::now;
use crate::stats::Stats;
use crate::stats::workload::{Peak, SlowEntry, short_key};

const NAME_CHARS_MAX: usize = 128;

pub struct Activity {
    stats: Arc<Stats>,
    api: Api,
    address: SocketAddr,
    /// The connection is counted while this is set. It never is for another node.
    client: Mutex<Option<Arc<ClientIdentity>>>,
}

impl Activity {
    pub(super) fn new(stats: Arc<Stats>, listener: &str, address: SocketAddr) -> Activity {
        let api = match listener {
            "resp" => Api::Redis,
            "http" => Api::Http,
            _ => Api::Native,
        };
        Activity { stats, api, address, client: Mutex::default() }
    }

    pub fn identify(&self, user: Option<&str>, name: &str) {
        let (user, name) = (user.map(str::to_owned), name.chars().take(NAME_CHARS_MAX).collect());
        let client = ClientIdentity { api: self.api, host: self.address.ip(), user, name };
        if lock(&self.client).as_deref() != Some(&client) {
            self.replace(Some(Arc::new(client)));
        }
    }

    pub fn client(&self) -> Option<Arc<ClientIdentity>> {
        lock(&self.client).clone()
    }

    /// A Redis connection samples its commands instead, because one may need any number of requests.
    #[inline]
    pub(super) fn on_request(&self, operation: &Operation) {
        if self.api != Api::Redis
            && let Some(weight) = self.stats.workload.sampler.draw()
        {
            self.sample(operation, weight);
        }
    }

    /// For a request of the native or HTTP API.
    #[inline]
    pub fn on_latency(&self, kind: Kind, key: &Key, took: Duration) {
        let (workload, duration_us, is_write) = (&self.stats.workload, took.as_micros() as u64, kind == Kind::Write);
        let peak = &workload.peaks[usize::from(self.api == Api::Http)][usize::from(is_write)];
        if workload.slow.is_slow(duration_us, peak) {
            self.add_slow(command_name(is_write), key, duration_us, peak);
        }
    }

    #[cold]
    fn sample(&self, operation: &Operation, weight: u64) {
        let (Some(client), Key { bucket, name }) = (self.client(), operation.key()) else { return };
        let command = command_name(operation.is_write());
        self.stats.workload.sampler.add(client, command, weight, [(short_key(bucket, name), weight)]);
    }

    #[cold]
    fn add_slow(&self, command: &'static str, key: &Key, duration_us: u64, peak: &Peak) {
        let (Some(client), key) = (self.client(), short_key(&key.bucket, &key.name)) else { return };
        let words = vec![command.into(), key.bucket.clone(), key.name.clone()];
        let (key, address, ended) = (Some(key), self.address, now());
        let entry = SlowEntry { command, key, words, is_single_key: true, client, address, duration_us, ended };
        self.stats.workload.slow.add(entry, peak);
    }

    fn replace(&self, client: Option<Arc<ClientIdentity>>) {
        let (connections, mut current) = (&self.stats.workload.connections, lock(&self.client));
        current.take().into_iter().for_each(|old| connections.remove(old));
        client.iter().for_each(|new| connections.add(new.clone()));
        *current = client;
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.replace(None);
    }
}

fn command_name(is_write: bool) -> &'static str {
    if is_write { "write" } else { "read" }
}
