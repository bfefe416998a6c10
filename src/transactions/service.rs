//! All groups of a node.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use kv_core::id::{Partition, StoreId};
use kv_core::recovery::StoreReport;
use kv_core::request::Failure;
use kv_core::shard::{Shard, ShardSpec, SlotRange, Usage};
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::actors::coordinator::messages::OrderedCall;
use kv_node::groups::{BackupSource, GroupFault, Groups, Pending, Responder, SearchUsage, Services, SnapshotScope};
use kv_node::redis::Feature;
use kv_node::runtime::env::Moment;
use kv_node::runtime::tasks;
use kv_wire::group::{GroupReport, ShardReport, ShardRoute};
use kv_wire::history::{HistoryResponse, Position};
use kv_wire::index::PausedIndex;
use kv_wire::index::{IndexChange, IndexDefinition, IndexReport};
use kv_wire::list::{ListPage, ListRequest};
use kv_wire::resharding::{ReshardPlan, ReshardReport, ReshardRequest};
use tokio::time::timeout;

use crate::budgets::Shared;
use crate::databases::PLACEHOLDER_ID;
use crate::group::Group;
use crate::host::{Host, Task};
use crate::message::{Envelope, Message, Response, decode, encode};
use crate::raft::storage::stored_groups;
use crate::state::RedisSteps;
use crate::{backup, health, history, indexes, lifecycle, listing, quota, supervisor, usage};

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
        // A cluster that is bootstrapped with shards must refuse older nodes even before all its members have started.
        if shard != Shard::ONLY {
            self.services.node.redis.gate.enable(Feature::Version7);
        }
        if self.services.node.ring.load().buckets.resharding(bucket).is_some() {
            self.services.node.redis.gate.enable(Feature::Version9);
        }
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
/// because the coordination service may have lost it.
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

impl Groups for Transactions {
    fn submit(&self, ordered: OrderedCall) {
        let key = ordered.call.request.operation.key();
        match self.for_request(&key.bucket, |specs| Some(Shard::of_key(specs, &key.name).index.into())) {
            Ok(group) => drop(tasks::spawn(group.answer(ordered))),
            Err(failure) => {
                ordered.call.caller.answer(ordered.call.id, self.services.node.ring.load().ring.epoch, Err(failure))
            }
        }
    }

    fn serve(&self, from: StoreId, message: Bytes, responder: Responder) {
        match decode(&message) {
            Ok(Envelope::Group { bucket, group, message }) => {
                if let Ok(group) = self.find_any(&bucket, |spec| spec.group.id == group) {
                    group.serve(from, message, responder);
                } else if matches!(message, Message::Execute(..) | Message::ExecuteFor(..) | Message::Relay(..)) {
                    responder.send(encode(&Response::NotLeader));
                }
            }
            Ok(Envelope::CheckEmpty(bucket)) => {
                let obstacle = lifecycle::find_obstacle(self.services.clone(), bucket);
                tasks::spawn(async move { responder.send(encode(&obstacle.await)) });
            }
            Ok(Envelope::ShardUsage(bucket)) => {
                responder.send(encode(&usage::of_led(&self.shards(&bucket).unwrap_or_default())))
            }
            Ok(Envelope::ShardSizes(bucket)) => {
                responder.send(encode(&usage::sizes_of_led(&self.shards(&bucket).unwrap_or_default())))
            }
            Ok(Envelope::AllUsage) => responder.send(encode(&usage::of_led(&self.all()))),
            Ok(Envelope::Resharding { bucket, checks_disk }) => {
                responder.send(encode(&self.node_state(&bucket, checks_disk)))
            }
            Err(error) => log::warn!("ignoring a malformed message from store {from}: {error}"),
        }
    }

    fn list(&self, request: ListRequest, deadline: Moment) -> Pending<ListPage> {
        let groups = self.shards(&request.bucket);
        Box::pin(async move { listing::list(groups?, request, deadline).await })
    }

    fn indexes(&self, bucket: &[u8]) -> Pending<Vec<IndexDefinition>> {
        let shards = self.shards(bucket);
        Box::pin(async move {
            match shards {
                Err(Failure::Moved { .. }) => Ok(vec![]),
                shards => Ok(indexes::definitions(&shards?).await?.list),
            }
        })
    }

    fn change_index(&self, bucket: &[u8], change: IndexChange) -> Pending<()> {
        let shards = self.shards(bucket).map_err(|failure| match failure {
            Failure::Moved { .. } => Failure::Invalid(format!(
                "an index needs a transactional bucket; run `kv-cli bucket set {} transactions=true` while it is empty",
                bucket.escape_ascii()
            )),
            other => other,
        });
        let refusal = |reply: String| Failure::Invalid(reply.trim_start_matches("ERR ").into());
        Box::pin(async move { indexes::change(&shards?, change, None).await?.map_err(refusal) })
    }

