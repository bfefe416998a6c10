//! Holds back the outcomes of requests until they are safe to release.
//!
//! Those of a batch wait for its commit. Reads wait for a confirmation of the leadership, unless the leader has a
//! lease. Each wait is a task, so it continues while a long script runs.

use std::cell::LazyCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_node::runtime::tasks;
use openraft::LogIdOptionExt;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::sleep;

use super::Requester;
use super::confirmation::Confirmer;
use super::lease::ReadLease;
use super::publishing::GroupPublisher;
use crate::message::{Executed, LeaderTerm, RaftMessage, Response};
use crate::raft::RaftReplica;
use crate::state::{Batch, BatchId, Dependency, Executor, Finished, Outcome};

/// Beyond this, further reads stay in the executor, where they count towards its open batch.
const READ_BYTES_MAX: usize = 4 << 20;
/// With this many in flight, further reads wait and share the next confirmation.
const CONFIRMATIONS_MAX: usize = 16;
/// How long a resharding may delay the next batch.
const THROTTLE_DELAY_MAX: Duration = Duration::from_millis(250);

pub(super) struct PendingReplies {
    replica: Arc<RaftReplica>,
    lease: Arc<ReadLease>,
    publisher: Rc<GroupPublisher>,
    confirmer: Rc<Confirmer>,
    commit: Option<JoinHandle<bool>>,
    /// Each task returns its share of `read_bytes`.
    confirmations: JoinSet<usize>,
    /// The reads that have seen the batch in flight. They count apart, so that a hot key delays no other read.
    dependent_reads: JoinSet<usize>,
    read_bytes: usize,
}

