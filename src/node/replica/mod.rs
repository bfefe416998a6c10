//! The Replica: what this store holds.
//!
//! One per arbiter, for the partitions pinned to it. It reads inline, decides with [`crate::core::version`], and hands what
//! all messages in its mailbox want written to the [`super::disk`] as one batch. An acknowledgement leaves only when the batch that it speaks of is
//! durable; a read sees only what is durable, so that nothing is ever shown that a power loss could take back. Minting goes on
//! from the newest version, durable or not: `keys` keeps both.
//!
//! Every reply says whether the store holds a [`Lease`] at that moment, after everything that it speaks of was read or made durable.
//!
//! Before it does anything it looks at the age by which it is asked (`parking`): what comes by an older ring may have moved, what
//! comes by a newer one may have to wait for it. A partition of which this store may miss something is marked in [`needs_sync`] and counts in
//! no pr and pw.
//!
//! Of partitions that other stores compare with their own it keeps Merkle leaves (`tree`), and tells what they hold
//! ([`crate::wire::exchange`]). What cannot be read marks its partition and is replaced by what another owner holds (`damage`).
//!
//! What was deleted it keeps in a queue until all stores agree that it may be forgotten (`reaping`).
//!
//! Whatever is not for an application waits until applications do not (`yielding`).
//!
//! When it leaves the cluster, and owns nothing any more, it takes nothing either (`farewell`).
//!
//! Its memory of a key may break (a failed write, a restart): then a new [`Life`] begins and no earlier mark is continued.

mod claims;
mod damage;
mod exchange;
mod exchange_drop;
mod exchange_walk;
mod farewell;
mod hints;
#[cfg(test)]
mod hints_tests;
mod keys;
mod living;
pub mod messages;
mod missed;
pub mod needs_sync;
mod parking;
pub mod reaping;
mod scanning;
mod settling;
mod stopping;
mod storing;
mod tree;
mod tree_kept;
mod tree_making;
mod yielding;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use rand::Rng;
use rand::rngs::StdRng;

use self::claims::BallotCeiling;
use self::damage::Damage;
use self::messages::{Envelope, Flushed, OwnAnswer, OwnQuestion, Question, ReplicaBatch, ReplicaSink, Unwritten};
use self::needs_sync::NeedsSync;
use self::parking::Parking;
use self::reaping::Past;
use self::settling::Settling;
use self::tree::Trees;
use self::tree_making::Size;
use self::yielding::Background;
use super::disk::{Disk, Gate, Ticket};
use super::env::{Env, Moment, Purpose, now};
use super::lease::Lease;
use super::stats::{Counter, Stats};
use super::stores::arbiter_of;
use super::view::SharedRing;
use crate::config::{NodeConfig, NodeLimits};
use crate::core::id::{Epoch, Partition, StoreId};
use crate::core::merkle::leaf_count;
use crate::core::reap::Grace;
use crate::core::version::fence::Fence;
use crate::core::version::mint::Life;
use crate::mutant;
use crate::storage::{Batch, Engine};
use crate::wire::message::{ReplicaError, ToCoordinator, ToReplica};

pub(in crate::node) use exchange::put;
pub(in crate::node) use exchange_walk::{Budget, Visited, Walk};
pub use hints::HintGauge;
pub(in crate::node) use keys::Keys;
pub use missed::Missed;
pub use tree_kept::KeptTrees;

/// What a Replica is made of.
#[derive(Clone)]
pub struct ReplicaParts {
    /// This store.
    pub store: StoreId,
    /// Where it keeps things.
    pub engine: Arc<dyn Engine>,
    /// The way to write to it.
    pub disk: Disk,
    /// Whether it takes writes.
    pub gate: Arc<Gate>,
    /// The ring.
    pub ring: SharedRing,
    /// Limits, of keys and of what waits for the disk.
    pub limits: NodeLimits,
    /// How long a request may take.
    pub request_timeout: Duration,
    /// Bytes of records that it remembers.
    pub recent_bytes_max: usize,
    /// How many hints it holds.
    pub hints: Arc<HintGauge>,
    /// What it could not hold for others.
    pub missed: Arc<Missed>,
    /// When what was deleted may be forgotten.
    pub reap: ReapTimes,
    /// The partitions of which it may miss something.
    pub needs_sync: Arc<NeedsSync>,
    /// The Merkle trees that were kept over the last stop.
    pub kept_trees: Arc<KeptTrees>,
    /// Whether this store counts in pr and pw.
    pub lease: Lease,
    /// What it counts.
    pub stats: Arc<Stats>,
    /// Its surroundings.
    pub env: Env,
}

