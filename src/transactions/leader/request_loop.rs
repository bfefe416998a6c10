//! The loop of one term. Each iteration takes the new requests, executes them, and passes their batch on.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::OptionFuture;
use kv_core::bucket::SizeLimit;
use kv_core::shard::Shard;
use kv_core::sync::lock;
use kv_node::runtime::env::now;
use kv_node::stats::Counter;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, watch};
use tokio::time::sleep;

use super::prefetch::Prefetcher;
use super::replies::PendingReplies;
use super::{Leader, Requester};
use crate::databases::initial_events;
use crate::host::{Host, Task};
use crate::message::Response;
use crate::state::{Executor, Input, LeaderJob, Settings};
use crate::{quota, transfers};

/// Without requests, expired keys are removed at most this often.
const EXPIRY_INTERVAL_MS_MIN: u64 = 100;
/// A longer sleep would miss a change of the clock.
const EXPIRY_INTERVAL_MS_MAX: u64 = 10_000;
/// No batch commits during a run. After a run this long, the next long one waits until all replies have been released.
const SLOW_RUN: Duration = Duration::from_millis(50);

struct RequestLoop<'a> {
    leader: &'a Leader,
    host: &'a Host,
    executor: Arc<Mutex<Executor<Requester>>>,
    jobs: mpsc::UnboundedReceiver<LeaderJob<Requester>>,
    prefetcher: Prefetcher,
    pending: PendingReplies,
    serving_changes: watch::Receiver<bool>,
    /// The jobs that have ended the last wait. They can be queued only under the lock.
    received: Option<LeaderJob<Requester>>,
    prefetched: Option<LeaderJob<Requester>>,
    /// The queued work has exceeded the event loop's allowance, and has not run on a worker yet.
    needs_thread: bool,
    /// Whether the last run on a worker took longer than [`SLOW_RUN`].
    was_slow: bool,
    /// The quota was refreshed for the queued jobs, and no iteration has used it yet.
    has_new_quota: bool,
    /// Ends the transfers whose locks are overdue.
    resolver: Task,
}

/// Exclusive access to the shard's state. No committed entry is applied meanwhile.
struct LockedState {
    executor: OwnedMutexGuard<Executor<Requester>>,
    _turn: OwnedMutexGuard<()>,
}

/// What ends the wait after an iteration, besides an event.
struct WakeUp {
    /// Whether queued work can run without a commit in between.
    may_continue: bool,
    /// Until keys expire or other cleanup is due.
    cleanup_delay: Option<Duration>,
}

/// Ends when the term is lost.
pub async fn run(leader: Arc<Leader>, settings: Arc<Settings>, jobs: mpsc::UnboundedReceiver<LeaderJob<Requester>>) {
    let term = leader.route.term;
    let replica = &leader.replica;
    let host = &replica.storage.host;
    let machine = &replica.machine;
    let executor = {
        let _turn = machine.turn.lock().await;
        let executor = Executor::new(term, settings, machine.layers.clone(), host.random());
        machine.layers.lock().set_initial_events(initial_events(host));
        let node = host.node().clone();
        machine.layers.lock().set_receiver_counter(Arc::new(move |kind, channel| node.count_receivers(kind, channel)));
        Arc::new(Mutex::new(executor))
    };
    leader.executor.get_or_init(|| Arc::downgrade(&executor));
    let _renewals = Task::spawn(leader.lease.clone().renew_on_demand(leader.is_serving.subscribe()));
    let mut request_loop = RequestLoop {
        leader: &leader,
        host,
        executor,
        jobs,
        pending: PendingReplies::new(leader.route, replica.clone(), leader.lease.clone()),
        prefetcher: Prefetcher::new(term),
        serving_changes: leader.is_serving.subscribe(),
        received: None,
        prefetched: None,
        needs_thread: false,
        was_slow: false,
        has_new_quota: false,
        resolver: Task::default(),
    };
    request_loop.run().await;
}

