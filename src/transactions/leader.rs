//! The request loop of a leader. One batch is in flight at a time, while the next one executes.

mod confirmation;
mod lease;
mod prefetch;
mod publishing;
mod replies;
pub mod rounds;
mod searches;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use kv_core::id::StoreId;
use kv_core::shard::Shard;
use kv_core::sync::lock;
use kv_node::groups::Responder;
use kv_node::redis::Feature;
use kv_node::runtime::env::now;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::sleep;

use self::lease::ReadLease;
use self::prefetch::Prefetcher;
use self::replies::{PendingReplies, applied_index};
use crate::databases::initial_events;
use crate::host::{Host, Task};
use crate::message::{Executed, Response, Route, encode};
use crate::quota;
use crate::raft::Replica;
use crate::state::{self, Executor, Input, Job, Outcome, Request, Settings};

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
    /// The origin of a request that may block and then consume an element.
    pub blocked_origin: Option<(Arc<Host>, StoreId)>,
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
        // The incoming link outlasts a dead node by seconds. An origin that still runs sends its request again.
        if self.blocked_origin.as_ref().is_some_and(|(host, origin)| !host.is_reachable(*origin)) {
            return true;
        }
        match &self.channel {
            Channel::Local(sender) => sender.is_closed(),
            Channel::Remote(responder) => responder.is_closed(),
        }
    }
}

/// The handle of one term's loop.
pub struct Leader {
    pub route: Route,
    replica: Arc<Replica>,
    /// Each origin limits the bytes that it has in flight.
    jobs: mpsc::UnboundedSender<Job<Requester>>,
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
        route: Route,
        replica: Arc<Replica>,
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
        (leader.clone(), leader.run(settings, receiver))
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

    /// Answers a short read on the caller's event loop, if the leader has a lease and its own loop is idle. See
    /// [`Executor::read_now`].
    pub fn read_now(&self, request: &Request) -> Option<Executed> {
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

    fn input(&self, executor: &Executor<Requester>) -> Input {
        let host = &self.replica.storage.host;
        Input {
            now_ms: host.now_ms(executor.time_ms()),
            is_disk_full: self.is_disk_full.load(Ordering::Relaxed),
            has_older_nodes: !host.node().redis.gate.allows(Feature::Version6),
            allows_version_8: host.node().redis.gate.allows(Feature::Version8),
        }
    }

    async fn run(self: Arc<Leader>, settings: Arc<Settings>, mut jobs: mpsc::UnboundedReceiver<Job<Requester>>) {
        let term = self.route.term;
        let replica = &self.replica;
        let host = &replica.storage.host;
        let machine = &replica.machine;
        let shared_executor = {
            let _turn = machine.turn.lock().await;
            let executor = Executor::new(term, settings, machine.layers.clone(), host.random());
            machine.layers.lock().set_initial_events(initial_events(host));
            Arc::new(Mutex::new(executor))
        };
        self.executor.get_or_init(|| Arc::downgrade(&shared_executor));
        let _renewals = Task::spawn(self.lease.clone().renew_on_demand(self.is_serving.subscribe()));
        let mut pending = PendingReplies::new(self.route, replica.clone(), self.lease.clone());
        let mut prefetcher = Prefetcher::new(term);
        let mut is_serving = self.is_serving.subscribe();
        let mut needs_thread = false;
        let mut was_slow = false;
        let mut prefetched = None;
        let mut received = None;
        let mut has_new_quota = false;
        loop {
            let mut turn = machine.turn.clone().lock_owned().await;
            let mut executor = shared_executor.clone().lock_owned().await;
            if let Some(job) = prefetched.take() {
                executor.push(job);
            }
            while !has_new_quota && let Some(job) = received.take().or_else(|| jobs.try_recv().ok()) {
                prefetcher.push(job, &mut executor, replica);
            }
            prefetcher.release(&mut executor);

            let serves = *is_serving.borrow_and_update();
            let leads = machine.layers.lock().is_leading(term);
            if !serves || !leads {
                executor.drain().for_each(|job| job.requester.respond(Response::NotLeader));
            }
            if !leads {
                return;
            }

            executor.reopen_if(|closing| host.has_reopened_after(closing));
            let (limit, order) = host.limit();
            let is_shared = limit.is_some_and(|limit| limit.is_shared);
            let is_stale = !std::mem::take(&mut has_new_quota) && (host.shard != Shard::ONLY || is_shared);
            executor.set_limit(limit.filter(|_| serves).map(|limit| host.quota_of(limit)), order, is_stale);
            executor.set_overdraft(limit.filter(|_| is_shared).map(quota::overdraft));
            if executor.needs_quota() && executor.has_work() && pending.is_empty() {
                drop((executor, turn));
                Box::pin(quota::refresh(host)).await;
                has_new_quota = true;
                continue;
            }
            let input = self.input(&executor);
            // Requests must wait once the layer is twice as full, so a build leaves that room to them.
            if executor.has_index_tasks() && machine.fill(&machine.layers.lock()) >= 1.0 {
                executor.pause_index_tasks(input.now_ms);
            }
            let has_work = executor.has_work() || executor.cleanup_due_ms().is_some_and(|due| due <= input.now_ms);
            // A thread hop costs more than most batches.
            needs_thread = serves
                && has_work
                && (needs_thread || host.node().env.workers().try_inline(|| executor.run(input)).is_none());
            if needs_thread && !(was_slow && (!pending.is_empty() || executor.has_outcomes())) {
                let began = now();
                let run = move || {
                    executor.run(input);
                    (executor, turn)
                };
                (executor, turn) = host.blocking(run).await;
                needs_thread = false;
                was_slow = began.elapsed() > SLOW_RUN;
            }
            if let Some(error) = executor.read_error.take() {
                replica.storage.report_read_error(&error);
            }

            if limit.is_some() {
                *lock(&self.next_rank_ms) = executor.next_rank_ms();
                if is_shared && serves {
                    host.count_bytes(executor.bytes());
                }
            }
            if !self.is_read_only.load(Ordering::Relaxed) {
                pending.take_from(&mut executor);
            }
            self.is_drained.store(!serves && pending.is_empty(), Ordering::Relaxed);
            let may_continue = executor.has_work() && (!needs_thread && !executor.needs_quota() || pending.is_empty());
            let due_ms = executor.cleanup_due_ms().filter(|_| serves && !pending.is_committing());
            drop((executor, turn));

            let wait_ms =
                due_ms.map(|due| due.saturating_sub(input.now_ms).clamp(EXPIRY_INTERVAL_MS.0, EXPIRY_INTERVAL_MS.1));
            tokio::select! {
                biased;
                Some(continues) = pending.next() => if !continues { return },
                Some(job) = prefetcher.next() => prefetched = Some(job),
                Some(job) = jobs.recv() => received = Some(job),
                _ = is_serving.changed() => {}
                () = tokio::task::yield_now(), if may_continue => {}
                Some(()) = OptionFuture::from(wait_ms.map(|ms| sleep(Duration::from_millis(ms)))) => {}
            }
        }
    }
}
