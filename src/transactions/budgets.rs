//! What the groups of a node share, so that its memory, threads and transfer rates do not grow with their number.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::sync::lock;
use kv_core::transfer::Pace;
use kv_node::groups::Services;
use kv_node::repair::transfer::{RateLimit, anti_entropy_rate, transfer_rate};
use kv_node::runtime::env::BootTime;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::history::retention::LogRetention;
use crate::leader::lockstep::Lockstep;

const BACKGROUND_THREADS: usize = 4;
const SEARCHES_MIN: usize = 4;
/// To each peer, so that one that is down delays no other.
const SNAPSHOTS_MAX: usize = 2;
/// openraft gives each replica a ring buffer of this size, which no setting changes.
const REPLICA_BYTES: usize = 1 << 20;
/// Replicas count in steps, because a lower limit empties a cache.
const REPLICA_STEP: usize = 16;

pub struct Shared {
    /// The replicas that have changes in memory, and the leaders that cache data. They divide the memory evenly.
    pub writers: AtomicUsize,
    pub caches: AtomicUsize,
    pub replicas: AtomicUsize,
    /// No replica has made a longer [promise](crate::raft::promise). One that is reopened keeps this one.
    pub promised_until: Mutex<Option<BootTime>>,
    pub draws: AtomicU64,
    pub replay: crate::state::ReplayMode,
    /// The size of the databases that share `maxmemory`, as far as this node knows it, and the highest value so far.
    pub database_bytes: AtomicU64,
    pub database_bytes_peak: AtomicU64,
    /// Held while a database is created, so that this node's changes of the ring do not conflict with each other.
    pub creating: tokio::sync::Mutex<()>,
    /// The bytes by which requests in flight exceed the windows of their shards.
    pub large_requests: Semaphore,
    pub background_threads: Semaphore,
    /// For the long searches, each of which takes a thread and the memory of its results.
    pub searches: Semaphore,
    pub transfers: Arc<SharedRate>,
    pub verifications: Arc<SharedRate>,
    /// Held while a replica is verified.
    pub verifying: tokio::sync::Mutex<()>,
    /// One for each event loop.
    pub lockstep: Vec<Lockstep>,
    pub log_retention: LogRetention,
    snapshots: Mutex<BTreeMap<StoreId, Arc<Semaphore>>>,
}

impl Shared {
    pub fn new(services: &Services) -> Shared {
        Shared {
            writers: AtomicUsize::new(0),
            caches: AtomicUsize::new(0),
            replicas: AtomicUsize::new(0),
            promised_until: Mutex::default(),
            draws: AtomicU64::new(0),
            replay: Default::default(),
            database_bytes: AtomicU64::new(0),
            database_bytes_peak: AtomicU64::new(0),
            creating: tokio::sync::Mutex::default(),
            large_requests: Semaphore::new(services.node.config.node.limits.message_bytes_max as usize / 2),
            background_threads: Semaphore::new(BACKGROUND_THREADS),
            searches: Semaphore::new(services.node.env.arbiters().max(SEARCHES_MIN)),
            transfers: SharedRate::new(transfer_rate, services),
            verifications: SharedRate::new(anti_entropy_rate, services),
            verifying: tokio::sync::Mutex::default(),
            lockstep: (0..services.node.env.arbiters()).map(|_| Lockstep::default()).collect(),
            log_retention: LogRetention::load(services),
            snapshots: Mutex::default(),
        }
    }

    /// The cache of each leader. The replicas may take up to seven eighths of the `budget`.
    pub fn cache_bytes(&self, budget: usize) -> usize {
        let replicas = self.replicas.load(Ordering::Relaxed) / REPLICA_STEP * REPLICA_STEP;
        let for_all = budget.saturating_sub(replicas * REPLICA_BYTES).max(budget / 8);
        for_all / self.caches.load(Ordering::Relaxed).max(1)
    }

    pub async fn snapshot_permit(&self, to: StoreId) -> Option<OwnedSemaphorePermit> {
        let permits = lock(&self.snapshots).entry(to).or_insert_with(|| Semaphore::new(SNAPSHOTS_MAX).into()).clone();
        permits.acquire_owned().await.ok()
    }
}

/// A limit in bytes per second, which an operator may change at any time.
pub struct SharedRate {
    limit: RateLimit,
    pace: Mutex<Pace>,
}

impl SharedRate {
    fn new(limit: RateLimit, services: &Services) -> Arc<SharedRate> {
        let pace = Pace::new(limit(&services.presence, &services.node.config), services.node.env.uptime());
        Arc::new(SharedRate { limit, pace: pace.into() })
    }

    pub async fn wait(&self, services: &Services) {
        loop {
            lock(&self.pace).set_rate((self.limit)(&services.presence, &services.node.config));
            let wait = lock(&self.pace).wait(services.node.env.uptime());
            if wait.is_zero() {
                return;
            }
            tokio::time::sleep(wait.min(Duration::from_secs(1))).await;
        }
    }

    pub fn spend(&self, bytes: u64) {
        lock(&self.pace).spend(bytes);
    }
}

/// Counts its owner in one of the numbers of [`Shared`] while it is active.
pub struct Share {
    shared: Arc<Shared>,
    count: fn(&Shared) -> &AtomicUsize,
    is_active: bool,
}

impl Share {
    pub fn new(shared: &Arc<Shared>, count: fn(&Shared) -> &AtomicUsize) -> Share {
        Share { shared: shared.clone(), count, is_active: false }
    }

    pub fn set_active(&mut self, is_active: bool) {
        match (std::mem::replace(&mut self.is_active, is_active), is_active) {
            (false, true) => _ = (self.count)(&self.shared).fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = (self.count)(&self.shared).fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_active(false);
    }
}
