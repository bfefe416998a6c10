//! One node's part in a shard's Raft group, shared between its supervisor, its clients and its peers' messages.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use kv_config::EngineKind;
use kv_core::id::{Epoch, StoreId};
use kv_core::mutant;
use kv_core::request::Failure;
use kv_core::shard::{Shard, SlotRange};
use kv_core::sync::lock;
use kv_node::groups::Responder;
use kv_node::runtime::env::{Moment, now};
use kv_node::runtime::tasks;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::abort_record::AbortRecord;
use crate::databases::PLACEHOLDER_ID;
use crate::host::Host;
use crate::leader::{Leader, Requester, ResponseChannel};
use crate::leadership::HEARTBEAT_INTERVAL;
use crate::message::{Heartbeat, LeaderTerm, Leading, Message, RaftMessage, ReplicaStatus, Response, Status, encode};
use crate::raft::types::ReplicaId;
use crate::raft::{LogFault, RaftReplica};
use crate::resharding::heartbeat::CopierHeartbeat;
use crate::resharding::survey::CopyProgress;
use crate::service::Transactions;
use crate::shard_client::ShardClient;
use crate::state::{
    Counters, Header, Language, LeaderJob, LeaderRequest, ReadOnlyExecutor, RedisSteps, Settings, WaitMode,
};
use crate::succession::HandoverTimer;
use crate::{relay, repair};

const LEADER_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);

/// Every node has one for each shard of each transactional bucket, whether or not it holds a replica.
pub struct Group {
    pub(crate) host: Arc<Host>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) client: ShardClient,
    pub(crate) local: Mutex<Local>,
    pub(crate) read_only_executor: Arc<tokio::sync::Mutex<ReadOnlyExecutor>>,
    /// The supervisor holds a receiver until it has stopped.
    pub(crate) is_stopping: watch::Sender<bool>,
}

#[derive(Default)]
pub(crate) struct Local {
    /// Whether `stored` and `replica` reflect the disk yet.
    pub is_loaded: bool,
    /// The generation and ID of the replica on this disk.
    pub stored: Option<(u32, ReplicaId)>,
    /// That replica, unless it is too damaged to run.
    pub replica: Option<Arc<RaftReplica>>,
    /// Whether it has stopped for good, and is about to be retired.
    pub is_excluded: bool,
    /// Of the last replica. A founder that has discarded its replica must not start again with an empty log.
    pub last_generation: Option<u32>,
    /// See [`RecoveryStatus::retired`](crate::message::RecoveryStatus::retired).
    pub retired: Option<ReplicaStatus>,
    /// Whether the disk still has records of retired or discarded replicas.
    pub has_former_replicas: bool,
    /// The start of the recovery that this node has found to need an operator.
    pub blocked_since: Option<Epoch>,
    /// The last message from a leader.
    pub heard: Option<(LeaderTerm, Moment)>,
    /// See [`Heartbeat::purged`].
    pub purged: Option<u64>,
    pub handover_timer: HandoverTimer,
    /// The sender of a [`RaftMessage::StandIn`], until this replica has won the election.
    pub stands_in_for: Option<StoreId>,
    /// The last replica that could reach the leader while this node could not.
    pub relay: Option<StoreId>,
    /// See [`Group::initial_version`].
    pub initial_version: Option<u64>,
    /// The last heartbeat of any node's copier, and the progress of this node's.
    pub copier: Option<(CopierHeartbeat, Moment)>,
    pub copy_progress: Option<CopyProgress>,
    leader: Option<(Arc<Leader>, Leading)>,
}

impl Group {
    pub(crate) fn new(host: Host, slots: SlotRange, redis: RedisSteps) -> Group {
        let (config, began) = (&host.node().config.node, now());
        let has_files = host.group != PLACEHOLDER_ID
            && host.node().env.has_threads()
            && config.storage.engine != EngineKind::Memory;
        let settings = Arc::new(Settings {
            bucket: host.bucket.clone(),
            group: host.group,
            shard: host.shard,
            slots,
            counters: Counters::default(),
            cancellations: Default::default(),
            node: config.id,
            partitions: host.node().ring.load().ring.partitions(),
            limits: host.node().config.limits(true),
            bytes_max: config.limits.message_bytes_max as usize / 4,
            script_time_max: config.timing.request_timeout(),
            replay: host.shared.replay.clone(),
            stopwatch: Box::new(move || began.elapsed()),
            task_monitor: has_files.then(|| Box::new(AbortRecord::new(&config.data_dir, host.group)) as _),
            redis,
            interpret: host.services.interpret(),
        });
        let client = ShardClient::new(host.shard.share_of(settings.bytes_max));
        Group {
            host: Arc::new(host),
            settings,
            client,
            local: Mutex::default(),
            read_only_executor: Arc::default(),
            is_stopping: watch::Sender::new(false),
        }
    }

