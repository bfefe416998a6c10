//! The replica actor, which serves reads and writes of this node's store.
//!
//! A node runs one replica per event-loop thread (arbiter), and each partition is pinned to one of them. A replica
//! reads from the engine inline, unless the disk is slow, and merges versions with [`kv_core::version`]. It collects
//! the writes of all requests in its mailbox into one batch for the [disk writer](crate::store::disk). Three rules
//! hold:
//!
//! - A write is acknowledged only once its batch is durable.
//! - A read returns only durable data, which a power loss cannot take back. A write builds on the newest version,
//!   durable or not.
//! - A reply counts towards PR and PW only if the store holds its [lease](crate::cluster::lease::Lease) when the reply
//!   is sent, and the partition [needs no repair](needs_sync).
//!
//! This file holds the actor's event loop and timers, and `requests` holds the request handlers. The state belongs
//! to these components, listed in the order in which a request meets them:
//!
//! | Type | File | Responsibility |
//! |---|---|---|
//! | `BackgroundQueue` | `background.rs` | defers maintenance requests while clients are active |
//! | `PendingReads` | `requests/reads.rs` | holds requests while another thread reads their record |
//! | `Placement` | `placement.rs` | this store's role for a partition in the current ring |
//! | `ParkedRequests` | `parking.rs` | holds requests that were routed by a newer ring |
//! | `Copies` | `copies.rs` | holds the writes of a large collection while it catches up |
//! | `HeldRequests` | `held.rs` | holds the writes of other zones during a local round, or until their base arrives |
//! | `Deltas` | `deltas.rs` | the elements that recent writes changed |
//! | `Snapshots` | `snapshots.rs` | versions of large collections that peers are fetching |
//! | `Admission` | `admission.rs` | rejects requests that are late or cannot be written |
//! | `HintStore` | `hints.rs` | hints for unreachable primaries |
//! | `RecordStore` | `records/` | records, with their cache, Merkle trees and corruption tracking |
//! | `PageWriter` | `pages.rs` | the pages of collections, as part of the `RecordStore` |
//! | `Acceptor` | `acceptor.rs` | per-key Paxos state for atomic read-modify-write |
//! | `Sweep` | `expiry.rs` | strips expired values |
//! | `ReapParticipant` | `reaping.rs` | purges tombstones |
//! | `CommitQueue` | `commit.rs` | batches writes and holds replies until they are durable |

mod acceptor;
mod admission;
mod background;
mod cache;
mod commit;
mod copies;
mod copy_task;
mod counting;
mod damage;
mod deltas;
mod exchange;
mod expiry;
mod gaps;
mod held;
mod hints;
mod listing;
mod live_listing;
mod merkle;
pub mod messages;
mod missed;
pub mod needs_sync;
mod pages;
mod parking;
mod parts;
mod placement;
mod prefetch;
pub mod reaping;
mod records;
mod requests;
mod snapshots;
#[cfg(test)]
mod tests;
mod turn;
mod walk;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
pub(crate) use cache::KeyCache;
pub(crate) use copies::VerifyPages;
pub(crate) use counting::MeasureBuckets;
pub(crate) use exchange::put;
pub(crate) use expiry::StripExpired;
pub use hints::HintGauge;
use kv_core::id::{Partition, StoreId};
use kv_core::mutant;
use kv_core::quorum::age::Judgement;
use kv_core::version::mint::Life;
use kv_core::yielding::{self, PAUSE, STEP, Shown};
use kv_storage::Batch;
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
pub(crate) use merkle::version;
pub use merkle::{Recovered, SavedTrees};
pub use missed::Missed;
pub use parts::{ReapTimes, ReplicaParts};
use rand::RngExt;
use rand::rngs::StdRng;
pub(crate) use records::page_bytes;
pub(crate) use walk::{Budget, Visited, Walk};