/// What a Replica tells of, and holds to, when something is to be reaped.
#[derive(Clone, Copy, Debug)]
pub struct ReapTimes {
    /// How long a tombstone is kept at least.
    pub grace: Grace,
    /// How long a version that was read here may be under way.
    pub version_lasts: Duration,
}

impl ReapTimes {
    /// As a node is told.
    pub fn of(config: &NodeConfig) -> ReapTimes {
        ReapTimes { grace: config.reap.grace(), version_lasts: config.reap.version_lasts(&config.timing) }
    }
}

/// What is to be said, and to whom, once a ticket is durable.
type Acknowledgements = Vec<(Arc<dyn ReplicaSink>, Vec<ToCoordinator>)>;

/// What a question comes to.
type Outcome = Result<Said, ReplicaError>;

/// What is answered, and when.
enum Said {
    /// Nothing, or it was said already.
    Nothing,
    /// This, at once.
    Now(ToCoordinator),
    /// This, when that is durable.
    Once(Ticket, ToCoordinator),
}

impl Said {
    fn after(ticket: Option<Ticket>, answer: ToCoordinator) -> Said {
        match ticket {
            Some(ticket) => Said::Once(ticket, answer),
            None => Said::Now(answer),
        }
    }
}

/// The actor.
pub struct Replica {
    parts: ReplicaParts,
    arbiter: usize,
    rng: StdRng,
    life: Life,
    began: Moment,
    fence: Fence,
    ceiling: BallotCeiling,
    keys: Keys,
    /// Changes of hints on their way to the disk.
    hints_in_flight: Keys,
    /// Room for a key's stored form.
    stored: Vec<u8>,
    trees: Trees,
    /// Whether a page for a tree was read a moment ago: the next one waits.
    trees_rest: bool,
    /// Of the last batch that the disk was given.
    ticket: Ticket,
    /// What the next one will be.
    batch: Batch,
    /// Whether it is about to leave.
    is_submitting: bool,
    waiting: BTreeMap<Ticket, Acknowledgements>,
    parking: Parking,
    settling: Settling,
    past: Past,
    damage: Damage,
    background: Background,
    /// The ring by which it took nothing any more, if it ever left.
    farewell: Option<Epoch>,
    /// Whether it stops: nothing is begun any more.
    is_halting: bool,
}

impl Replica {
    /// A replica for one arbiter.
    pub fn new(parts: ReplicaParts, arbiter: usize) -> Replica {
        let mut rng = parts.env.rng(arbiter as u64, Purpose::Incarnation);
        let life = Life::begin(incarnation(&parts, &mut rng));
        let keys = Keys::new(parts.recent_bytes_max);
        let past = Past::begin(life.incarnation());
        let trees = kept(&parts, arbiter);
        let farewell = farewell::farewell(&*parts.engine);
        let fence = Fence::after_restart(2 * parts.request_timeout, BallotCeiling::load(&parts));
        Replica {
            parts,
            arbiter,
            rng,
            life,
            began: now(),
            fence,
            ceiling: BallotCeiling::default(),
            keys,
            hints_in_flight: Keys::new(0),
            stored: vec![],
            trees,
            trees_rest: false,
            ticket: 0,
            batch: Batch::default(),
            is_submitting: false,
            waiting: BTreeMap::new(),
            parking: Parking::default(),
            settling: Settling::default(),
            past,
            damage: Damage::default(),
            background: Background::default(),
            farewell,
            is_halting: false,
        }
    }

