//! What this node's own clients are doing: their `connections`, their `slow` requests, and a `sampler` of all requests.
//!
//! A request that is neither slow nor sampled only reads atomics here.

mod connections;
mod sampler;
mod sketch;
mod slow;

use bytes::Bytes;
use kv_config::NodeConfig;
use kv_core::key::Key;
use kv_wire::workload::{Api, WorkloadReport};
use xxhash_rust::xxh3::xxh3_64;

pub use self::connections::ClientConnections;
pub use self::sampler::Sampler;
pub use self::slow::{ENTRIES_MAX, Peak, SlowEntry, SlowLog};

/// The length of each list in a report.
const ROWS_MAX: usize = 100;
const KEY_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Workload {
    pub connections: ClientConnections,
    pub sampler: Sampler,
    pub slow: SlowLog,
    /// For the reads and the writes of the native and HTTP APIs.
    pub(crate) peaks: [[Peak; 2]; 2],
}

impl Workload {
    /// Call this every second.
    pub fn tick(&self) {
        self.connections.log_refusals();
        self.sampler.expire();
        self.slow.expire();
    }

    /// Starts or prolongs sampling.
    pub(crate) fn report(&self, config: &NodeConfig) -> WorkloadReport {
        let sampled = self.sampler.report();
        WorkloadReport {
            node: config.id,
            clients: self.connections.add_to(sampled.clients),
            slowest: self.slow.slowest(),
            connections: self.connections.total(),
            connections_max: config.limits.connections_max,
            refused_connections: Api::ALL.into_iter().map(|api| self.connections.refused(api)).sum(),
            ..sampled
        }
    }
}

/// A copy that keeps no request alive. A long name is cut, and ends in a hash that tells it from similar ones.
pub fn short_key(bucket: &[u8], name: &[u8]) -> Key {
    let shorten = |bytes: &[u8]| match bytes.len() {
        ..=KEY_BYTES_MAX => Bytes::copy_from_slice(bytes),
        _ => [&bytes[..KEY_BYTES_MAX], format!("...{:016x}", xxh3_64(bytes)).as_bytes()].concat().into(),
    };
    Key { bucket: shorten(bucket), name: shorten(name) }
}
