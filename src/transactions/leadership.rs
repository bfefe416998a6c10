//! What a leader does besides serving requests: heartbeats, membership changes, log truncation and handover.

mod full_disks;
mod handover;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_core::election::is_majority;
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use kv_wire::group::GroupReport;
use openraft::{ChangeMembers, EmptyNode, LogIdOptionExt};

use crate::budgets::Share;
use crate::group::Group;
use crate::history::retention::{FULL_DISK_BYTES_MAX, TruncationLimit};
use crate::host::{STATUS_TIMEOUT, Task};
use crate::leader::Leader;
use crate::membership::{Change, Observed, Situation, Voters};
use crate::message::{Heartbeat, LeaderTerm, Leading, Message, ReplicaStatus, Response};
use crate::raft::RaftReplica;
use crate::raft::types::ReplicaId;
use crate::reports::RateMeter;

/// While all is well. A follower notices a dead leader sooner, because its link fails.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// For this long after a change, the leader asks its peers at every tick.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// A replica has caught up if it has what was applied this long ago. Under load, a distant one never has everything.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// The log that all shards of a bucket keep for a node that is down. One that responds gets twice their size on top.
const RETAINED_BYTES_MAX: usize = 64 << 20;
const CATCHING_UP_BYTES_MIN: usize = 256 << 20;

/// How the leader asks its peers for their status.
#[derive(Clone, Copy, PartialEq)]
enum Poll {
    /// The request also keeps the peer from starting an election.
    WithHeartbeat,
    StatusOnly,
}

pub struct Leadership {
    group: Arc<Group>,
    replica: Arc<RaftReplica>,
    pub route: LeaderTerm,
    /// Starts once an entry of the term has been applied.
    leader: Option<(Arc<Leader>, Task)>,
    /// The last response of each peer.
    statuses: Rc<RefCell<BTreeMap<StoreId, Option<ReplicaStatus>>>>,
    /// Whether the next tick has something to act on, such as a changed status.
    has_news: Rc<Cell<bool>>,
    heartbeats: BTreeMap<StoreId, Task>,
    heartbeat_at: Moment,
    changed_at: Moment,
    change: Task,
    /// The applied index at the last tick.
    earlier_applied: Option<u64>,
    /// A replica that has this index has caught up.
    caught_up_index: Option<u64>,
    /// The next such index, and when it was the applied one.
    next_caught_up: (Option<u64>, Moment),
    cache: Share,
    load: RateMeter,
    truncation_limit: TruncationLimit,
    stands_in_for: Option<StoreId>,
    /// Whether a [read-only](crate::read_only) term should end.
    is_over: bool,
}

impl Leadership {
    pub fn new(group: Arc<Group>, replica: Arc<RaftReplica>, term: u64) -> Leadership {
        log::info!("bucket {}: this node is the leader of term {term}", group.host.name());
        let route = LeaderTerm { generation: replica.generation, term, leader: replica.id.store };
        let stands_in_for = lock(&group.local).stands_in_for.take();
        let cache = Share::new(&group.host.shared, |all| &all.caches);
        let load = RateMeter::new(&group.settings.counters.steps);
        let (leader, statuses, has_news, heartbeats, change, earlier_applied) = Default::default();
        let (heartbeat_at, changed_at, applied) = (now(), now(), replica.machine.applied().index());
        Leadership {
            group,
            replica,
            route,
            leader,
            statuses,
            has_news,
            heartbeats,
            heartbeat_at,
            changed_at,
            change,
            earlier_applied,
            caught_up_index: applied,
            next_caught_up: (applied, now()),
            cache,
            load,
            truncation_limit: TruncationLimit::default(),
            stands_in_for,
            is_over: false,
        }
    }

    pub fn is_starting(&self) -> bool {
        self.leader.is_none()
    }

    /// Whether nothing has changed for a while.
    pub fn is_idle(&self) -> bool {
        let is_settled = !self.is_starting() && !self.has_news.get() && self.changed_at.elapsed() >= SETTLING_TIME;
        is_settled && self.caught_up_index == self.replica.machine.applied().index()
    }

    /// Whether the request loop has ended, although Raft still has this term.
    pub fn has_failed(&self) -> bool {
        self.is_over || self.leader.as_ref().is_some_and(|(_, task)| !task.is_running())
    }

