//! All groups of a node: finds, starts and stops them as the ring requires.

mod dispatch;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::request::Failure;
use kv_core::shard::{Shard, ShardSpec, SlotRange};
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::groups::Services;
use kv_node::runtime::tasks;
use tokio::time::timeout;

use crate::budgets::Shared;
use crate::databases::PLACEHOLDER_ID;
use crate::group::Group;
use crate::host::{Host, Task};
use crate::raft::storage::stored_groups;
use crate::state::RedisSteps;
use crate::{lifecycle, quota, supervisor};

pub struct Transactions {
    pub(crate) services: Arc<Services>,
    pub(crate) shared: Arc<Shared>,
    redis: RedisSteps,
    /// By ID. `None` once the node is stopping.
    groups: Mutex<Option<BTreeMap<u64, Arc<Group>>>>,
}

impl Transactions {
    /// Starts the groups of the ring, and follows its changes. `redis` runs the steps of Redis clients.
    pub fn start(services: Arc<Services>, redis: RedisSteps) -> Arc<Transactions> {
        let shared = Arc::new(Shared::new(&services));
        let all = Arc::new(Transactions { services, shared, redis, groups: Some(BTreeMap::new()).into() });
        let weak = Arc::downgrade(&all);
        all.services.node.redis.groups.set(weak.clone());
        tasks::spawn(async { _ = follow_ring(weak).await });
        all
    }

    pub fn of(node: &NodeHandle) -> Result<Arc<Transactions>, Failure> {
        let groups: Arc<dyn Any + Send + Sync> = node.redis.groups.get()?;
        groups.downcast().map_err(|_| Failure::ShuttingDown)
    }

    /// Hands over the groups that this node leads, and stops its replicas.
    pub async fn stop(&self) {
        let groups = [self.all(), self.all_others()].concat();
        groups.iter().for_each(|group| _ = group.is_stopping.send_replace(true));
        let patience = Duration::from_millis(self.services.node.config.node.timing.drain_timeout_ms);
        if timeout(patience, join_all(groups.iter().map(|group| group.is_stopping.closed()))).await.is_err() {
            log::warn!("abandoning transactional buckets that are still stopping after {} ms", patience.as_millis());
        }
        let late = lock(&self.groups).take().unwrap_or_default();
        late.values().for_each(|group| _ = group.is_stopping.send_replace(true));
    }

    pub(crate) fn node(&self) -> &NodeHandle {
        &self.services.node
    }

    pub fn group(&self, bucket: &[u8], shard: Shard) -> Result<Arc<Group>, Failure> {
        self.for_request(bucket, |specs| (specs.len() == usize::from(shard.count)).then_some(shard.index.into()))
    }

    /// Like [`Transactions::find`], but an unused database has a [placeholder](crate::databases).
    fn for_request(
        &self,
        bucket: &[u8],
        position: impl Fn(&[ShardSpec]) -> Option<usize>,
    ) -> Result<Arc<Group>, Failure> {
        self.find(bucket, &position).or_else(|_| {
            if !self.node().ring.load().buckets.is_unused_database(bucket) {
                // The database may have been created since the first lookup.
                return self.find(bucket, &position);
            }
            let host = self.host(Bytes::copy_from_slice(bucket), PLACEHOLDER_ID, Shard::ONLY);
            Ok(Arc::new(Group::new(host, SlotRange::ALL, self.redis)))
        })
    }

    /// All groups of a bucket, in order. Never empty.
    pub fn shards(&self, bucket: &[u8]) -> Result<Vec<Arc<Group>>, Failure> {
        Shard::all(self.services.node.ring.load().buckets.shards(bucket))
            .map(|shard| self.group(bucket, shard))
            .collect()
    }

    /// For a request that any shard can run. Prefers one that is known to have a leader.
    pub fn any_shard(&self, bucket: &[u8]) -> Shard {
        let shards = || Shard::all(self.services.node.ring.load().buckets.shards(bucket));
        let has_leader = |shard: &Shard| self.group(bucket, *shard).is_ok_and(|group| group.heard_leader().is_some());
        shards().find(has_leader).or_else(|| shards().next()).unwrap_or(Shard::ONLY)
    }

    /// Starts the group at `position` among the bucket's shards, unless it runs.
    fn find(&self, bucket: &[u8], position: impl FnOnce(&[ShardSpec]) -> Option<usize>) -> Result<Arc<Group>, Failure> {
        let view = self.services.node.ring.load();
        let specs = view.buckets.shards(bucket);
        let Some(index) = position(specs).filter(|index| *index < specs.len()) else {
            return Err(Failure::Moved { epoch: view.ring.epoch });
        };
        self.get_or_start(bucket, specs, index)
    }

    /// Like [`Transactions::find`], and also among the shards of a resharding that do not serve the bucket.
    fn find_any(&self, bucket: &[u8], matches: impl Fn(&ShardSpec) -> bool) -> Result<Arc<Group>, Failure> {
        let view = self.services.node.ring.load();
        for specs in [view.buckets.shards(bucket), view.buckets.other_shards(bucket)] {
            if let Some(index) = specs.iter().position(&matches) {
                return self.get_or_start(bucket, specs, index);
            }
        }
        Err(Failure::Moved { epoch: view.ring.epoch })
    }