use self::acceptor::Acceptor;
use self::admission::Admission;
use self::background::BackgroundQueue;
use self::commit::CommitQueue;
use self::copies::Copies;
use self::deltas::Deltas;
use self::expiry::{Cursor, Sweep};
use self::held::HeldRequests;
use self::hints::HintStore;
use self::merkle::MerkleIndex;
use self::messages::{Envelope, Flushed, Halt, Question, ReplicaBatch, ReplicaSink, Settle, Unwritten};
use self::parking::ParkedRequests;
use self::placement::Placement;
use self::prefetch::Prefetch;
use self::reaping::ReapParticipant;
use self::records::RecordStore;
use self::requests::Header;
use self::requests::reads::PendingReads;
use self::snapshots::Snapshots;
use self::turn::{Outcome, Reply, Turn};
use crate::actors::ring_manager::RingChanged;
use crate::redis::RedisState;
use crate::runtime::env::{Moment, Purpose, now};
use crate::stats::Counter;

/// How many bytes of Merkle trees a replica saves per tick, besides those that accompany its writes.
const CHECKPOINT_BYTES_PER_TICK: usize = 1 << 20;

/// Serves the partitions that are pinned to one event-loop thread.
pub struct Replica {
    parts: ReplicaParts,
    background: BackgroundQueue,
    reads: PendingReads,
    placement: Placement,
    parked: ParkedRequests,
    copies: Copies,
    held: HeldRequests,
    deltas: Deltas,
    snapshots: Snapshots,
    admission: Admission,
    hints: HintStore,
    records: RecordStore,
    acceptor: Acceptor,
    sweep: Sweep,
    reaping: ReapParticipant,
    commits: CommitQueue,
    /// Issues the version vector actors for new writes. It is replaced, with a number from `rng`, after a failed write.
    life: Life,
    rng: StdRng,
    /// Whether the pause after a Merkle tree page is still running.
    is_tree_build_paused: bool,
    is_halting: bool,
    redis: Option<Arc<RedisState>>,
}

impl Replica {
    /// Creates the replica for the event-loop thread with index `arbiter`.
    pub fn new(parts: ReplicaParts, arbiter: usize) -> Replica {
        let env = &parts.env;
        let mut rng = env.rng(arbiter as u64, Purpose::Incarnation);
        let life = new_life(&parts, &mut rng);
        let placement = Placement::new(parts.store, parts.ring.clone(), arbiter, env.arbiters());
        let mut records = RecordStore::new(&parts, MerkleIndex::open(&parts, &placement, arbiter));
        let partitions = (0..parts.ring.load().ring.partitions()).map(|partition| Partition(partition as u16));
        for partition in partitions.filter(|partition| placement.is_pinned_here(*partition)) {
            records.expiry.set(partition, Cursor::default());
        }
        Replica {
            background: BackgroundQueue::default(),
            reads: PendingReads::default(),
            placement,
            parked: ParkedRequests::default(),
            copies: Copies::new(),
            held: HeldRequests::default(),
            deltas: Deltas::new(),
            snapshots: Snapshots::default(),
            admission: Admission::open(&parts),
            hints: HintStore::new(&parts),
            records,
            acceptor: Acceptor::open(&parts, arbiter),
            sweep: Sweep::default(),
            reaping: ReapParticipant::new(&parts, life.incarnation()),
            commits: CommitQueue::default(),
            life,
            rng,
            is_tree_build_paused: false,
            is_halting: false,
            redis: None,
            parts,
        }
    }

    pub(crate) fn sharing(mut self, redis: Arc<RedisState>) -> Replica {
        self.records.share_pages(&redis);
        self.redis = Some(redis);
        self
    }

    fn begin_turn(&self, asker: StoreId) -> Turn {
        let (ticket, wall_ms) = (self.commits.next_ticket(), self.parts.env.wall_ms());
        Turn {
            ticket,
            now: now(),
            wall_ms,
            asker,
            ring: self.placement.snapshot(),
            batch: Batch::default(),
            own: vec![],
        }
    }

    fn execute(&mut self, mut batch: ReplicaBatch, ctx: &mut Context<Self>) {
        self.defer_for_reads(&mut batch, ctx);
        self.execute_now(batch, ctx);
    }

