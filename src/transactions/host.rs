//! One group's access to its node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::FuturesUnordered;
use kv_core::group::{GroupSpec, Phase, home_partition, target_voters};
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::impairment::Cause;
use kv_core::ring::{Motion, Slice};
use kv_core::shard::{Resharding, Shard, ShardSpec};
use kv_node::NodeHandle;
use kv_node::cluster::view::RingView;
use kv_node::groups::Services;
use kv_node::repair::transfer::Watched;
use kv_node::runtime::env::{Purpose, now};
use kv_node::runtime::tasks;
use rand::Rng;

use crate::budgets::Shared;
use crate::message::{Envelope, Message, Response, Status, decode, encode_bulk};
use crate::quota::SharedLimit;
use crate::state::SKEW_MS_MAX;
use crate::succession::Rank;

const YIELD_TIME_MAX: Duration = Duration::from_secs(2);
const YIELD_POLL: Duration = Duration::from_millis(20);
/// For messages that the receiver answers at once. The links detect a dead peer sooner.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
pub const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// That of any other group.
pub const TICK: Duration = Duration::from_millis(100);

pub struct Host {
    pub services: Arc<Services>,
    pub shared: Arc<Shared>,
    pub bucket: Bytes,
    pub group: u64,
    pub shard: Shard,
    pub quota: Mutex<Option<SharedLimit>>,
    /// The group's part of [`Shared::database_bytes`].
    pub counted_bytes: AtomicU64,
    /// In bytes of log per second, while a resharding cannot keep up. Otherwise zero.
    pub write_rate_max: AtomicU64,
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

    pub fn request_timeout(&self) -> Duration {
        self.node().config.node.timing.request_timeout()
    }

    pub fn node_of(&self, store: StoreId) -> NodeId {
        self.node().ring.load().ring.node_of(store)
    }

    pub fn bucket_name(&self) -> String {
        String::from_utf8_lossy(&self.bucket).into_owned()
    }

    /// For messages.
    pub fn name(&self) -> String {
        match self.shard {
            Shard::ONLY => self.bucket_name(),
            shard => format!("{} (shard {})", self.bucket_name(), shard.index),
        }
    }