    /// See [`kv_core::shard::Resharding::other_shards`].
    pub(crate) fn other_shards(&self, bucket: &[u8]) -> Vec<Arc<Group>> {
        let view = self.services.node.ring.load();
        let specs = view.buckets.other_shards(bucket);
        (0..specs.len()).filter_map(|index| self.get_or_start(bucket, specs, index).ok()).collect()
    }

    fn all_others(&self) -> Vec<Arc<Group>> {
        let view = self.services.node.ring.load();
        view.buckets.reshardings().keys().flat_map(|bucket| self.other_shards(bucket.as_bytes())).collect()
    }

    /// Empty unless the group is being copied.
    pub(crate) fn children_of(&self, parent: &Host) -> Vec<Arc<Group>> {
        let others = self.other_shards(&parent.bucket);
        let children = parent.shard.children(others.len() as u16).into_iter().flatten();
        children.map(|child| others[usize::from(child.index)].clone()).collect()
    }

    #[inline]
    fn get_or_start(&self, bucket: &[u8], specs: &[ShardSpec], index: usize) -> Result<Arc<Group>, Failure> {
        let mut groups = lock(&self.groups);
        let Some(groups) = groups.as_mut() else { return Err(Failure::ShuttingDown) };
        let shard = Shard { index: index as u16, count: specs.len() as u16 };
        let spec = &specs[index];
        Ok(groups.entry(spec.group.id).or_insert_with(|| self.start_group(bucket, shard, spec)).clone())
    }

    fn start_group(&self, bucket: &[u8], shard: Shard, spec: &ShardSpec) -> Arc<Group> {
        let host = self.host(Bytes::copy_from_slice(bucket), spec.group.id, shard);
        let group = Arc::new(Group::new(host, spec.slots, self.redis));
        let supervised = group.clone();
        let is_stopping = group.is_stopping.subscribe();
        self.services.node.env.spawn(group.host.arbiter, move || supervisor::run(supervised, is_stopping));
        group
    }

    fn host(&self, bucket: Bytes, group: u64, shard: Shard) -> Host {
        let arbiter = group as usize % self.services.node.env.arbiters();
        Host {
            services: self.services.clone(),
            shared: self.shared.clone(),
            bucket,
            group,
            shard,
            quota: Mutex::default(),
            counted_bytes: AtomicU64::new(0),
            write_rate_max: AtomicU64::new(0),
            arbiter,
        }
    }

    /// The groups of the current ring, by bucket.
    fn buckets(&self) -> Vec<Vec<Arc<Group>>> {
        let view = self.services.node.ring.load();
        view.buckets.groups().keys().filter_map(|bucket| self.shards(bucket.as_bytes()).ok()).collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Group>> {
        self.buckets().concat()
    }
}

/// All groups of a group's bucket, including itself. `None` once it has been closed.
pub fn siblings(host: &Host) -> Option<Vec<Arc<Group>>> {
    let groups = Transactions::of(host.node()).ok()?.shards(&host.bucket).ok()?;
    groups.iter().any(|group| group.id() == host.group).then_some(groups)
}

/// Starts new groups, and removes the records of closed ones. A group that the ring merely lacks keeps its records,
/// because the coordination service may have lost it. See [`kv_core::shard::HeldShards`].
async fn follow_ring(all: Weak<Transactions>) -> Option<()> {
    let services = all.upgrade()?.services.clone();
    let mut presence = services.presence.clone();
    // The groups that may have records but are not running, each with the stop signal of its last supervisor.
    let mut inactive = BTreeMap::from_iter(stored_groups(&*services.engine).into_iter().map(|id| (id, None)));
    drop(services);
    let mut division = None;
    loop {
        if all.upgrade()?.node().ring.load().buckets.shared_limit().is_none() {
            division = None;
        } else if division.is_none() {
            division = Some(Task::spawn(quota::divide_among_databases(all.clone())));
        }
        let current = presence.borrow_and_update().clone();
        if let Some(current) = current {
            let all = all.upgrade()?;
            for group in all.all() {
                inactive.remove(&group.id());
            }
            for group in all.all_others() {
                group.host.count_bytes(0);
                inactive.remove(&group.id());
            }
            for (id, group) in lock(&all.groups).as_mut()?.extract_if(.., |_, group| group.is_removed()) {
                group.host.count_bytes(0);
                inactive.insert(id, Some(group.is_stopping.clone()));
            }
            for (id, is_stopping) in inactive.extract_if(.., |id, _| current.is_group_closed(*id)) {
                let host = all.host(Bytes::new(), id, Shard::ONLY);
                tasks::spawn(async move {
                    if let Some(is_stopping) = is_stopping {
                        is_stopping.closed().await;
                    }
                    if let Err(error) = lifecycle::remove_closed(host).await {
                        log::warn!("cannot remove the records of a former transactional bucket: {error}");
                    }
                });
            }
        }
        presence.changed().await.ok()?;
    }
}