    pub fn id(&self) -> u64 {
        self.host.group
    }

    pub fn shard(&self) -> Shard {
        self.host.shard
    }

    /// Whether the bucket has become ordinary, or has other shards by now.
    pub fn is_closed(&self) -> bool {
        self.host.serving_spec_in(&self.host.node().ring.load()).is_none()
    }

    /// A closed group can still answer retries until then.
    pub(crate) fn is_removed(&self) -> bool {
        self.host.spec_in(&self.host.node().ring.load()).is_none()
    }

    /// The bucket's shards, if `failure` is this one's refusal because they have replaced it.
    pub(crate) fn successors(&self, failure: &Failure) -> Option<Vec<Arc<Group>>> {
        if !matches!(failure, Failure::Moved { .. }) {
            return None;
        }
        let shards = Transactions::of(self.host.node()).ok()?.shards(&self.host.bucket).ok()?;
        (shards.len() != usize::from(self.shard().count)).then_some(shards)
    }

    /// The replica, if it may take part in Raft.
    pub(crate) fn replica(&self) -> Option<Arc<RaftReplica>> {
        lock(&self.local).replica.clone().filter(|replica| self.host.is_current(replica.generation))
    }

    pub(crate) fn set_leader(&self, leader: Option<(Arc<Leader>, Leading)>) {
        let route = leader.as_ref().filter(|(_, leading)| leading.is_serving).map(|(leader, _)| leader.route);
        let version = if leader.is_some() { self.applied_version() } else { None };
        {
            let mut local = lock(&self.local);
            local.initial_version = local.initial_version.or(version.map(|(version, _)| version));
            local.leader = leader;
        }
        if let Some(route) = route {
            self.client.tracker.learn(route);
        }
    }

    pub(crate) fn leader(&self) -> Option<Arc<Leader>> {
        lock(&self.local).leader.as_ref().map(|(leader, _)| leader.clone())
    }

    pub(crate) fn leading(&self) -> Option<Leading> {
        self.leading_in_term().or_else(|| self.leading_without_term())
    }

    fn leading_in_term(&self) -> Option<Leading> {
        let Local { leader, replica, .. } = &*lock(&self.local);
        let (mut leading, Header { totals, evicted, .. }) =
            (leader.as_ref()?.1.clone(), replica.as_ref()?.machine.header());
        // A client expects these to include its last write, while the rest is from the last tick.
        (leading.report.keys, leading.report.expiring, leading.report.bytes) =
            (totals.keys, totals.expiring, totals.bytes);
        leading.report.evicted = evicted;
        Some(leading)
    }

    /// A lower bound on the steps that have ever used several hash slots.
    pub(crate) fn cross_slot_count(&self) -> u64 {
        let recorded = self.replica().map_or(0, |replica| replica.machine.header().cross_slot);
        recorded.max(self.settings.counters.cross_slot.load(Ordering::Relaxed))
    }

    /// See [`ReplicaStatus::leader`].
    pub(crate) fn live_leader(&self, replica: &RaftReplica) -> Option<StoreId> {
        let local = lock(&self.local);
        let heard = local.heard.filter(|(route, at)| {
            (route.generation, route.term) >= (replica.generation, replica.term())
                && at.elapsed() < LEADER_TIMEOUT
                && self.host.is_reachable(route.leader)
        });
        local.leader.as_ref().map(|_| replica.id.store).or(heard.map(|(route, _)| route.leader))
    }

    /// `None` on a node without a replica.
    pub(crate) fn heard_leader(&self) -> Option<StoreId> {
        self.live_leader(&*self.replica()?)
    }