    fn execute_now(&mut self, batch: ReplicaBatch, ctx: &mut Context<Self>) {
        self.execute_turn(batch, ctx);
        if self.held.has_released() {
            self.run_released(ctx);
        }
    }

    /// Runs a batch of requests as one turn.
    fn execute_turn(&mut self, ReplicaBatch { mut questions, sink }: ReplicaBatch, ctx: &mut Context<Self>) {
        if self.is_halting {
            // No reply, as if the node were already down.
            return;
        }
        let mut turn = self.begin_turn(sink.asker());
        let mut immediate = Vec::with_capacity(questions.len());
        // Reads see only durable data, so the batch's writes cannot affect them. They are served without being moved.
        questions.retain(|envelope| match &envelope.question {
            Question::Any(ToReplica::Fetch { id, key, .. })
                if matches!(parking::judge(envelope, &turn.ring), Judgement::Serve) =>
            {
                let answer = self.fetch(&turn, Header::of(envelope), key);
                immediate.push(answer.unwrap_or_else(|error| ToCoordinator::Failed { id: *id, error }));
                false
            }
            _ => true,
        });
        let mut deferred = Vec::with_capacity(questions.len());
        turn.batch.changes.reserve(questions.len());
        turn.own.reserve(questions.iter().filter(|envelope| matches!(envelope.question, Question::Own(_))).count());
        for envelope in questions {
            let id = envelope.id();
            match self.serve_or_park(&mut turn, envelope, &sink, ctx) {
                Ok(Reply::None) => {}
                Ok(Reply::Now(answer)) => immediate.push(answer),
                Ok(Reply::WhenDurable(ticket, answer)) if ticket == turn.ticket => deferred.push(answer),
                Ok(Reply::WhenDurable(ticket, answer)) => self.commits.defer(ticket, &sink, vec![answer]),
                Err(error) => immediate.push(ToCoordinator::Failed { id, error }),
            }
        }
        debug_assert_eq!(turn.ticket, self.commits.next_ticket(), "no batch is submitted in the middle of a turn");
        if !deferred.is_empty() {
            debug_assert!(
                !turn.batch.changes.is_empty() || !self.commits.is_empty(),
                "a reply waits for an empty batch, which is never submitted"
            );
            self.commits.defer(turn.ticket, &sink, deferred);
        }
        if let Some(redis) = self.redis.as_ref().filter(|_| !turn.batch.changes.is_empty()) {
            redis.gate.save(&mut turn.batch);
        }
        self.commit_repair_marks(ctx);
        self.commit(turn.batch, ctx);
        if !turn.own.is_empty() {
            sink.answer_own(turn.own);
        }
        if !immediate.is_empty() {
            self.reply(&*sink, immediate);
        }
    }

    fn serve_or_park(
        &mut self,
        turn: &mut Turn,
        envelope: Envelope,
        sink: &Arc<dyn ReplicaSink>,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        match parking::judge(&envelope, &turn.ring) {
            Judgement::Serve => match self.copies.blocked_key(&envelope) {
                Some(key) => self.copies.hold(key, envelope, sink, &self.parts.limits).map(|()| Reply::None),
                None if let Some(key) = self.held.pinned_key(&envelope) => {
                    self.held.await_unpin(key, (sink.clone(), envelope)).map(|()| Reply::None)
                }
                None => self.dispatch(turn, envelope, sink, ctx),
            },
            Judgement::Moved(since) => {
                self.parts.stats.count(Counter::ReplicaMoved);
                Err(ReplicaError::Moved(since))
            }
            Judgement::Park => {
                let deadline = envelope.expires;
                self.parked.push(envelope, sink, &self.parts.limits, &self.parts.stats)?;
                self.parked.set_timer(deadline, ctx, |this, ctx| {
                    this.parked.clear_timer();
                    this.retry_parked(ctx);
                });
                Ok(Reply::None)
            }
        }
    }

    /// Each parked request is served, fails as late, or is parked again.
    fn retry_parked(&mut self, ctx: &mut Context<Self>) {
        for batch in self.parked.take_all() {
            self.execute(batch, ctx);
        }
    }