    pub async fn tick(&mut self) {
        let applied = self.replica.machine.applied().index();
        let is_due = now() >= self.heartbeat_at || self.changed_at.elapsed() < SETTLING_TIME;
        let is_idle = !self.has_news.take() && self.earlier_applied == applied && !self.is_starting();
        let is_idle = is_idle && !self.replica.storage.is_blocked();
        if is_due || !is_idle || !self.statuses.borrow().keys().all(|store| self.group.host.is_reachable(*store)) {
            self.update(applied, is_due).await;
        }
    }

    async fn update(&mut self, applied: Option<u64>, is_due: bool) {
        self.load.update(&self.group.settings.counters.steps);
        if self.next_caught_up.1.elapsed() >= CATCH_UP_TIME {
            (self.caught_up_index, self.next_caught_up) = (self.next_caught_up.0, (applied, now()));
        }
        let (replica, situation) = (self.replica.clone(), self.situation());
        let is_read_only = self.must_be_read_only(&situation);
        let is_connected = (is_read_only || !replica.storage.is_stalled())
            && (is_majority(&situation.voters, |id| self.group.host.is_reachable(id.store))
                || mutant!(ReadByDeposedLeader));

        if is_due && is_connected {
            self.poll_peers(&situation, Poll::WithHeartbeat);
        } else if is_due && replica.storage.is_stalled() {
            // The followers should elect another leader. If their disks have failed too, this one must learn of it,
            // because only it can serve reads then.
            self.poll_peers(&situation, Poll::StatusOnly);
        }
        // Raft's own heartbeat carries the commit index, and ends this term if a follower has a later one.
        let differs = |status: &ReplicaStatus| status.term != self.route.term || status.applied.index() < applied;
        // A Raft task that waits for the disk would queue these without a limit.
        if std::mem::replace(&mut self.earlier_applied, applied) != applied
            || is_due && !replica.storage.is_stalled() && self.statuses.borrow().values().flatten().any(differs)
        {
            replica.network.announce_commit();
            let _ = replica.raft.trigger().heartbeat().await;
        }
        if self.leader.is_none() && replica.leading_term() == Some(self.route.term) {
            let (leader, run) = Leader::new(self.route, replica.clone(), self.group.settings.clone());
            self.leader = Some((leader, Task::spawn(run)));
        }
        let Some((leader, _)) = &self.leader else { return };
        // After a recovery or the removal of damaged replicas, a majority of the voters may be too few copies.
        let has_copies = situation.voters.iter().all(|set| 2 * set.len() > self.group.host.replication());
        let is_serving = is_connected && has_copies;
        let with_room = Voters::from_iter(
            members(&situation).filter(|id| self.status(*id).is_some_and(|s| !s.is_full && !s.is_stalled)),
        );
        let others_suffice = is_majority(&situation.voters, |id| with_room.contains(id));
        let is_full = |id: ReplicaId| self.status(id).is_some_and(|status| status.is_full);
        let can_commit = is_majority(&situation.voters, |id| self.status(*id).is_some_and(|status| status.can_write()));
        for id in members(&situation) {
            let is_exhausted = self.status(id).is_some_and(|status| status.is_exhausted);
            let is_paused = others_suffice && is_full(id) || can_commit && is_exhausted;
            replica.network.peer(id, |peer| peer.paused_in = is_paused.then_some(self.route.term));
        }
        if is_read_only || leader.is_read_only.load(Ordering::Relaxed) {
            let leader = leader.clone();
            return self.update_read_only(leader, &situation, is_read_only, is_connected);
        }
        // A new leader may hear from a full replica before it hears from the others.
        let is_awaited = |store| self.group.host.is_reachable(store) && !self.statuses.borrow().contains_key(&store);
        let may_suffice = is_majority(&situation.voters, |id| with_room.contains(id) || is_awaited(id.store));
        let is_any_full = situation.voters.iter().flatten().copied().any(is_full);
        leader.is_disk_full.store(is_any_full && !may_suffice, Ordering::Relaxed);
        leader.is_serving.send_if_modified(|serves| std::mem::replace(serves, is_serving) != is_serving);
        self.group.set_leader(is_connected.then(|| (leader.clone(), self.describe(&situation, is_serving))));
        let quota = self.group.host.limit().0.map(|limit| self.group.host.quota_of(limit));
        let header = replica.machine.header();
        let is_reopened = header.is_closed && self.group.host.has_reopened_after(header.closing);
        if is_reopened || quota.is_some_and(|quota| header.totals.bytes > quota.bytes_max) {
            leader.wake();
        }

        let can_lead = |id: &ReplicaId| {
            let has_read_errors = *id == replica.id && replica.storage.has_transient_error();
            !has_read_errors
                && self.status(*id).is_some_and(|status| {
                    status.is_healthy() && !status.is_exhausted && !(others_suffice && status.is_full)
                })
        };
        let successors = Voters::from_iter(situation.voters.last().into_iter().flatten().copied().filter(can_lead));
        let is_unfit = !can_lead(&replica.id) && !successors.is_empty();
        let change = if is_unfit { Some(Change::HandOver(successors)) } else { situation.next_change() };
        // A learner with only the start of the log would outrank the retired replicas, so it must get a snapshot.
        let may_add = self.route.generation == 0 || replica.log.purged().is_some();
        let change = change.filter(|change| may_add || !matches!(change, Change::AddLearners(_)));
        let change = change.or_else(|| self.better_voters(&situation).map(Change::HandOver));
        self.has_news
            .set(change.is_some() || !is_serving || !members(&situation).all(|id| replica.matched(id) >= applied));
        self.resize_cache();
        let mut unneeded = members(&situation).filter_map(|id| self.needed_by(id)).min().unwrap_or(applied);
        let kept_bytes = self.bytes_kept_for_readers(is_any_full);
        if kept_bytes > 0 && may_add {
            unneeded = unneeded.min(self.truncation_limit.index(&replica, kept_bytes));
        }
        if let Some(copier) = self.group.live_copier() {
            unneeded = unneeded.min(copier.position.checked_sub(1));
        }
        replica.purge(unneeded).await;
        if let Some(change) = change.filter(|_| !self.change.is_running()) {
            self.begin(change).await;
        }
    }