impl RequestLoop<'_> {
    async fn run(&mut self) {
        let machine = &self.leader.replica.machine;
        loop {
            // `Leader::read_now` takes the two locks in the same order.
            let turn = machine.turn.clone().lock_owned().await;
            let executor = self.executor.clone().lock_owned().await;
            let mut state = LockedState { executor, _turn: turn };
            self.queue_new_jobs(&mut state.executor);

            let is_serving = *self.serving_changes.borrow_and_update();
            let is_leading = machine.layers.lock().is_leading(self.leader.route.term);
            if !is_serving || !is_leading {
                // These have not been executed, so their origins can safely send them to the next leader.
                for job in state.executor.drain() {
                    job.requester.respond(Response::NotLeader);
                }
            }
            if !is_leading {
                return;
            }

            state.executor.reopen_if(|closing| self.host.has_reopened_after(closing));
            let limit = self.apply_limit(&mut state.executor, is_serving);
            // Nothing is in flight, so the wait for the other shards or databases delays no reply.
            if state.executor.needs_quota() && state.executor.has_work() && self.pending.is_empty() {
                drop(state);
                Box::pin(quota::refresh(self.host)).await;
                self.has_new_quota = true;
                continue;
            }

            let input = self.leader.input(&state.executor);
            self.execute_inline(&mut state.executor, input, is_serving);
            if self.needs_thread && !self.must_release_replies_first(&state.executor) {
                state = self.execute_on_worker(state, input).await;
            }
            self.report(&mut state.executor, limit, is_serving);
            self.resolve_overdue_locks(&mut state.executor);
            let wake_up = self.hand_over(&mut state.executor, input, is_serving);
            // Raft needs the lock to apply the batch for which the replies wait.
            drop(state);

            let is_leading = self.wait(wake_up).await;
            if !is_leading {
                return;
            }
        }
    }

    fn queue_new_jobs(&mut self, executor: &mut Executor<Requester>) {
        if let Some(job) = self.prefetched.take() {
            executor.push(job);
        }
        // A new quota is valid only for the jobs that were queued when it was requested.
        if !self.has_new_quota {
            while let Some(job) = self.next_job() {
                self.prefetcher.push(job, executor, &self.leader.replica);
            }
        }
        self.prefetcher.release(executor);
    }

    fn next_job(&mut self) -> Option<LeaderJob<Requester>> {
        self.received.take().or_else(|| self.jobs.try_recv().ok())
    }

    /// Gives the executor its part of the bucket's size limit, and returns the whole limit.
    fn apply_limit(&mut self, executor: &mut Executor<Requester>, is_serving: bool) -> Option<SizeLimit> {
        let (limit, order) = self.host.limit();
        // A closed shard neither evicts nor counts towards the limit.
        let limit = limit.filter(|_| !executor.is_closed());
        let is_shared = limit.is_some_and(|limit| limit.is_shared);
        // Other shards or databases may have grown since the quota was computed.
        let is_stale = !self.has_new_quota && (self.host.shard != Shard::ONLY || is_shared);
        self.has_new_quota = false;
        // A leader that is handing over must not evict.
        let quota = if is_serving { limit.map(|limit| self.host.quota_of(limit)) } else { None };
        executor.set_limit(quota, order, is_stale);
        executor.set_overdraft(if is_shared { limit.map(quota::overdraft) } else { None });
        limit
    }

    /// Runs the queued work on the event loop, because a thread hop costs more than most batches. Sets `needs_thread`
    /// if it takes too long.
    fn execute_inline(&mut self, executor: &mut Executor<Requester>, input: Input, is_serving: bool) {
        let machine = &self.leader.replica.machine;
        // Requests must wait once the layer is twice as full, so a build leaves that room to them.
        if executor.has_index_tasks() && machine.fill(&machine.layers.lock()) >= 1.0 {
            executor.pause_index_tasks(input.now_ms);
        }
        let has_work = executor.has_work() || executor.cleanup_due_ms().is_some_and(|due| due <= input.now_ms);
        if !is_serving || !has_work {
            self.needs_thread = false;
        } else if !self.needs_thread {
            let finished = self.host.node().env.workers().try_inline(|| executor.run(input));
            self.needs_thread = finished.is_none();
        }
    }

    /// See [`SLOW_RUN`].
    fn must_release_replies_first(&self, executor: &Executor<Requester>) -> bool {
        self.was_slow && (!self.pending.is_empty() || executor.has_outcomes())
    }

    async fn execute_on_worker(&mut self, mut state: LockedState, input: Input) -> LockedState {
        let began = now();
        // The worker owns the locks, so they stay held even if this loop is dropped meanwhile.
        let run = move || {
            state.executor.run(input);
            state
        };
        let state = self.host.blocking(run).await;
        self.needs_thread = false;
        self.was_slow = began.elapsed() > SLOW_RUN;
        state
    }

    /// Publishes what other tasks need to know about the run.
    fn report(&self, executor: &mut Executor<Requester>, limit: Option<SizeLimit>, is_serving: bool) {
        if let Some(error) = executor.read_error.take() {
            self.leader.replica.storage.report_read_error(&error);
        }
        if executor.expired_keys > 0 {
            self.host.node().stats.add(Counter::ExpiredKeys, std::mem::take(&mut executor.expired_keys));
        }
        if let Some(limit) = limit {
            *lock(&self.leader.next_rank_ms) = executor.next_rank_ms();
            if limit.is_shared && is_serving {
                self.host.count_bytes(executor.bytes());
            }
        }
    }

    /// While the task runs, further locks are left to a later review.
    fn resolve_overdue_locks(&mut self, executor: &mut Executor<Requester>) {
        let locks = std::mem::take(&mut executor.overdue_locks);
        if !locks.is_empty() && !self.resolver.is_running() {
            self.resolver = Task::spawn(transfers::resolve(self.host.node().clone(), locks));
        }
    }

    /// Passes the outcomes to [`PendingReplies`], which proposes their batch and releases them once it is committed.
    fn hand_over(&mut self, executor: &mut Executor<Requester>, input: Input, is_serving: bool) -> WakeUp {
        if !self.leader.is_read_only.load(Ordering::Relaxed) {
            self.pending.take_from(executor);
        }
        self.leader.is_drained.store(!is_serving && self.pending.is_empty(), Ordering::Relaxed);

        // Work that needs a thread or a quota waits for the pending replies. Trying it earlier would spin.
        let waits_for_replies = (self.needs_thread || executor.needs_quota()) && !self.pending.is_empty();
        let may_continue = executor.has_work() && !waits_for_replies;
        // The end of a commit starts another iteration anyway.
        let due_ms = if is_serving && !self.pending.is_committing() { executor.cleanup_due_ms() } else { None };
        let delay_ms = due_ms.map(|due_ms| due_ms.saturating_sub(input.now_ms));
        let delay_ms = delay_ms.map(|delay_ms| delay_ms.clamp(EXPIRY_INTERVAL_MS_MIN, EXPIRY_INTERVAL_MS_MAX));
        WakeUp { may_continue, cleanup_delay: delay_ms.map(Duration::from_millis) }
    }

    /// Returns `false` if the term is lost. Replies come first, so that a stream of requests cannot delay them.
    async fn wait(&mut self, wake_up: WakeUp) -> bool {
        debug_assert!(self.received.is_none() && self.prefetched.is_none(), "the next job would replace one");
        tokio::select! {
            biased;
            Some(is_leading) = self.pending.next() => return is_leading,
            Some(job) = self.prefetcher.next() => self.prefetched = Some(job),
            Some(job) = self.jobs.recv() => self.received = Some(job),
            _ = self.serving_changes.changed() => {}
            () = tokio::task::yield_now(), if wake_up.may_continue => {}
            Some(()) = OptionFuture::from(wake_up.cleanup_delay.map(sleep)) => {}
        }
        true
    }
}
