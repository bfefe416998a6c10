//! One group's access to its node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::FuturesUnordered;
use kv_core::bucket::Eviction;
use kv_core::group::{GroupSpec, Phase, home_partition, target_voters};
use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::impairment::Cause;
use kv_node::NodeHandle;
use kv_node::groups::Services;
use kv_node::runtime::env::{BootTime, Purpose};
use kv_node::runtime::tasks;
use rand::RngCore;

use crate::message::{Envelope, Message, Response, Status, decode, encode_bulk};
use crate::state::SKEW_MS_MAX;
use crate::succession::Rank;

/// For messages that the receiver answers at once. The links detect a dead peer sooner.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// What the groups of a node share.
#[derive(Default)]
pub struct Shared {
    /// The replicas that have changes in memory, and the leaders that cache data. They divide the memory evenly.
    pub writers: AtomicUsize,
    pub caches: AtomicUsize,
    /// No replica has made a longer [promise](crate::raft::promise). One that is reopened keeps this one.
    pub promised_until: Mutex<Option<BootTime>>,
    draws: AtomicU64,
}

pub struct Host {
    pub services: Arc<Services>,
    pub shared: Arc<Shared>,
    pub bucket: Bytes,
    pub group: u64,
    /// The event loop of all the group's tasks.
    pub arbiter: usize,
}

impl Host {
    pub fn node(&self) -> &NodeHandle {
        &self.services.node
    }

    pub fn store(&self) -> StoreId {
        self.services.store()
    }

    pub fn node_of(&self, store: StoreId) -> NodeId {
        self.node().ring.load().ring.node_of(store)
    }

    pub fn name(&self) -> String {
        String::from_utf8_lossy(&self.bucket).into_owned()
    }

    /// `None` once the group has been closed.
    pub fn spec(&self) -> Option<GroupSpec> {
        self.node().ring.load().buckets.group(&self.bucket).filter(|spec| spec.id == self.group).cloned()
    }

    /// Whether a replica of this generation may take part in Raft.
    pub fn is_current(&self, generation: u32) -> bool {
        self.node().ring.load().buckets.group(&self.bucket).is_some_and(|spec| {
            (spec.id, spec.generation) == (self.group, generation)
                && matches!(spec.phase, Phase::Active | Phase::Closing)
        })
    }

    pub fn home(&self) -> Partition {
        home_partition(&self.bucket, self.node().ring.load().ring.partitions())
    }

    /// The stores that should be voters, in order of preference.
    pub fn targets(&self) -> Vec<StoreId> {
        let view = self.node().ring.load();
        let mut targets = target_voters(&view.ring.slice(self.home()), view.buckets.settings(&self.bucket));
        targets.retain(|store| !self.is_lost(*store));
        targets
    }

    /// The number of replicas that the bucket should have.
    pub fn replication(&self) -> usize {
        let view = self.node().ring.load();
        let slice = view.ring.slice(self.home());
        target_voters(&slice, view.buckets.settings(&self.bucket)).len().min(slice.owners.len())
    }

    /// The bucket's `max_bytes` and `eviction`.
    pub fn limit(&self) -> (Option<u64>, Eviction) {
        let view = self.node().ring.load();
        let bucket = view.buckets.settings(&self.bucket);
        (bucket.max_bytes, bucket.eviction)
    }

    pub fn has_read_lease(&self) -> bool {
        self.node().ring.load().buckets.settings(&self.bucket).read_lease
    }

    pub fn leader_zone(&self) -> Option<String> {
        self.node().ring.load().buckets.settings(&self.bucket).leader_zone.clone()
    }

    pub fn rank(&self, store: StoreId) -> Rank {
        let view = self.node().ring.load();
        let zone = view.buckets.settings(&self.bucket).leader_zone.as_ref();
        Rank {
            fitness: self.node().ranking().fitness(store),
            is_clock_skewed: self.node().env.clocks().is_skewed((store != self.store()).then_some(store)),
            is_outside_leader_zone: zone.is_some() && zone != view.ring.member(store).map(|member| &member.zone),
            is_stand_in: false,
        }
    }