    #[inline]
    pub fn serving_spec_in<'a>(&self, view: &'a RingView) -> Option<&'a ShardSpec> {
        view.buckets.shard(&self.bucket, self.shard).filter(|spec| spec.group.id == self.group)
    }

    /// Also finds a child before the swap of a resharding, and a parent after it.
    #[inline]
    pub fn spec_in<'a>(&self, view: &'a RingView) -> Option<&'a ShardSpec> {
        self.serving_spec_in(view).or_else(|| {
            let others = view.buckets.other_shards(&self.bucket);
            others.get(usize::from(self.shard.index)).filter(|spec| spec.group.id == self.group)
        })
    }

    /// `None` once the group has been removed.
    pub fn spec(&self) -> Option<GroupSpec> {
        self.spec_in(&self.node().ring.load()).map(|spec| spec.group.clone())
    }

    /// Whether the group serves the bucket in a later epoch than that of an attempt to close it or its parent.
    pub fn has_reopened_after(&self, closing: Epoch) -> bool {
        self.serving_spec_in(&self.node().ring.load()).is_some_and(|spec| spec.group.since > closing)
    }

    /// Whether a replica of this generation may take part in Raft.
    pub fn is_current(&self, generation: u32) -> bool {
        let view = self.node().ring.load();
        let is_active = self.spec_in(&view).is_some_and(|ShardSpec { group, .. }| {
            group.generation == generation && matches!(group.phase, Phase::Active | Phase::Closing)
        });
        is_active && !view.buckets.is_held(&self.bucket)
    }

    /// See [`kv_core::shard::HeldShards`].
    pub fn is_held(&self) -> bool {
        self.node().ring.load().buckets.is_held(&self.bucket)
    }

    /// Whether this is a child of a resharding whose swap this node has not seen.
    pub fn awaits_swap(&self) -> bool {
        let view = self.node().ring.load();
        view.buckets.resharding(&self.bucket).is_some_and(Resharding::is_copying)
            && self.serving_spec_in(&view).is_none()
    }

    /// The partition that the group moves with, if it is its bucket's only one.
    pub fn home(&self) -> Option<Partition> {
        (self.shard == Shard::ONLY).then(|| home_partition(&self.bucket, self.node().ring.load().ring.partitions()))
    }

    pub fn slice(&self) -> Slice {
        let view = self.node().ring.load();
        self.spec_in(&view).map(|spec| spec.slice(&self.bucket, &view.ring)).unwrap_or_default()
    }

    /// The replication factor that the quorums of requests refer to.
    pub fn quorum_base(&self, view: &RingView) -> u8 {
        match self.shard {
            Shard::ONLY => view.ring.replication_of(home_partition(&self.bucket, view.ring.partitions())),
            _ => {
                let place = self.spec_in(view).and_then(|spec| spec.place.as_ref());
                view.ring.replication.max(place.map_or(0, |place| place.owners.len() as u8))
            }
        }
    }

    /// The stores that should be voters, in order of preference.
    pub fn targets(&self) -> Vec<StoreId> {
        let view = self.node().ring.load();
        self.spec_in(&view).map_or(vec![], |spec| self.targets_of(spec, &view))
    }

    pub fn targets_of(&self, spec: &ShardSpec, view: &RingView) -> Vec<StoreId> {
        let mut targets = view.shard_voters(&self.bucket, spec);
        targets.retain(|store| !self.is_lost(*store));
        // A move to fewer stores begins on the old ones, and could never end without any of them.
        if targets.is_empty()
            && let Some(Motion::Pending(next)) = spec.slice(&self.bucket, &view.ring).motion
        {
            targets.extend(next.into_iter().find(|store| !self.is_lost(*store)));
        }
        targets
    }

    /// The number of replicas that the bucket should have.
    pub fn replication(&self) -> usize {
        let view = self.node().ring.load();
        let slice = self.slice();
        target_voters(&slice, view.buckets.settings(&self.bucket)).len().min(slice.owners.len())
    }

    pub fn has_read_lease(&self) -> bool {
        let view = self.node().ring.load();
        view.has_read_lease(view.buckets.settings(&self.bucket))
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
            preference: match self.shard {
                Shard::ONLY => 0,
                _ => self.targets().iter().take_while(|target| **target != store).count(),
            },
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

    pub fn is_loss_accepted(&self) -> bool {
        self.services.presence.borrow().as_ref().is_some_and(|presence| presence.is_group_loss_accepted(self.group))
    }

    pub fn is_reachable(&self, store: StoreId) -> bool {
        self.services.is_reachable(self.arbiter, store)
    }

    /// Such a node has no peer to watch, so its idle groups wake only every [`IDLE_INTERVAL`].
    pub fn is_only_node(&self) -> bool {
        matches!(self.node().ring.load().ring.members(), [only] if only.store == self.store())
    }

    /// The time until the next multiple of `interval`. Groups that wake together share their system calls.
    pub fn until_tick(&self, interval: Duration) -> Duration {
        interval - Duration::from_millis((self.node().env.uptime().as_millis() % interval.as_millis()) as u64)
    }

    /// Waits for a change of the cluster, or returns `false` if the node stops. Each new database is such a change, and
    /// wakes the tasks of all others, so a burst of changes wakes a task of an only node once in a [`TICK`].
    pub async fn until_cluster_changes(&self, presence: &mut Watched) -> bool {
        let began = now();
        let is_running = presence.changed().await.is_ok();
        if self.is_only_node() && began.elapsed() < TICK {
            tokio::time::sleep(self.until_tick(TICK)).await;
        }
        is_running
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

    /// Like [`Host::blocking`], for work that all groups may have at the same time.
    pub async fn background<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let _permit = self.shared.background_threads.acquire().await;
        self.blocking(work).await
    }

    /// Call it before each step of a long series of writes. The engine's throttle delays every write alike, so
    /// background work must not reach it. The wait is limited, because requests alone may keep the engine busy.
    pub async fn yield_to_requests(&self) {
        let deadline = now() + YIELD_TIME_MAX;
        while self.services.engine.defer_bulk_write() && now() < deadline {
            tokio::time::sleep(YIELD_POLL).await;
        }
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
