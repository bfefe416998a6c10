//! The request loop of a leader. One batch is in flight at a time, while the next one executes.

mod confirmation;
mod prefetch;
mod publishing;

use std::cell::LazyCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_node::groups::Responder;
use kv_node::redis::Feature;
use kv_node::runtime::env::now;
use kv_node::runtime::tasks;
use openraft::LogIdOptionExt;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use self::confirmation::Confirmer;
use self::prefetch::Prefetcher;
use self::publishing::GroupPublisher;
use crate::message::{Executed, RaftMessage, Response, Route, encode};
use crate::raft::Replica;
use crate::state::{self, Batch, Executor, Finished, Input, Job, Settings};

/// Without requests, expired keys are removed at most this often. The longer interval follows changes of the clock.
const EXPIRY_INTERVAL_MS: (u64, u64) = (100, 10_000);
/// No batch commits during a run. After a run this long, the next long one waits until all replies have been released.
const SLOW_RUN: Duration = Duration::from_millis(50);

pub enum Channel {
    Local(oneshot::Sender<Response>),
    Remote(Responder),
}

/// Dropping it tells the origin that the outcome is unknown.
pub struct Requester {
    pub channel: Channel,
    pub wants_holders: bool,
    /// The origin, if it may get [`Response::Unconfirmed`].
    pub confirming_origin: Option<StoreId>,
}

impl Requester {
    pub fn respond(self, response: Response) {
        match self.channel {
            Channel::Local(sender) => drop(sender.send(response)),
            Channel::Remote(responder) => responder.send(encode(&response)),
        }
    }
}

impl state::Requester for Requester {
    fn is_closed(&self) -> bool {
        match &self.channel {
            Channel::Local(sender) => sender.is_closed(),
            Channel::Remote(responder) => responder.is_closed(),
        }
    }
}

/// The handle of one term's loop.
pub struct Leader {
    pub route: Route,
    /// Each origin limits the bytes that it has in flight.
    jobs: mpsc::UnboundedSender<Job<Requester>>,
    /// While it is false, the loop finishes what has been executed and refuses the rest.
    pub is_serving: watch::Sender<bool>,
    /// Whether the loop has finished that.
    pub is_drained: AtomicBool,
    pub is_disk_full: AtomicBool,
}

impl Leader {
    /// Returns the handle and the loop, which ends if the term is lost.
    pub fn new(
        route: Route,
        replica: Arc<Replica>,
        settings: Arc<Settings>,
    ) -> (Arc<Leader>, impl Future<Output = ()>) {
        let ((jobs, receiver), (is_serving, is_drained, is_disk_full)) =
            (mpsc::unbounded_channel(), Default::default());
        let leader = Arc::new(Leader { route, jobs, is_serving, is_drained, is_disk_full });
        (leader.clone(), leader.run(replica, settings, receiver))
    }

    /// Makes an idle loop notice that the bucket's limit has changed.
    pub fn wake(&self) {
        self.is_serving.send_modify(|_| ());
    }

    pub fn submit(&self, job: Job<Requester>) {
        if let Err(unsent) = self.jobs.send(job) {
            unsent.0.requester.respond(Response::NotLeader);
        }
    }

    async fn run(
        self: Arc<Leader>,
        replica: Arc<Replica>,
        settings: Arc<Settings>,
        mut jobs: mpsc::UnboundedReceiver<Job<Requester>>,
    ) {
        let (term, host, machine) = (self.route.term, &replica.storage.host, &replica.machine);
        let mut executor = {
            let _turn = machine.turn.lock().await;
            Box::new(Executor::new(term, settings, machine.layers.clone(), host.random()))
        };
        let publisher = Rc::new(GroupPublisher::start(host.clone(), self.route, &machine.header()));
        let confirmer = Rc::new(Confirmer::new(term));
        let (mut is_serving, mut in_flight) = (self.is_serving.subscribe(), None::<JoinHandle<bool>>);
        let (mut needs_thread, mut was_slow, mut prefetcher) = (false, false, Prefetcher::new(term));
        loop {
            let mut turn = machine.turn.clone().lock_owned().await;
            while let Ok(job) = jobs.try_recv() {
                prefetcher.push(job, &mut executor, &replica);
            }
            prefetcher.release(&mut executor);
            let (serves, leads) = (*is_serving.borrow_and_update(), machine.layers.lock().is_leading(term));
            if !serves || !leads {
                executor.drain().for_each(|job| job.requester.respond(Response::NotLeader));
            }
            if !leads {
                return;
            }
            let (max_bytes, eviction) = host.limit();
            executor.set_limit(max_bytes.filter(|_| serves), eviction);
            let input = Input {
                now_ms: host.now_ms(executor.time_ms()),
                is_disk_full: self.is_disk_full.load(Ordering::Relaxed),
                has_older_nodes: !host.node().redis.gate.allows(Feature::Version6),
            };
            let has_work = executor.has_work() || executor.cleanup_due_ms().is_some_and(|due| due <= input.now_ms);
            // A thread hop costs more than most batches.
            needs_thread = serves
                && has_work
                && (needs_thread || host.node().env.workers().try_inline(|| executor.run(input)).is_none());
            if needs_thread && !(was_slow && (in_flight.is_some() || executor.has_outcomes())) {
                let began = now();
                let run = move || {
                    executor.run(input);
                    (executor, turn)
                };
                (executor, turn) = host.blocking(run).await;
                (needs_thread, was_slow) = (false, began.elapsed() > SLOW_RUN);
            }
            if let Some(error) = executor.read_error.take() {
                replica.storage.report_read_error(&error);
            }
            if in_flight.is_none() {
                let (batch, mut finished) = executor.seal();
                if batch.is_none() && !finished.is_empty() {
                    release_unconfirmed(&replica, &confirmer, &mut finished);
                }
                if batch.is_some() || !finished.is_empty() {
                    let commit = commit(replica.clone(), publisher.clone(), confirmer.clone(), batch, finished);
                    in_flight = Some(spawn_local(commit));
                }
            }
            self.is_drained.store(!serves && in_flight.is_none(), Ordering::Relaxed);
            let (has_work, due_ms) =
                (executor.has_work(), executor.cleanup_due_ms().filter(|_| serves && in_flight.is_none()));
            drop(turn);
            let wait_ms =
                due_ms.map(|due| due.saturating_sub(input.now_ms).clamp(EXPIRY_INTERVAL_MS.0, EXPIRY_INTERVAL_MS.1));
            let awaits_commit = needs_thread && in_flight.is_some();
            tokio::select! {
                biased;
                Some(committed) = OptionFuture::from(in_flight.as_mut()) => match committed {
                    Ok(true) => in_flight = None,
                    _ => return,
                },
                Some(job) = prefetcher.next() => executor.push(job),
                Some(job) = jobs.recv() => prefetcher.push(job, &mut executor, &replica),
                _ = is_serving.changed() => {}
                () = tokio::task::yield_now(), if has_work && !awaits_commit => {}
                Some(()) = OptionFuture::from(wait_ms.map(|ms| sleep(Duration::from_millis(ms)))) => {}
            }
        }
    }
}