    fn index_reports(&self) -> BoxFuture<'static, Vec<IndexReport>> {
        let reports = join_all(self.buckets().into_iter().map(indexes::reports));
        Box::pin(async { reports.await.concat() })
    }

    fn reports(&self) -> BoxFuture<'static, Vec<ShardReport>> {
        Box::pin(join_all(self.all().into_iter().map(Group::report)))
    }

    fn own_totals(&self) -> BoxFuture<'static, Vec<GroupReport>> {
        let led = self.buckets().into_iter().filter(|groups| groups[0].leader().is_some());
        let reports = join_all(led.flatten().map(Group::report));
        Box::pin(async {
            GroupReport::totals(&reports.await).into_iter().filter(|total| total.leader.is_some()).collect()
        })
    }

    fn routes(&self, bucket: &[u8]) -> Vec<ShardRoute> {
        self.shards(bucket).unwrap_or_default().iter().map(|group| group.route()).collect()
    }

    fn leaders(&self, bucket: &[u8]) -> BoxFuture<'static, Vec<Option<(StoreId, Usage)>>> {
        let groups = self.shards(bucket).unwrap_or_default();
        Box::pin(async move { usage::ask_leaders(&groups).await })
    }

    fn failed_slots(&self, bucket: &[u8]) -> usize {
        let groups = self.shards(bucket).unwrap_or_default();
        let failed = groups.iter().filter(|group| group.patience_in_outage().is_some());
        failed.map(|group| usize::from(group.settings.slots.last - group.settings.slots.first) + 1).sum()
    }

    fn cross_slot_counts(&self) -> BTreeMap<String, u64> {
        let count =
            |group: Arc<Group>| (group.host.bucket_name(), group.settings.counters.cross_slot.load(Ordering::Relaxed));
        self.all().into_iter().filter(|group| group.shard() == Shard::ONLY).map(count).collect()
    }

    fn search_usage(&self) -> SearchUsage {
        let mut usage = SearchUsage::default();
        for group in self.all() {
            group.add_search_usage(&mut usage);
        }
        usage
    }

    fn paused_indexes(&self) -> Vec<PausedIndex> {
        let mut paused = vec![];
        for index in self.all().iter().flat_map(|group| group.paused_indexes()) {
            if !paused.contains(&index) {
                paused.push(index);
            }
        }
        paused
    }

    fn faults(&self) -> BoxFuture<'static, BTreeSet<GroupFault>> {
        let checks = join_all(self.all().into_iter().map(|group| async move { health::faults(&group).await }));
        Box::pin(async { checks.await.into_iter().flatten().collect() })
    }

    fn describe_replicas(&self, report: &mut StoreReport) {
        for group in self.all() {
            group.describe(report);
        }
    }

    fn survey_moving_shards(&self) -> BoxFuture<'static, Vec<StoreReport>> {
        let is_moving = self.all().iter().any(|group| group.host.slice().motion.is_some());
        let node = self.services.node.clone();
        Box::pin(async move { if is_moving { node.store_reports().await } else { vec![] } })
    }

    fn verify(&self) -> BoxFuture<'static, bool> {
        let groups = self.all();
        Box::pin(async move {
            for group in groups {
                if !group.verify().await {
                    return false;
                }
            }
            true
        })
    }

    fn own_reports(&self) -> Vec<GroupReport> {
        self.all().iter().filter_map(|group| Some(group.leading()?.report)).collect()
    }

    fn check_empty(&self, bucket: Bytes) -> Pending<()> {
        Box::pin(lifecycle::check_empty(self.services.clone(), bucket))
    }

    fn snapshot(&self, bucket: Bytes, slots: SlotRange, scope: SnapshotScope) -> Pending<Arc<dyn BackupSource>> {
        let group = if slots == SlotRange::ALL && self.services.node.ring.load().buckets.is_sharded(&bucket) {
            Err(Failure::Invalid("it has several shards; upgrade kv-cli, or start the backup again".into()))
        } else {
            self.find(&bucket, |specs| specs.iter().position(|spec| spec.slots == slots))
        };
        Box::pin(async move { backup::open(group?, scope).await })
    }

    fn keep_log(&self, bytes: u64) -> Pending<HistoryResponse> {
        let services = self.services.clone();
        let shared = self.shared.clone();
        Box::pin(async move {
            // A leader of an earlier release would truncate the logs of all replicas.
            if !services.node.redis.gate.allows(Feature::Version9) {
                return Ok(HistoryResponse::Refused(
                    "some node has not been seen to run release 0.1.7 or later".into(),
                ));
            }
            shared.log_retention.request(&services, bytes).await;
            Ok(HistoryResponse::Kept { now_ms: services.node.env.wall_ms() })
        })
    }

    fn read_batches(&self, bucket: &[u8], slots: SlotRange, after: Position) -> Pending<HistoryResponse> {
        // A retired parent still has its last batches.
        let group = self.find(bucket, |specs| specs.iter().position(|spec| spec.slots == slots));
        let group =
            group.or_else(|_| self.find_any(bucket, |spec| spec.group.id == after.group && spec.slots == slots));
        Box::pin(async move { Ok(history::batches::serve(group?, after).await) })
    }

    fn reshard(&self, request: ReshardRequest) -> Pending<ReshardPlan> {
        let all = Transactions::of(self.node());
        Box::pin(async move { all?.run_reshard(request).await })
    }

    fn reshard_reports(&self) -> BoxFuture<'static, Vec<ReshardReport>> {
        let all = Transactions::of(self.node());
        Box::pin(async move { if let Ok(all) = all { all.report_reshardings().await } else { vec![] } })
    }

    fn has_keys(&self) -> bool {
        self.all().iter().filter_map(|group| group.replica()).any(|replica| replica.machine.header().totals.keys > 0)
    }

    fn has_moved(&self, partition: Option<Partition>) -> bool {
        let has_moved = |group: &Arc<Group>| partition.is_some() && partition != group.host.home() || group.has_moved();
        lock(&self.groups).is_some() && self.all().iter().all(has_moved)
    }
}