    /// `None` unless the replica responds.
    fn status(&self, id: ReplicaId) -> Option<ReplicaStatus> {
        self.status_of(id.store).filter(|status| status.id == id)
    }

    fn status_of(&self, store: StoreId) -> Option<ReplicaStatus> {
        let status = self.statuses.borrow().get(&store).filter(|_| self.group.host.is_reachable(store))?.clone();
        status.filter(|status| status.generation == self.route.generation)
    }

    fn situation(&self) -> Situation {
        let (replica, membership) = (&self.replica, self.replica.membership());
        self.statuses.borrow_mut().insert(replica.id.store, self.group.replica_status().map(without_voters));
        let observe = |store: &StoreId| {
            let status = self.status_of(*store)?;
            let is_ready = status.is_healthy() && replica.matched(status.id) >= self.caught_up_index.max(Some(0));
            let is_damaged = status.is_damaged && !status.is_running;
            Some((*store, Observed { id: status.id, is_damaged, is_ready }))
        };
        Situation {
            own: replica.id,
            voters: replica.voters(),
            learners: membership.membership().learner_ids().collect(),
            targets: self.group.host.targets(),
            observed: self.statuses.borrow().keys().filter_map(observe).collect(),
        }
    }

    fn poll_peers(&mut self, situation: &Situation, poll: Poll) {
        self.heartbeat_at = now() + HEARTBEAT_INTERVAL;
        let stores = BTreeSet::from_iter(members(situation).map(|id| id.store).chain(situation.targets.clone()));
        self.heartbeats.retain(|_, task| task.is_running());
        self.statuses.borrow_mut().retain(|store, _| stores.contains(store));
        for store in stores.into_iter().filter(|store| *store != self.route.leader) {
            self.heartbeats.entry(store).or_insert_with(|| {
                let is_reverted =
                    |id: &ReplicaId| id.store == store && self.replica.network.peer(*id, |peer| peer.is_reverted);
                let known = members(situation).chain(situation.observed.get(&store).map(|observed| observed.id));
                let (purged, reverted) = (self.replica.log.purged(), known.into_iter().find(is_reverted));
                let heartbeat = Heartbeat { route: self.route, purged, reverted };
                let request = Message::Status((poll == Poll::WithHeartbeat).then_some(heartbeat));
                let response = self.group.host.call(store, request, STATUS_TIMEOUT);
                let statuses = self.statuses.clone();
                let has_news = self.has_news.clone();
                Task::spawn(async move {
                    let status = response.await.and_then(Response::into_status).and_then(|status| status.replica);
                    let status = status.map(without_voters);
                    if statuses.borrow_mut().insert(store, status.clone()) != Some(status) {
                        has_news.set(true);
                    }
                })
            });
        }
    }