/// Commits a batch, or confirms the leadership, and then releases the outcomes. Returns whether the term continues.
async fn commit(
    replica: Arc<Replica>,
    publisher: Rc<GroupPublisher>,
    confirmer: Rc<Confirmer>,
    batch: Option<Batch>,
    mut finished: Vec<Finished<Requester>>,
) -> bool {
    let applied = replica.machine.applied().index().unwrap_or(0);
    let index = match batch {
        Some(mut batch) => {
            publisher.record(&mut batch, &finished);
            if mutant!(ReplyBeforeCommit) {
                release(&replica, &publisher, applied, std::mem::take(&mut finished));
            }
            if replica.machine.make_room().await.is_err() {
                return false;
            }
            match replica.raft.client_write(batch).await {
                Ok(written) if written.data => written.log_id.index,
                _ => return false,
            }
        }
        None if mutant!(ReadByDeposedLeader) || confirmer.confirm(&replica).await => applied,
        // The origins send the requests again.
        None => return true,
    };
    release(&replica, &publisher, index, finished);
    true
}

/// Of the outcomes of a batch without changes, releases those whose origins can confirm the leadership.
fn release_unconfirmed(replica: &Replica, confirmer: &Confirmer, finished: &mut Vec<Finished<Requester>>) {
    let index = replica.machine.applied().index().unwrap_or(0);
    let holders = LazyCell::new(|| find_holders(replica, index));
    let followers = LazyCell::new(|| confirmer.sufficient_followers(replica));
    for next in std::mem::take(finished) {
        let origin = next.requester.as_ref().and_then(|requester| requester.confirming_origin);
        let origin = origin.filter(|_| next.messages.is_empty() && next.replicas == 0);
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
fn find_holders(replica: &Replica, index: u64) -> Vec<StoreId> {
    replica.membership().voter_ids().filter(|id| replica.matched(*id) >= Some(index)).map(|id| id.store).collect()
}

fn release(replica: &Arc<Replica>, publisher: &GroupPublisher, index: u64, finished: Vec<Finished<Requester>>) {
    let (receivers, mut published, mut waiting) = (publisher.publish(&finished), 0, vec![]);
    let holders = LazyCell::new(|| find_holders(replica, index));
    for Finished { requester, outcome, messages, replicas, .. } in finished {
        let earlier = published;
        published += messages.len();
        let Some(requester) = requester else { continue };
        let holders = if requester.wants_holders { holders.clone() } else { vec![] };
        let mut executed = Executed { outcome, index, receivers: vec![], holders };
        if messages.is_empty() && replicas == 0 {
            requester.respond(Response::Executed(executed));
            continue;
        }
        let receivers = receivers.clone().filter(|_| !messages.is_empty());
        let (replicated, holders) = oneshot::channel();
        waiting.extend((replicas > 0).then_some((replicas.into(), replicated)));
        spawn_local(async move {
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
async fn await_replicas(replica: Arc<Replica>, index: u64, mut waiting: Vec<(usize, oneshot::Sender<Vec<StoreId>>)>) {
    replica.network.announce_commit();
    // An error means that Raft has stopped. The followers then do not answer.
    let _ = replica.raft.trigger().heartbeat().await;
    let (network, membership) = (&replica.network, replica.membership());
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
