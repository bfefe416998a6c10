//! All groups of a node.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use kv_core::id::{Partition, StoreId};
use kv_core::request::Failure;
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::actors::coordinator::messages::OrderedCall;
use kv_node::groups::{BackupSource, GroupFault, Groups, Pending, Responder, Services};
use kv_node::runtime::env::Moment;
use kv_node::runtime::tasks;
use kv_wire::group::GroupReport;
use kv_wire::list::{ListPage, ListRequest};
use tokio::time::timeout;

use crate::group::Group;
use crate::host::{Host, Shared};
use crate::message::{Envelope, decode, encode};
use crate::raft::storage::stored_groups;
use crate::state::RedisSteps;
use crate::state::native::Step;
use crate::{backup, health, lifecycle, supervisor};

/// Monitoring must also work while the cluster is impaired.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Transactions {
    services: Arc<Services>,
    shared: Arc<Shared>,
    redis: RedisSteps,
    /// By ID. `None` once the node is stopping.
    groups: Mutex<Option<BTreeMap<u64, Arc<Group>>>>,
}

impl Transactions {
    /// Starts the groups of the ring, and follows its changes. `redis` runs the steps of Redis clients.
    pub fn start(services: Arc<Services>, redis: RedisSteps) -> Arc<Transactions> {
        let all =
            Arc::new(Transactions { services, shared: Arc::default(), redis, groups: Some(BTreeMap::new()).into() });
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
        let groups = self.all();
        groups.iter().for_each(|group| _ = group.is_stopping.send_replace(true));
        let patience = Duration::from_millis(self.services.node.config.node.timing.drain_timeout_ms);
        if timeout(patience, join_all(groups.iter().map(|group| group.is_stopping.closed()))).await.is_err() {
            log::warn!("abandoning transactional buckets that are still stopping after {} ms", patience.as_millis());
        }
        let late = lock(&self.groups).take().unwrap_or_default();
        late.values().for_each(|group| _ = group.is_stopping.send_replace(true));
    }

    pub fn group(&self, bucket: &[u8]) -> Result<Arc<Group>, Failure> {
        let view = self.services.node.ring.load();
        let id = view.buckets.group(bucket).ok_or(Failure::Moved { epoch: view.ring.epoch })?.id;
        let start = || {
            let group = Arc::new(Group::new(self.host(Bytes::copy_from_slice(bucket), id), self.redis));
            let (supervised, is_stopping) = (group.clone(), group.is_stopping.subscribe());
            self.services.node.env.spawn(group.host.arbiter, move || supervisor::run(supervised, is_stopping));
            group
        };
        Ok(lock(&self.groups).as_mut().ok_or(Failure::ShuttingDown)?.entry(id).or_insert_with(start).clone())
    }

    fn host(&self, bucket: Bytes, group: u64) -> Host {
        let arbiter = group as usize % self.services.node.env.arbiters();
        Host { services: self.services.clone(), shared: self.shared.clone(), bucket, group, arbiter }
    }

    /// The groups of the current ring.
    fn all(&self) -> Vec<Arc<Group>> {
        let view = self.services.node.ring.load();
        view.buckets.groups().keys().filter_map(|bucket| self.group(bucket.as_bytes()).ok()).collect()
    }

    fn is_in_ring(&self, id: u64) -> bool {
        self.services.node.ring.load().buckets.groups().values().any(|spec| spec.id == id)
    }
}

/// Starts new groups, and removes the records of closed ones. A group that the ring merely lacks keeps its records,
/// because the coordination service may have lost it.
async fn follow_ring(all: Weak<Transactions>) -> Option<()> {
    let services = all.upgrade()?.services.clone();
    let mut presence = services.presence.clone();
    // The groups that may have records but are not running, each with the stop signal of its last supervisor.
    let mut inactive = BTreeMap::from_iter(stored_groups(&*services.engine).into_iter().map(|id| (id, None)));
    drop(services);
    loop {
        let current = presence.borrow_and_update().clone();
        if let Some(current) = current {
            let all = all.upgrade()?;
            for group in all.all() {
                inactive.remove(&group.id());
            }
            for (id, group) in lock(&all.groups).as_mut()?.extract_if(.., |id, _| !all.is_in_ring(*id)) {
                inactive.insert(id, Some(group.is_stopping.clone()));
            }
            for (id, is_stopping) in inactive.extract_if(.., |id, _| current.is_group_closed(*id)) {
                let host = all.host(Bytes::new(), id);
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
        match self.group(&ordered.call.request.operation.key().bucket) {
            Ok(group) => drop(tasks::spawn(group.answer(ordered))),
            Err(failure) => {
                ordered.call.caller.answer(ordered.call.id, self.services.node.ring.load().ring.epoch, Err(failure))
            }
        }
    }

    fn serve(&self, from: StoreId, message: Bytes, responder: Responder) {
        match decode(&message) {
            Ok(Envelope::Group { bucket, group, message }) => {
                if let Some(group) = self.group(&bucket).ok().filter(|own| own.id() == group) {
                    group.serve(from, message, responder);
                }
            }
            Ok(Envelope::CheckEmpty(bucket)) => {
                let obstacle = lifecycle::find_obstacle(self.services.clone(), bucket);
                tasks::spawn(async move { responder.send(encode(&obstacle.await)) });
            }
            Err(error) => log::warn!("ignoring a malformed message from store {from}: {error}"),
        }
    }

    fn list(&self, request: ListRequest, deadline: Moment) -> Pending<ListPage> {
        let group = self.group(&request.bucket);
        Box::pin(async move { group?.run_step(&Step::List(request), Some(deadline)).await })
    }

    fn reports(&self) -> BoxFuture<'static, Vec<GroupReport>> {
        Box::pin(join_all(self.all().into_iter().map(|group| async move {
            match timeout(REPORT_TIMEOUT, group.find_leader(group.router.known())).await {
                Ok(Some(leading)) => leading.report,
                _ => GroupReport { bucket: group.host.name(), ..GroupReport::default() },
            }
        })))
    }

    fn faults(&self) -> BoxFuture<'static, BTreeSet<GroupFault>> {
        let checks = join_all(self.all().into_iter().map(|group| async move { health::faults(&group).await }));
        Box::pin(async { checks.await.into_iter().flatten().collect() })
    }

    fn own_reports(&self) -> Vec<GroupReport> {
        self.all().iter().filter_map(|group| Some(group.leading()?.report)).collect()
    }

    fn check_empty(&self, bucket: Bytes) -> Pending<()> {
        Box::pin(lifecycle::check_empty(self.services.clone(), bucket))
    }

    fn snapshot(&self, bucket: Bytes) -> Pending<Arc<dyn BackupSource>> {
        let group = self.group(&bucket);
        Box::pin(async move { backup::open(group?).await })
    }

    fn has_keys(&self) -> bool {
        self.all().iter().filter_map(|group| group.replica()).any(|replica| replica.machine.header().totals.keys > 0)
    }

    fn has_moved(&self, partition: Option<Partition>) -> bool {
        let has_moved =
            |group: &Arc<Group>| partition.is_some_and(|other| other != group.host.home()) || group.has_moved();
        lock(&self.groups).is_some() && self.all().iter().all(has_moved)
    }
}