    /// The index up to which a member lets the log be truncated. `None` if it should get a snapshot instead.
    fn needed_by(&self, id: ReplicaId) -> Option<Option<u64>> {
        let (replica, peer) = (&self.replica, self.replica.network.peer(id, |peer| *peer));
        let needed = replica.matched(id).max(peer.snapshot_index);
        let is_catching_up = peer.paused_in.is_none() && self.status(id).is_some_and(|status| status.is_healthy());
        let share = |bytes| self.group.host.shard.share_of(bytes) as u64;
        let extra =
            if is_catching_up { share(CATCHING_UP_BYTES_MIN) + 2 * replica.machine.header().totals.bytes } else { 0 };
        let is_reachable_by_log = needed.is_none() || needed >= replica.log.purged();
        (is_reachable_by_log && replica.log_bytes_from(needed.unwrap_or(0)) <= share(RETAINED_BYTES_MAX) + extra)
            .then_some(needed)
    }

    /// See [`crate::history`].
    fn bytes_kept_for_readers(&self, is_any_disk_full: bool) -> u64 {
        let host = &self.group.host;
        let bytes = host.shared.log_retention.bytes(host.node().env.wall_ms());
        let bytes = if is_any_disk_full { bytes.min(FULL_DISK_BYTES_MAX) } else { bytes };
        bytes.div_ceil(host.shard.count.into())
    }

    fn resize_cache(&mut self) {
        let host = &self.group.host;
        let is_used = self.replica.machine.header().version > 0;
        self.cache.set_active(is_used);
        let budget = host.node().config.node.storage.records_bytes() as usize;
        self.set_cache_bytes(if is_used { host.shared.cache_bytes(budget) } else { 0 });
    }

    fn set_cache_bytes(&self, bytes: usize) {
        let Some(removed) = self.replica.machine.layers.lock().resize_cache(bytes) else { return };
        if let Some((leader, _)) = &self.leader {
            leader.on_smaller_cache();
        }
        if self.group.host.node().env.has_threads()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn_blocking(move || drop(removed));
        }
    }

    fn describe(&self, situation: &Situation, is_serving: bool) -> Leading {
        let (host, replica) = (&self.group.host, &self.replica);
        let applied = replica.machine.applied();
        let lag = |id| applied.next_index().saturating_sub(replica.matched(id).map_or(0, |matched| matched + 1));
        let is_ready = |id: &&ReplicaId| situation.is_ready(id);
        let report = GroupReport {
            bucket: host.bucket_name(),
            leader: Some(host.node().config.node.id),
            term: self.route.term,
            voters: situation.voters.iter().map(|set| set.iter().filter(is_ready).count() as u64).min().unwrap_or(0),
            replicas: host.replication() as u64,
            lag: members(situation).map(lag).max().unwrap_or(0),
            log_bytes: replica.log_bytes_from(0),
            ..GroupReport::default()
        };
        let members = members(situation).chain(replica.machine.membership().nodes().map(|(id, _)| *id)).collect();
        let commands_per_s = Some(self.load.per_second());
        Leading { route: self.route, is_serving, members, applied, report, commands_per_s, is_read_only: false }
    }

    async fn begin(&mut self, change: Change) {
        let host = &self.group.host;
        let nodes = |ids: &Voters| Vec::from_iter(ids.iter().map(|id| host.node_of(id.store).0));
        let (what, change) = match change {
            Change::HandOver(successors) => return self.hand_over(|id| successors.contains(id)).await,
            Change::AddLearners(ids) => (
                format!("adding learners {:?}", nodes(&ids)),
                ChangeMembers::AddNodes(ids.into_iter().map(|id| (id, EmptyNode {})).collect()),
            ),
            Change::RemoveLearners(ids) => {
                (format!("removing learners {:?}", nodes(&ids)), ChangeMembers::RemoveNodes(ids))
            }
            Change::SetVoters(ids) => {
                debug_assert!(ids.contains(&self.replica.id), "a leader must hand over before it is removed");
                (format!("changing the voters to {:?}", nodes(&ids)), ChangeMembers::ReplaceAllVoters(ids))
            }
        };
        log::info!("bucket {}: {what}", host.name());
        let raft = self.replica.raft.clone();
        self.changed_at = now();
        // After an error, the next tick or the next leader decides again.
        self.change = Task::spawn(async move { drop(raft.change_membership(change, false).await) });
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        self.group.set_leader(None);
        // The uncommitted layers are dropped with the next batch or term, because a script may still be using them.
        self.set_cache_bytes(0);
    }
}

fn members(situation: &Situation) -> impl Iterator<Item = ReplicaId> {
    situation.voters.iter().flatten().chain(&situation.learners).copied()
}

/// Makes a status cheap to clone.
fn without_voters(status: ReplicaStatus) -> ReplicaStatus {
    ReplicaStatus { voters: vec![], ..status }
}