    /// Adds changes to the next batch, which is submitted after the messages that are already in the mailbox.
    fn commit(&mut self, batch: Batch, ctx: &mut Context<Self>) {
        if self.commits.append(batch) {
            ctx.notify(Submit);
        }
    }

    fn commit_repair_marks(&mut self, ctx: &mut Context<Self>) {
        let marks = self.records.take_repair_marks();
        self.commit(marks, ctx);
    }

    /// With `checkpoint_bytes`, submits a batch even if there are no writes.
    fn submit(&mut self, checkpoint_bytes: usize, ctx: &Context<Self>) {
        if let Some((ticket, mut batch)) = self.commits.take_batch(checkpoint_bytes > 0) {
            let marker = self.records.merkle().complete_batch(ticket, &mut batch, checkpoint_bytes);
            self.parts.disk.submit_logged(ctx.address().recipient(), ticket, batch, self.records.chain(), marker);
        }
    }

    /// Saves some of the Merkle trees that need a checkpoint, unless one page of a scan would rebuild each.
    fn save_trees(&mut self, ctx: &Context<Self>) {
        if self.parts.gate.is_open() && self.records.merkle().trees().has_unsaved(exchange::BUDGET.keys as u64) {
            self.submit(CHECKPOINT_BYTES_PER_TICK, ctx);
        }
    }

    /// Sends replies. The lease is checked here, after their data was read or became durable.
    fn reply(&self, sink: &dyn ReplicaSink, mut answers: Vec<ToCoordinator>) {
        if !self.parts.lease.is_held(self.parts.env.boot_time()) {
            for answer in &mut answers {
                if let ToCoordinator::Stored { leased, .. } | ToCoordinator::Fetched { leased, .. } = answer {
                    *leased = false;
                }
            }
        } else if let Some(observer) = self.parts.env.observer() {
            observer.strict_counted(self.parts.store);
        }
        sink.answer(answers);
    }

    fn schedule_background(&mut self, batch: ReplicaBatch, ctx: &mut Context<Self>) {
        if self.background.may_bypass() {
            return self.execute(batch, ctx);
        }
        if self.background.is_empty() {
            when_quiet(ctx, PAUSE, now(), Replica::run_background_step);
        }
        self.background.push(batch);
    }

    fn run_background_step(&mut self, ctx: &mut Context<Self>) {
        let started = now();
        while let Some(batch) = self.background.pop() {
            self.execute(batch, ctx);
            if started.elapsed() >= STEP {
                break;
            }
        }
        if !self.background.is_empty() {
            when_quiet(ctx, started.elapsed().max(PAUSE), now(), Replica::run_background_step);
        }
    }

    /// Scans a page if a Merkle tree is incomplete and no pause is running, and returns whether it did. The next page
    /// follows after a pause at least as long, so building takes at most half of the thread's time.
    fn start_building_trees(&mut self, ctx: &mut Context<Self>) -> bool {
        if self.is_tree_build_paused || !self.records.merkle().trees().is_unfinished() {
            return false;
        }
        let started = now();
        self.records.scan_tree_page(exchange::BUDGET);
        self.commit_repair_marks(ctx);
        self.is_tree_build_paused = true;
        let pause = started.elapsed().max(PAUSE);
        let next = self.records.merkle().trees().next_page().filter(|_| self.parts.engine.has_slow_reads());
        self.after_prefetch(next.map(|(partition, after)| Prefetch::of_walk(partition, after)), ctx, move |_, ctx| {
            when_quiet(ctx, pause, now(), |this, ctx| {
                this.is_tree_build_paused = false;
                this.start_building_trees(ctx);
            });
        });
        true
    }
}

/// Calls `then` after `pause`, or later if the thread is busy. The work has been waiting since `since`.
fn when_quiet(
    ctx: &mut Context<Replica>,
    pause: Duration,
    since: Moment,
    then: fn(&mut Replica, &mut Context<Replica>),
) {
    let due = now() + pause;
    ctx.run_later(pause, move |this, ctx| match yielding::judge(due.elapsed(), since.elapsed()) {
        Shown::Busy(pause) => when_quiet(ctx, pause, since, then),
        load => {
            this.background.on_pause_ended(load);
            then(this, ctx);
        }
    });
}