    pub(crate) fn replica_status(&self) -> Option<ReplicaStatus> {
        let is_damaged = self.is_damaged();
        let (status, replica) = {
            let Local { stored, replica, .. } = &*lock(&self.local);
            let (generation, id) = (*stored)?;
            (ReplicaStatus { id, generation, is_damaged, ..ReplicaStatus::default() }, replica.clone())
        };
        let Some(replica) = replica else { return Some(status) };
        let gate = &self.host.services.gate;
        Some(ReplicaStatus {
            is_running: true,
            is_stalled: replica.storage.is_stalled(),
            is_full: !gate.is_open() && !gate.has_failed(),
            is_exhausted: gate.is_exhausted(),
            term: replica.term(),
            last_log: replica.log.last(),
            applied: replica.machine.applied(),
            leader: self.live_leader(&replica),
            reachable_voters: replica.membership().voter_ids().filter(|id| self.host.is_reachable(id.store)).count(),
            voters: replica.voters(),
            ..status
        })
    }

    pub(crate) fn status(&self) -> Status {
        let epoch = lock(&self.local).is_loaded.then(|| self.host.node().ring.load().ring.epoch);
        // A replica is in both fields while it is being retired, so this order cannot miss it.
        let replica = self.replica_status();
        let recovery = Some(self.recovery_status());
        Status { store: self.host.store(), epoch, replica, leading: self.leading(), recovery }
    }

    /// Asks the stores that may lead, and then those that they name. Leaders before `known` are skipped.
    pub(crate) async fn find_leader(&self, known: LeaderTerm) -> Option<Leading> {
        let is_recent = |leading: &Leading| leading.route >= known;
        if let Some(own) = self.leading().filter(is_recent) {
            return Some(own);
        }
        let slice = self.host.slice();
        let heard = lock(&self.local).heard.map(|(route, _)| route.leader);
        let mut asked = BTreeSet::from_iter(slice.named().copied().chain(heard).chain([known.leader]));
        let mut statuses = self.host.statuses(asked.clone());
        while let Some(status) = statuses.next().await {
            let Some(Status { store, leading, replica, .. }) = status else { continue };
            if let Some(leading) = leading.filter(is_recent) {
                return Some(leading);
            }
            let Some(ReplicaStatus { leader: Some(named), generation, term, .. }) = replica else { continue };
            // That leader follows an earlier one, so the replicas have returned to snapshots.
            if store == known.leader && (LeaderTerm { generation, term, leader: named }) < known {
                self.client.tracker.forget(known);
                lock(&self.local).heard.take_if(|(route, _)| *route == known);
            }
            if !self.host.is_reachable(named) && self.host.is_reachable(store) {
                lock(&self.local).relay = Some(store);
                statuses.push(self.host.ask_status(store, Message::StatusOf(named)));
            } else if asked.insert(named) {
                statuses.extend(self.host.statuses([named].into()));
            }
        }
        None
    }

    /// Whether this store's part in moving the group to the ring's voters is done.
    pub(crate) fn has_moved(&self) -> bool {
        let targets = BTreeSet::from_iter(self.host.targets());
        if !targets.contains(&self.host.store()) {
            let local = lock(&self.local);
            return local.is_loaded && local.stored.is_none() && local.retired.is_none() && !local.has_former_replicas;
        }
        self.replica().is_some_and(|replica| match &replica.machine.membership().membership().get_joint_config()[..] {
            [voters] => voters.contains(&replica.id) && voters.iter().map(|id| id.store).eq(targets),
            _ => false,
        })
    }

    pub(crate) fn execute(&self, route: LeaderTerm, origin: StoreId, request: LeaderRequest, channel: ResponseChannel) {
        if request.mode == WaitMode::Cancel && request.language == Language::Redis {
            self.settings.cancellations.record(origin, request.slot, request.attempt);
        }
        // An origin that cannot confirm the leadership sends the request again.
        let may_confirm = matches!(channel, ResponseChannel::Remote(_))
            && request.attempt.retry == 0
            && request.mode == WaitMode::Run
            && request.language != Language::Poll;
        let wants_holders = request.language == Language::Native;
        let may_pop =
            request.mode == WaitMode::Wait && request.language != Language::Poll && !mutant!(PopForUnreachableNode);
        let blocked_origin = may_pop.then(|| (self.host.clone(), origin));
        let requester =
            Requester { channel, wants_holders, blocked_origin, confirming_origin: may_confirm.then_some(origin) };
        match &lock(&self.local).leader {
            Some((leader, _)) if leader.route == route => leader.submit(LeaderJob { origin, request, requester }),
            _ => requester.respond(Response::NotLeader),
        }
    }