    /// Everything that one message asks, as one batch to the disk.
    fn execute(&mut self, batch: ReplicaBatch, ctx: &mut Context<Self>) {
        if self.is_halting {
            // Whoever asks hears no more than of a node that is gone.
            return;
        }
        let ReplicaBatch { questions, sink } = batch;
        let mut turn = Turn {
            ticket: self.ticket + 1,
            now: now(),
            wall_ms: self.parts.env.wall_ms(),
            asker: sink.asker(),
            batch: Batch::default(),
            own: vec![],
        };
        let (mut answers, mut later) = (vec![], Vec::with_capacity(questions.len()));
        for envelope in questions {
            let id = envelope.id();
            let outcome = match self.admit(envelope, &sink, ctx) {
                Ok(Some(Envelope { partition, expires, question: Question::Any(question) })) => {
                    self.answer(&mut turn, partition, expires, question, ctx)
                }
                Ok(Some(Envelope { partition, expires, question: Question::Own(question) })) => {
                    self.answer_own(&mut turn, partition, expires, question, ctx)
                }
                Ok(None) => Ok(Said::Nothing),
                Err(error) => Err(error),
            };
            match outcome {
                Ok(Said::Nothing) => {}
                Ok(Said::Now(answer)) => answers.push(answer),
                Ok(Said::Once(ticket, answer)) if ticket == turn.ticket => later.push(answer),
                Ok(Said::Once(ticket, answer)) => {
                    self.waiting.entry(ticket).or_default().push((sink.clone(), vec![answer]));
                }
                Err(error) => answers.push(ToCoordinator::Failed { id, error }),
            }
        }
        if !later.is_empty() {
            self.waiting.entry(turn.ticket).or_default().push((sink.clone(), later));
        }
        self.write_marks(ctx);
        self.write_down(turn.batch, ctx);
        if !turn.own.is_empty() {
            sink.answer_own(turn.own);
        }
        if !answers.is_empty() {
            self.reply(&*sink, answers);
        }
    }

    fn answer(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        expires: Moment,
        question: ToReplica,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        match question {
            ToReplica::Store { id, key, object, hint, .. } => {
                self.store(turn, id, (partition, key), object, hint, expires)
            }
            ToReplica::Fetch { id, key, .. } => self.fetch(turn, id, (partition, &key), expires),
            ToReplica::Claim { id, key, ballot, .. } => self.claim(turn, id, (partition, &key), ballot, expires),
            ToReplica::Propose { id, key, object, ballot, .. } => {
                self.propose(turn, id, (partition, key), (object, ballot), expires)
            }
            ToReplica::Release { key, ballot } => self.release_claim(turn, partition, &key, ballot),
            ToReplica::Examine { id, key } => self.examine(id, partition, &key),
            ToReplica::Count { id, bucket, .. } => self.living(id, partition, &bucket, ctx),
            ToReplica::Scan { id, scan, .. } => self.scan(turn, id, &scan, expires),
            ToReplica::Missed { id, of, .. } => self.missed(turn, id, of, partition),
            ToReplica::Leaves { id, .. } => self.leaves(id, partition, ctx),
            ToReplica::Sums { id, depth, nodes, .. } => self.sums(id, (partition, depth, &nodes), ctx),
            ToReplica::Clocks { id, leaves, after, limit, .. } => {
                self.clocks(id, partition, &leaves, after, limit as usize)
            }
            ToReplica::Pull { id, after, bytes_max, .. } => self.pull(id, partition, after, bytes_max as usize),
            ToReplica::Objects { id, keys, .. } => self.objects(id, partition, keys),
            ToReplica::Reap { id, epoch, question, .. } => self.reap(turn, id, epoch, partition, question),
            ToReplica::Forward { .. }
            | ToReplica::ForwardOrdered { .. }
            | ToReplica::DrainedAck
            | ToReplica::Script { .. }
            | ToReplica::Ping(_) => Err(ReplicaError::Malformed("a question that is not for a replica".into())),
        }
    }

    fn answer_own(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        expires: Moment,
        question: OwnQuestion,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        match question {
            OwnQuestion::Mint { id, key, write, hint, .. } => {
                return self.mint(turn, id, (partition, key), *write, hint, expires);
            }
            OwnQuestion::Drop { id, key, clock } => return self.drop_key(turn, id, (partition, &key), clock),
            OwnQuestion::ScanHints { id, target, after, limit } => {
                return self.scan_hints(turn, id, target, after, limit);
            }
            OwnQuestion::HandedOff { key, target, clock } => {
                return self.handed_off(turn, (partition, &key), target, clock);
            }
            OwnQuestion::Note { target } => self.note_missed(turn, target, partition),
            OwnQuestion::Told { target, count } => self.told_missed(turn, target, partition, count),
            OwnQuestion::Verify => self.verify(partition, ctx)?,
        }
        Ok(Said::Nothing)
    }