fn new_life(parts: &ReplicaParts, rng: &mut StdRng) -> Life {
    Life::begin(if mutant!(ContinueAfterWipe) { parts.store.0 as u64 } else { rng.random() })
}

impl Actor for Replica {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        crate::runtime::periodic::repeat(ctx, expiry::TICK, 50, |this, ctx| {
            this.snapshots.close_idle();
            this.save_trees(ctx);
            this.held.unpin_older_than(this.parts.request_timeout);
            this.run_released(ctx);
            if this.sweep.on_tick(&this.parts) {
                this.sweep_step(ctx);
            }
        });
    }
}

impl Handler<ReplicaBatch> for Replica {
    type Result = ();

    fn handle(&mut self, mut batch: ReplicaBatch, ctx: &mut Context<Self>) {
        if batch.questions.iter().any(Envelope::is_background) {
            let (background, foreground) = batch.questions.into_iter().partition(Envelope::is_background);
            self.schedule_background(ReplicaBatch { questions: background, sink: batch.sink.clone() }, ctx);
            batch.questions = foreground;
        }
        if !batch.questions.is_empty() {
            self.background.on_foreground_request();
            self.parts.stats.add(Counter::ReplicaRequests, batch.questions.len() as u64);
            self.execute(batch, ctx);
        }
    }
}

/// The replica sends this to itself to submit the next batch to the disk writer.
#[derive(Message)]
#[rtype(result = "()")]
struct Submit;

impl Handler<Submit> for Replica {
    type Result = ();

    fn handle(&mut self, _: Submit, ctx: &mut Context<Self>) {
        self.submit(0, ctx);
    }
}

impl Handler<Flushed> for Replica {
    type Result = ();

    fn handle(&mut self, Flushed { ticket, result }: Flushed, _: &mut Context<Self>) {
        let replies = self.commits.on_flushed(ticket);
        self.acceptor.on_flushed(ticket, result.is_ok());
        if let Err(Unwritten { engine_shows_it, .. }) = &result {
            // Other replicas may hold a dot that was lost here, so no existing actor may mint again.
            self.life = new_life(&self.parts, &mut self.rng);
            self.records.on_failed(ticket, *engine_shows_it);
            self.hints.on_failed(ticket, *engine_shows_it);
        } else {
            self.records.on_flushed(ticket);
            self.hints.on_flushed(ticket);
        }
        for (sink, mut answers) in replies {
            if let Err(Unwritten { reason, .. }) = &result {
                for answer in &mut answers {
                    *answer = ToCoordinator::Failed { id: answer.id(), error: ReplicaError::ReadOnly(reason.clone()) };
                }
            }
            self.reply(&*sink, answers);
        }
    }
}

impl Handler<RingChanged> for Replica {
    type Result = ();

    fn handle(&mut self, _: RingChanged, ctx: &mut Context<Self>) {
        if let Some(departure) = self.admission.on_ring_changed() {
            self.commit(departure, ctx);
        }
        self.retry_parked(ctx);
    }
}

impl Handler<Settle> for Replica {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Settle, _: &mut Context<Self>) -> ResponseFuture<()> {
        Box::pin(self.commits.settled())
    }
}

/// Stops serving, waits for the writes in flight, and saves the Merkle trees that need a checkpoint. Resolves once
/// the trees have been submitted to the disk writer.
impl Handler<Halt> for Replica {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: Halt, _: &mut Context<Self>) -> Self::Result {
        self.is_halting = true;
        Box::pin(actix::fut::wrap_future(self.commits.settled()).map(|(), this: &mut Self, ctx: &mut Context<Self>| {
            if this.records.merkle().trees().has_unsaved(0) {
                this.submit(usize::MAX, ctx);
            }
            ctx.stop();
        }))
    }
}