impl PendingReplies {
    pub fn new(route: LeaderTerm, replica: Arc<RaftReplica>, lease: Arc<ReadLease>) -> PendingReplies {
        PendingReplies {
            publisher: Rc::new(GroupPublisher::start(replica.storage.host.clone(), route, &replica.machine.header())),
            confirmer: Rc::new(Confirmer::new(route.term)),
            replica,
            lease,
            commit: None,
            confirmations: JoinSet::new(),
            dependent_reads: JoinSet::new(),
            read_bytes: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.commit.is_none() && self.confirmations.is_empty() && self.dependent_reads.is_empty()
    }

    pub fn is_committing(&self) -> bool {
        self.commit.is_some()
    }

    /// Takes the executor's reads, and its open batch unless one is in flight.
    pub fn take_from(&mut self, executor: &mut Executor<Requester>) {
        debug_assert!(
            self.replica.machine.turn.try_lock().is_err(),
            "the term must not end between a run and its seal"
        );
        let proposes = self.commit.is_none() && executor.has_changes();
        // Reads that stayed in the executor would wait for the commit of its batch.
        let takes_reads =
            self.read_bytes < READ_BYTES_MAX && (proposes || self.confirmations.len() < CONFIRMATIONS_MAX);
        if takes_reads {
            let mut reads = executor.take_reads();
            let dependent = Vec::from_iter(reads.extract_if(.., |read| read.dependency == Dependency::Proposed));
            self.answer_reads(reads);
            if !dependent.is_empty() {
                self.hold_reads(dependent, Some(executor.last_sealed()), self.lease.check_and_renew());
            }
        }
        if proposes || takes_reads && self.commit.is_none() {
            match executor.seal() {
                (Some(batch), finished) => {
                    self.lease.check_and_renew();
                    let commit = commit(self.replica.clone(), self.publisher.clone(), batch, finished);
                    self.commit = Some(spawn_local(commit));
                }
                (None, finished) => {
                    debug_assert!(!executor.has_changes(), "an outcome must not leave without its changes");
                    self.answer_reads(finished);
                }
            }
        }
    }

    /// Waits until some replies have left, and returns whether the term continues. `None` if there are none.
    pub async fn next(&mut self) -> Option<bool> {
        let read_bytes = tokio::select! {
            biased;
            Some(committed) = OptionFuture::from(self.commit.as_mut()) => {
                self.commit = None;
                return Some(committed.unwrap_or(false));
            }
            Some(bytes) = self.confirmations.join_next() => bytes,
            Some(bytes) = self.dependent_reads.join_next() => bytes,
            else => {
                debug_assert_eq!(self.read_bytes, 0, "released reads must not count towards the limit");
                return None;
            }
        };
        Some(read_bytes.map(|bytes| self.read_bytes -= bytes).is_ok())
    }

    /// `reads` must have seen only committed changes.
    fn answer_reads(&mut self, mut reads: Vec<Finished<Requester>>) {
        if reads.is_empty() {
            return;
        }
        if self.lease.check_and_renew() {
            return release(&self.replica, &self.publisher, applied_index(&self.replica), reads);
        }
        release_unconfirmed(&self.replica, &self.confirmer, &mut reads);
        if !reads.is_empty() {
            self.hold_reads(reads, None, false);
        }
    }

    /// If the confirmation or the commit of `batch` fails, the origins send the requests again.
    fn hold_reads(&mut self, reads: Vec<Finished<Requester>>, batch: Option<BatchId>, has_lease: bool) {
        let bytes = reads.iter().map(Finished::bytes).sum();
        self.read_bytes += bytes;
        let replica = self.replica.clone();
        let publisher = self.publisher.clone();
        let confirmer = self.confirmer.clone();
        let mut index = applied_index(&replica);
        let tasks = if batch.is_some() { &mut self.dependent_reads } else { &mut self.confirmations };
        tasks.spawn_local(async move {
            let mut is_valid = has_lease || mutant!(ReadByDeposedLeader) || confirmer.confirm(&replica).await;
            if is_valid && let Some(batch) = batch {
                is_valid = replica.machine.await_batch(batch).await;
                index = applied_index(&replica);
            }
            if is_valid {
                release(&replica, &publisher, index, reads);
            } else {
                // The followers of a closed group may be gone, and no later attempt would learn of the refusal.
                let refused = reads.into_iter().filter(|read| matches!(read.outcome, Outcome::Failed(_)));
                for requester in refused.filter_map(|read| read.requester) {
                    requester.respond(Response::NotLeader);
                }
            }
            bytes
        });
    }
}

pub(super) fn applied_index(replica: &RaftReplica) -> u64 {
    replica.machine.applied().index().unwrap_or(0)
}

/// Commits a batch, and then releases its outcomes. Returns whether the term continues.
async fn commit(
    replica: Arc<RaftReplica>,
    publisher: Rc<GroupPublisher>,
    mut batch: Batch,
    mut finished: Vec<Finished<Requester>>,
) -> bool {
    publisher.record(&mut batch, &finished);
    if mutant!(ReplyBeforeCommit) {
        release(&replica, &publisher, applied_index(&replica), std::mem::take(&mut finished));
    }
    if replica.machine.make_room().await.is_err() {
        return false;
    }
    let host = &replica.storage.host;
    let bytes = Batch::OVERHEAD_BYTES + batch.bytes();
    let is_closed = batch.header.is_closed;
    let round = (host.shard.count > 1).then(|| host.shared.lockstep[host.arbiter].join());
    let Some(written) = replica.raft.client_write(batch).await.ok().filter(|written| written.data) else {
        return false;
    };
    release(&replica, &publisher, written.log_id.index, finished);
    if let Some(round) = round {
        round.wait_for_others().await;
    }
    let rate = host.write_rate_max.load(Ordering::Relaxed);
    if rate > 0 && !is_closed {
        sleep(Duration::from_micros(bytes as u64 * 1_000_000 / rate).min(THROTTLE_DELAY_MAX)).await;
    }
    true
}

/// Releases the reads whose origins can confirm the leadership.
fn release_unconfirmed(replica: &RaftReplica, confirmer: &Confirmer, finished: &mut Vec<Finished<Requester>>) {
    let index = applied_index(replica);
    let holders = LazyCell::new(|| find_holders(replica, index));
    let followers = LazyCell::new(|| confirmer.sufficient_followers(replica));
    for next in std::mem::take(finished) {
        let origin = next.requester.as_ref().and_then(|requester| requester.confirming_origin);
        let origin = origin.filter(|_| next.messages.is_empty() && next.replicas == 0 && next.deferred.is_none());
        match (origin.and_then(|origin| followers.iter().find(|id| id.store == origin)), next) {
            (Some(follower), Finished { requester: Some(requester), outcome, .. }) => {
                let holders = if requester.wants_holders { holders.clone() } else { vec![] };
                let executed = Executed { outcome, index, receivers: vec![], holders };
                requester.respond(Response::Unconfirmed(*follower, executed));
            }
            (_, next) => finished.push(next),
        }
    }
}

/// The voters that are known to have the entry at `index`.
fn find_holders(replica: &RaftReplica, index: u64) -> Vec<StoreId> {
    replica.membership().voter_ids().filter(|id| replica.matched(*id) >= Some(index)).map(|id| id.store).collect()
}

fn release(replica: &Arc<RaftReplica>, publisher: &GroupPublisher, index: u64, finished: Vec<Finished<Requester>>) {
    debug_assert!(index <= applied_index(replica), "a reply must not leave before its entry is applied");
    let receivers = publisher.publish(&finished);
    let mut published = 0;
    let mut waiting = vec![];
    let holders = LazyCell::new(|| find_holders(replica, index));
    for Finished { requester, outcome, messages, replicas, deferred, .. } in finished {
        let earlier = published;
        published += messages.len();
        let Some(requester) = requester else { continue };
        if let Some(read) = deferred {
            tasks::spawn(super::searches::run(replica.clone(), requester, read));
            continue;
        }
        let holders = if requester.wants_holders { holders.clone() } else { vec![] };
        let mut executed = Executed { outcome, index, receivers: vec![], holders };
        if messages.is_empty() && replicas == 0 {
            requester.respond(Response::Executed(executed));
            continue;
        }
        let receivers = receivers.clone().filter(|_| !messages.is_empty());
        let (replicated, holders) = oneshot::channel();
        waiting.extend((replicas > 0).then_some((replicas.into(), replicated)));
        tasks::spawn(async move {
            if let Some(receivers) = receivers {
                executed.receivers = receivers.await.get(earlier..published).unwrap_or_default().to_vec();
            }
            executed.holders = holders.await.unwrap_or(executed.holders);
            requester.respond(Response::Executed(executed));
        });
    }
    if !waiting.is_empty() {
        tasks::spawn(await_replicas(replica.clone(), index, waiting));
    }
}

/// Sends each of `waiting` the voters that have applied `index`, once there are as many as it wants or as will be.
async fn await_replicas(
    replica: Arc<RaftReplica>,
    index: u64,
    mut waiting: Vec<(usize, oneshot::Sender<Vec<StoreId>>)>,
) {
    replica.network.announce_commit();
    // An error means that Raft has stopped. The followers then do not answer.
    let _ = replica.raft.trigger().heartbeat().await;
    let network = &replica.network;
    let membership = replica.membership();
    let ask = |id| async move { network.call(id, RaftMessage::AwaitApplied(index)).await.map(|_| id.store) };
    let mut responses =
        pin!(FuturesUnordered::from_iter(membership.voter_ids().filter(|id| *id != replica.id).map(ask)));
    let mut holders = vec![replica.id.store];
    while !waiting.is_empty() {
        let response = responses.next().await;
        holders.extend(response.flatten());
        for (_, sender) in waiting.extract_if(.., |(wanted, _)| *wanted <= holders.len() || response.is_none()) {
            drop(sender.send(holders.clone()));
        }
    }
}