    /// Adds this to the batch that leaves when the mailbox is empty.
    fn write_down(&mut self, mut batch: Batch, ctx: &mut Context<Self>) {
        match self.batch.changes.is_empty() {
            true => self.batch = batch,
            false => self.batch.changes.append(&mut batch.changes),
        }
        if !self.batch.changes.is_empty() && !std::mem::replace(&mut self.is_submitting, true) {
            ctx.notify(Submit);
        }
    }

    fn submit(&mut self, ctx: &Context<Self>) {
        self.is_submitting = false;
        if !self.batch.changes.is_empty() {
            self.ticket += 1;
            self.parts.disk.submit(ctx.address().recipient(), self.ticket, std::mem::take(&mut self.batch));
        }
    }

    fn flushed(&mut self, flushed: Flushed) {
        self.settling.flushed(flushed.ticket);
        self.ceiling.on_flushed(flushed.ticket, flushed.result.is_ok());
        if let Err(Unwritten { reason, engine_shows_it }) = &flushed.result {
            // A dot may have left that nobody here remembers: no actor may be continued.
            self.life = Life::begin(incarnation(&self.parts, &mut self.rng));
            self.keys.failed(flushed.ticket, *engine_shows_it, |_, _| {});
            self.hints_failed(flushed.ticket, *engine_shows_it);
            self.distrust_trees();
            self.release(flushed.ticket, |answer| {
                *answer = ToCoordinator::Failed { id: answer.id(), error: ReplicaError::ReadOnly(reason.clone()) };
            });
            return;
        }
        let trees = &mut self.trees;
        self.keys.flushed(flushed.ticket, |key, before, after| trees.flushed(key, before, after));
        self.hints_in_flight.flushed(flushed.ticket, |_, _, _| {});
        self.release(flushed.ticket, |_| {});
    }

    /// Sends what waits for this ticket, or an earlier one.
    fn release(&mut self, ticket: Ticket, finish: impl Fn(&mut ToCoordinator)) {
        let later = self.waiting.split_off(&(ticket + 1));
        for (sink, mut answers) in std::mem::replace(&mut self.waiting, later).into_values().flatten() {
            answers.iter_mut().for_each(&finish);
            self.reply(&*sink, answers);
        }
    }

    /// Sends answers as they leave: without a lease they count in no pr and pw.
    fn reply(&self, sink: &dyn ReplicaSink, mut answers: Vec<ToCoordinator>) {
        let with_lease = self.parts.lease.is_held(self.parts.env.boot_time());
        if !with_lease {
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
}

/// The trees of the partitions that are pinned to an arbiter, as far as they were kept.
fn kept(parts: &ReplicaParts, arbiter: usize) -> Trees {
    let (mut trees, arbiters) = (Trees::default(), parts.env.arbiters());
    let leaf_count = leaf_count(parts.ring.load().ring.partitions());
    parts.kept_trees.give(&mut trees, leaf_count, |partition| arbiter_of(partition, arbiters) == arbiter);
    Size::of(&trees).note(&parts.stats, Size::default());
    trees
}

/// A number for a new life.
fn incarnation(parts: &ReplicaParts, rng: &mut StdRng) -> u64 {
    if mutant!(ContinueAfterWipe) {
        return parts.store.0 as u64;
    }
    rng.random()
}

/// What one message leads to.
struct Turn {
    ticket: Ticket,
    now: Moment,
    /// Milliseconds since 1970.
    wall_ms: u64,
    /// The node that asks.
    asker: StoreId,
    batch: Batch,
    own: Vec<OwnAnswer>,
}

impl Actor for Replica {
    type Context = Context<Self>;
}

impl Handler<ReplicaBatch> for Replica {
    type Result = ();

    fn handle(&mut self, batch: ReplicaBatch, ctx: &mut Context<Self>) {
        self.take_in(batch, ctx);
    }
}

/// From itself, behind whatever is in the mailbox: give the disk what was gathered.
#[derive(Message)]
#[rtype(result = "()")]
struct Submit;

impl Handler<Submit> for Replica {
    type Result = ();

    fn handle(&mut self, _: Submit, ctx: &mut Context<Self>) {
        self.submit(ctx);
    }
}

impl Handler<Flushed> for Replica {
    type Result = ();

    fn handle(&mut self, flushed: Flushed, _: &mut Context<Self>) {
        self.flushed(flushed);
    }
}

impl Replica {
    fn count(&self, counter: Counter) {
        self.parts.stats.count(counter);
    }
}
