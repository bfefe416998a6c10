//! Passes each call of the node, and each message of a peer, to the groups that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use kv_core::collection::patch::Segment;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::recovery::StoreReport;
use kv_core::request::Failure;
use kv_core::shard::{Shard, SlotRange, Usage};
use kv_core::sync::lock;
use kv_node::actors::coordinator::messages::OrderedCall;
use kv_node::groups::{BackupSource, GroupFault, Groups, Pending, Responder, SearchUsage, SnapshotScope};
use kv_node::runtime::env::Moment;
use kv_node::runtime::tasks;
use kv_wire::group::{GroupReport, ShardReport, ShardRoute};
use kv_wire::history::{HistoryResponse, Position};
use kv_wire::index::{IndexChange, IndexDefinition, IndexReport, PausedIndex};
use kv_wire::list::{ListPage, ListRequest};
use kv_wire::resharding::{ReshardPlan, ReshardReport, ReshardRequest};
use kv_wire::restore::ImportPage;

use super::Transactions;
use crate::group::Group;
use crate::message::{Envelope, Message, Response, decode, encode};
use crate::pages::PageSteps;
use crate::state::native::NativeStep;
use crate::{backup, health, history, indexes, lifecycle, listing, usage};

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
            Ok(Envelope::AllUsage) => responder.send(encode(&usage::of_led(&self.all()))),
            Ok(Envelope::Resharding { bucket, checks_disk }) => {
                responder.send(encode(&self.node_state(&bucket, checks_disk)))
            }
            Err(error) => log::warn!("ignoring a malformed message from store {from}: {error}"),
        }
    }

    fn import(&self, page: ImportPage) -> BoxFuture<'static, Vec<usize>> {
        let mut steps = PageSteps::new(self);
        for (position, key) in page.keys.into_iter().enumerate() {
            let name = key.name.clone();
            steps.add(position, &page.bucket, &name, NativeStep::Import { key, replaces: page.replaces });
        }
        Box::pin(steps.run())
    }

    fn restore(&self, objects: &[(Key, Bytes)]) -> BoxFuture<'static, Vec<usize>> {
        let mut steps = PageSteps::new(self);
        // The segments of a collection must arrive in order.
        for (position, (key, object)) in objects.iter().enumerate().filter(|(_, it)| !Segment::is_segment(&it.1)) {
            let step = NativeStep::Restore { name: key.name.clone(), object: object.clone() };
            steps.add(position, &key.bucket, &key.name, step);
        }
        Box::pin(steps.run())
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
        let refusal = |reply: String| Failure::parse(reply.trim_start_matches("ERR "));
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
        let count = |group: Arc<Group>| (group.host.bucket_name(), group.cross_slot_count());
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

    fn drop_bucket(self: Arc<Self>, bucket: String, only_checks: bool) -> Pending<()> {
        Box::pin(async move { self.run_drop(&bucket, only_checks).await })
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
