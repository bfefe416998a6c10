//! The leader of one term. Its `request_loop` executes requests, and their `replies` wait for the commit of their
//! batch. One batch is in flight at a time, while the next one executes.

mod confirmation;
mod lease;
pub mod lockstep;
mod prefetch;
mod publishing;
mod replies;
mod request_loop;
mod searches;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use kv_core::id::StoreId;
use kv_node::groups::Responder;
use kv_node::redis::Feature;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use self::lease::ReadLease;
use self::replies::applied_index;
use crate::host::Host;
use crate::message::{Executed, LeaderTerm, Response, encode};
use crate::raft::RaftReplica;
use crate::state::{self, Executor, Input, LeaderJob, LeaderRequest, Outcome, Settings};

pub enum ResponseChannel {
    Local(oneshot::Sender<Response>),
    Remote(Responder),
}

/// Dropping it tells the origin that the outcome is unknown.
pub struct Requester {
    pub channel: ResponseChannel,
    pub wants_holders: bool,
    /// The origin, if it may get [`Response::Unconfirmed`].
    pub confirming_origin: Option<StoreId>,
    /// The origin of a request that may block and then consume an element.
    pub blocked_origin: Option<(Arc<Host>, StoreId)>,
}

impl Requester {
    pub fn respond(self, response: Response) {
        match self.channel {
            ResponseChannel::Local(sender) => drop(sender.send(response)),
            ResponseChannel::Remote(responder) => responder.send(encode(&response)),
        }
    }
}

impl state::Requester for Requester {
    fn is_closed(&self) -> bool {
        // The incoming link outlasts a dead node by seconds. An origin that still runs sends its request again.
        if self.blocked_origin.as_ref().is_some_and(|(host, origin)| !host.is_reachable(*origin)) {
            return true;
        }
        match &self.channel {
            ResponseChannel::Local(sender) => sender.is_closed(),
            ResponseChannel::Remote(responder) => responder.is_closed(),
        }
    }
}

/// The handle of one term's loop.
pub struct Leader {
    pub route: LeaderTerm,
    replica: Arc<RaftReplica>,
    /// Each origin limits the bytes that it has in flight.
    jobs: mpsc::UnboundedSender<LeaderJob<Requester>>,
    /// The loop owns it, so that its blocked requests end with the loop. Lock it only with the machine's `turn`.
    executor: OnceLock<Weak<Mutex<Executor<Requester>>>>,
    pub lease: Arc<ReadLease>,
    /// While it is false, the loop finishes what has been executed and refuses the rest.
    pub is_serving: watch::Sender<bool>,
    /// Whether the loop has finished that.
    pub is_drained: AtomicBool,
    pub is_disk_full: AtomicBool,
    /// Once it is set, the loop proposes nothing more. See [`crate::read_only`].
    pub is_read_only: AtomicBool,
    /// As of the last run with a quota.
    pub next_rank_ms: std::sync::Mutex<Option<u64>>,
}

impl Leader {
    /// Returns the handle and the loop, which ends if the term is lost.
    pub fn new(
        route: LeaderTerm,
        replica: Arc<RaftReplica>,
        settings: Arc<Settings>,
    ) -> (Arc<Leader>, impl Future<Output = ()>) {
        let (jobs, receiver) = mpsc::unbounded_channel();
        let leader = Arc::new(Leader {
            route,
            lease: Arc::new(ReadLease::new(replica.clone(), route.term)),
            replica,
            jobs,
            executor: OnceLock::new(),
            is_serving: watch::Sender::new(false),
            is_drained: AtomicBool::new(false),
            is_disk_full: AtomicBool::new(false),
            is_read_only: AtomicBool::new(false),
            next_rank_ms: None.into(),
        });
        (leader.clone(), request_loop::run(leader, settings, receiver))
    }

    /// Makes an idle loop notice that the bucket's limit has changed.
    pub fn wake(&self) {
        self.is_serving.send_modify(|_| ());
    }

    pub fn submit(&self, job: LeaderJob<Requester>) {
        if let Err(unsent) = self.jobs.send(job) {
            unsent.0.requester.respond(Response::NotLeader);
        }
    }

    /// Answers a short read on the caller's event loop, if the leader has a lease and its own loop is idle. See
    /// [`Executor::read_now`].
    pub fn read_now(&self, request: &LeaderRequest) -> Option<Executed> {
        if !self.lease.check_and_renew() {
            return None;
        }
        let executor = self.executor.get()?.upgrade()?;
        let _turn = self.replica.machine.turn.try_lock().ok()?;
        let mut executor = executor.try_lock().ok()?;
        let input = self.input(&executor);
        let mut replies = None;
        let workers = self.replica.storage.host.node().env.workers();
        // The first steps count even if a later one exceeds the allowance.
        workers.try_inline(|| replies = executor.read_now(self.route.leader, request, input));
        let outcome = Outcome::Replies(replies?);
        Some(Executed { outcome, index: applied_index(&self.replica), receivers: vec![], holders: vec![] })
    }

    /// Call it after the cache has shrunk. An executor that is locked follows in its next run.
    pub fn on_smaller_cache(&self) {
        if let Some(executor) = self.executor.get().and_then(Weak::upgrade)
            && let Ok(_turn) = self.replica.machine.turn.try_lock()
            && let Ok(mut executor) = executor.try_lock()
        {
            executor.follow_cache_size();
        }
    }

    fn input(&self, executor: &Executor<Requester>) -> Input {
        let host = &self.replica.storage.host;
        let is_disk_full = self.is_disk_full.load(Ordering::Relaxed);
        Input {
            now_ms: host.now_ms(executor.time_ms()),
            is_disk_full,
            marks_flushes: host.node().redis.gate.allows(Feature::Version10),
            records_cross_slot: !is_disk_full && host.node().redis.gate.allows(Feature::Version10),
        }
    }
}