    /// Why this node is slow, if it is.
    pub fn slowness(&self) -> Option<Cause> {
        Some(self.node().ranking().get(self.store())?.slow?.cause)
    }

    pub fn is_lost(&self, store: StoreId) -> bool {
        self.services.presence.borrow().as_ref().is_some_and(|presence| presence.is_lost(store))
    }

    pub fn is_reachable(&self, store: StoreId) -> bool {
        self.services.is_reachable(self.arbiter, store)
    }

    /// Nothing more joins a message of log entries or snapshot data that has this size.
    pub fn chunk_bytes(&self) -> usize {
        (self.node().config.node.limits.message_bytes_max as usize / 8).min(1 << 20)
    }

    /// The clock of a bucket whose time has reached `time_ms`. While the nodes' clocks differ and have no majority,
    /// this is the earliest one that the bucket's time does not contradict, so that nothing expires too soon.
    pub fn now_ms(&self, time_ms: u64) -> u64 {
        let env = &self.node().env;
        let (own_ms, others) = (env.wall_ms(), env.clocks().disputing_ms(|| env.boot_time()));
        others.into_iter().chain([own_ms]).filter(|ms| ms + SKEW_MS_MAX >= time_ms).min().unwrap_or(own_ms)
    }

    pub fn random(&self) -> u64 {
        self.node().env.rng(!self.shared.draws.fetch_add(1, Ordering::Relaxed), Purpose::Pick).next_u64()
    }

    /// Sends a message at once.
    pub fn call(
        &self,
        to: StoreId,
        message: Message,
        timeout: Duration,
    ) -> impl Future<Output = Option<Response>> + use<> {
        let bulk_bytes = message.bulk_bytes();
        let envelope = Envelope::Group { bucket: self.bucket.clone(), group: self.group, message };
        let response = self.services.call(self.arbiter, to, encode_bulk(&envelope, bulk_bytes), timeout);
        async move { decode(&response.await?).ok() }
    }

    /// Asks those of `stores` that are reachable peers.
    pub fn statuses(&self, stores: BTreeSet<StoreId>) -> FuturesUnordered<BoxFuture<'static, Option<Status>>> {
        let ask = |store| self.ask_status(store, Message::Status(None));
        stores.into_iter().filter(|store| *store != self.store() && self.is_reachable(*store)).map(ask).collect()
    }

    pub fn ask_status(&self, store: StoreId, message: Message) -> BoxFuture<'static, Option<Status>> {
        let response = self.call(store, message, STATUS_TIMEOUT);
        async move { response.await?.into_status() }.boxed()
    }

    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        blocking(&self.services, work).await
    }
}

/// Runs `work` off the event loop. The node's worker threads are few, so one bucket's scripts could occupy them.
pub async fn blocking<T: Send + 'static>(services: &Services, work: impl FnOnce() -> T + Send + 'static) -> T {
    if !services.node.env.has_threads() {
        return work();
    }
    match tasks::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and will drop this future.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Counts its owner in one of the numbers of [`Shared`] while it is active.
pub struct Share {
    shared: Arc<Shared>,
    count: fn(&Shared) -> &AtomicUsize,
    is_active: bool,
}

impl Share {
    pub fn new(host: &Host, count: fn(&Shared) -> &AtomicUsize) -> Share {
        Share { shared: host.shared.clone(), count, is_active: false }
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

/// A background task that ends with its owner.
#[derive(Default)]
pub struct Task(Option<tokio::task::JoinHandle<()>>);

impl Task {
    pub fn spawn(task: impl Future<Output = ()> + 'static) -> Task {
        Task(Some(tasks::spawn(task)))
    }

    pub fn is_running(&self) -> bool {
        self.0.as_ref().is_some_and(|task| !task.is_finished())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.iter().for_each(tokio::task::JoinHandle::abort);
    }
}
