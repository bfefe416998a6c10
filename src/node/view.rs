//! Shared snapshots of the ring, the buckets, the users and the reachable peers.
//!
//! The [`super::ring_manager`] publishes the ring, and each [`super::connection_pool`] the health of its links. Each
//! snapshot is immutable and swapped atomically, so the request path reads it without a lock or a message.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use kv_core::access::Users;
use kv_core::bucket::Buckets;
use kv_core::id::{Partition, StoreId};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::ring::{Ring, Route};

#[derive(Debug)]
pub struct RingView {
    pub ring: Ring,
    pub buckets: Buckets,
    /// Each partition's route, computed on first use.
    routes: Vec<OnceLock<Arc<Route>>>,
}

impl RingView {
    pub fn new(ring: Ring, buckets: Buckets) -> RingView {
        let routes = (0..ring.partitions()).map(|_| OnceLock::new()).collect();
        RingView { ring, buckets, routes }
    }

    /// The nodes that the default bucket's reads and writes need. A quorum above a majority does not count, because the
    /// loss of one node would then make all others unready.
    #[doc(hidden)]
    pub fn default_quorum(&self) -> usize {
        let bucket = self.buckets.get(DEFAULT_BUCKET.as_bytes());
        let primaries = self.ring.slices().first().map_or(1, |slice| slice.owners.len() as u8);
        let n = bucket.n.unwrap_or(primaries).min(primaries);
        bucket.r.of(n).max(bucket.w.of(n)).min(n / 2 + 1).into()
    }

    pub fn route(&self, partition: Partition) -> &Arc<Route> {
        self.routes[partition.0 as usize].get_or_init(|| Arc::new(self.ring.route(partition)))
    }
}

pub type SharedRing = Arc<ArcSwap<RingView>>;

/// Published by the membership watcher.
pub type SharedUsers = Arc<ArcSwap<Users>>;

/// The stores that one arbiter's links currently reach, sorted.
pub type SharedHealth = Arc<ArcSwap<Vec<StoreId>>>;

/// The initial health, with no reachable peer.
pub fn no_health() -> SharedHealth {
    Arc::new(ArcSwap::from_pointee(vec![]))
}