    pub(crate) fn serve(self: &Arc<Group>, from: StoreId, message: Message, responder: Responder) {
        match message {
            Message::Execute(route, request) => self.execute(route, from, request, ResponseChannel::Remote(responder)),
            Message::ExecuteFor(origin, route, request) => {
                self.execute(route, origin, request, ResponseChannel::Remote(responder))
            }
            Message::Relay(route, request) => {
                tasks::spawn(relay::execute(self.host.clone(), from, route, request, responder));
            }
            Message::StatusOf(store) => {
                let status = self.host.ask_status(store, Message::Status(None));
                tasks::spawn(async move {
                    if let Some(status) = status.await {
                        responder.send(encode(&Response::Status(status.into())));
                    }
                });
            }
            Message::ReadRange(request) => {
                let group = self.clone();
                tasks::spawn(async move {
                    if let Some(range) = repair::read_range(&group, *request).await {
                        responder.send(encode(&Response::Range(range)));
                    }
                });
            }
            Message::ExecuteReadOnly { request, is_read, is_ordered } => {
                let group = self.clone();
                tasks::spawn(async move {
                    if let Some(executed) = group.execute_read_only(from, request, is_read, is_ordered).await {
                        responder.send(encode(&Response::Executed(executed)));
                    }
                });
            }
            Message::Copying(heartbeat) => self.on_copier_heartbeat(heartbeat),
            Message::Status(heartbeat) => {
                heartbeat.into_iter().for_each(|heartbeat| self.on_heartbeat(heartbeat));
                responder.send(encode(&Response::Status(self.status().into())));
            }
            Message::Raft(generation, id, message) => {
                let Some(replica) = self.replica().filter(|own| (own.generation, own.id) == (generation, id)) else {
                    return;
                };
                // Only the node's ring can tell a recovered cluster that this child has served, so its writes must not
                // arrive before that ring.
                if self.host.awaits_swap() && message.has_open_state() {
                    tasks::spawn(self.clone().serve_after_swap(
                        from,
                        Message::Raft(generation, id, message),
                        responder,
                    ));
                    return;
                }
                // The first append of a term may arrive before its first heartbeat.
                if let RaftMessage::Append(append) = &*message {
                    let (route, mut local) =
                        (LeaderTerm { generation, term: append.vote.leader_id.term, leader: from }, lock(&self.local));
                    local.heard = local.heard.filter(|(heard, _)| *heard >= route).or_else(|| Some((route, now())));
                } else if let RaftMessage::StandIn(_) = *message {
                    lock(&self.local).stands_in_for = Some(from);
                }
                if let Some(response) = replica.try_handle(&message) {
                    return responder.send(encode(&response));
                }
                // The leader uses a link of the group's event loop, unless the nodes have different numbers of them.
                tasks::spawn(async move {
                    if let Some(response) = replica.handle(*message).await {
                        responder.send(encode(&response));
                    }
                });
            }
        }
    }

    /// Drops the message if the swap does not arrive soon. The leader then sends it again.
    async fn serve_after_swap(self: Arc<Group>, from: StoreId, message: Message, responder: Responder) {
        let mut presence = self.host.services.presence.clone();
        let swap = async { presence.wait_for(|_| !self.host.awaits_swap()).await.is_ok() };
        if timeout(HEARTBEAT_INTERVAL, swap).await == Ok(true) {
            self.serve(from, message, responder);
        }
    }

    fn on_heartbeat(&self, Heartbeat { route, purged, reverted }: Heartbeat) {
        let mut local = lock(&self.local);
        if local.heard.is_none_or(|(heard, _)| heard <= route) {
            (local.heard, local.purged) = (Some((route, now())), purged);
        }
        if let Some(replica) = local.replica.as_ref().filter(|replica| Some(replica.id) == reverted) {
            replica.log_fault.get_or_init(|| LogFault::Reverted);
        }
    }
}
