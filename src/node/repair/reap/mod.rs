//! Purges tombstones once the deleted values can no longer reappear. [`kv_core::reap`] explains the protocol.
//!
//! Each second the reaper checks some of this store's partitions for candidates (`due`): tombstones and expired values
//! past their grace period, and causal contexts to prune. A partition with candidates gets a [`Round`], whose requests
//! this actor sends under a rate limit (`requests`). A blocked round ends with a reason that operators can see
//! (`report`), and the next one starts from the beginning.
//!
//! Primaries start in preference list order, a quarter of the grace period apart. Usually the first does all the work
//! and the others find empty queues. While any primary is down, no round can complete.
//!
//! Only the tombstone queue, which is written together with the records, survives a restart.

mod due;
pub mod messages;
mod report;
mod requests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_config::Config;
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::reap::{Block, Round};
use kv_core::ring::Ring;
use kv_core::transfer::Pace;
use kv_storage::{Engine, StorageError};

use self::due::{PruneCriteria, Search};
use self::messages::ReportReaping;
use crate::actors::replica::messages::Flushed;
use crate::actors::replica::{Replica, StripExpired};
use crate::cluster::view::SharedRing;
use crate::peers::stores::{AskThrough, Origin, StoreEvent, Stores, arbiter_of};
use crate::repair::transfer::Watched;
use crate::runtime::env::{Env, Moment, now};
use crate::runtime::periodic;
use crate::stats::{Counter, Gauge, Stats};
use crate::store::disk::Disk;

/// The interval at which a share of the partitions is checked.
const TICK: Duration = Duration::from_secs(1);
/// The interval and size of a step of the context scan.
const SEARCH_EVERY: Duration = Duration::from_millis(100);
/// A scan passes every version of a hot key that the engine still holds in memory, so a step can take long. The next
/// one waits this many times as long, up to a limit.
const SEARCH_REST: (u32, Duration) = (19, Duration::from_secs(10));
const SEARCHED_MAX: usize = 100;
/// A context can be pruned only after the grace period, so more frequent passes over a small store would find nothing.
const PASSES_PER_GRACE_MAX: u64 = 100;
/// The scan also updates a gauge, and finds the expired values of a partition whose reap queue is unreadable.
const PASS_PERIOD_MAX: Duration = Duration::from_secs(300);
/// Concurrent rounds. Other partitions wait for their next check.
const ROUNDS_MAX: usize = 256;

pub struct ReaperParts {
    pub own: StoreId,
    pub config: Arc<Config>,
    pub ring: SharedRing,
    pub presence: Watched,
    pub engine: Arc<dyn Engine>,
    pub disk: Disk,
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub stats: Arc<Stats>,
    pub env: Env,
}

/// The actor that purges tombstones.
pub struct Reaper {
    parts: ReaperParts,
    stores: Stores,
    started: Moment,
    /// The next partition to check.
    next: u32,
    /// Whether a tick is still reading the queues of its partitions.
    is_checking: bool,
    rounds: BTreeMap<Partition, ActiveRound>,
    /// The rounds that wait to start a page because too many keys are in flight, oldest first.
    ready: VecDeque<Partition>,
    /// The partition and recipient of each outstanding request.
    questions: BTreeMap<u64, (Partition, StoreId)>,
    search: Search,
    /// When the current or last pass of the scan began, and `Stats::expiring_sibling_writes` at that time.
    pass_start: (Moment, u64),
    is_between_passes: bool,
    /// The earliest time for the next step of the scan; `None` during a step.
    search_at: Option<Moment>,
    pace: Pace,
    /// What blocked each partition's last round.
    blocked: BTreeMap<Partition, Block>,
    /// For each partition's last round, how many keys each other primary had in a different version.
    differing: BTreeMap<Partition, BTreeMap<StoreId, u64>>,
}

struct ActiveRound {
    round: Round,
    /// The ring epoch that the round's requests carry.
    epoch: Epoch,
    /// Entries whose grace period started at or before this time are due.
    until_ms: u64,
    /// The position in the tombstone queue.
    after: Option<Bytes>,
    at_end: bool,
    /// When the round was first ready for a page.
    ready_since: Option<Duration>,
    /// The keys in the current page.
    page_keys: usize,
    /// The outstanding requests, which time out at `deadline`, or the read of a page.
    waiting: BTreeSet<u64>,
    deadline: Duration,
}

impl Reaper {
    /// The actor is idle until `AskThrough` gives it a connection pool.
    pub fn new(parts: ReaperParts) -> Reaper {
        let pace = Pace::new(parts.config.node.reap.keys_per_s_max.into(), Duration::ZERO);
        Reaper {
            stores: Stores::new(Origin::Reaper, parts.own, parts.replicas.clone()),
            parts,
            started: now(),
            next: 0,
            is_checking: false,
            rounds: BTreeMap::new(),
            ready: VecDeque::new(),
            questions: BTreeMap::new(),
            search: Search::default(),
            pass_start: (now(), 0),
            is_between_passes: false,
            search_at: Some(now()),
            pace,
            blocked: BTreeMap::new(),
            differing: BTreeMap::new(),
        }
    }

    fn clock(&self) -> Duration {
        self.started.elapsed()
    }

    /// The latest start of a grace period that is due at this position in the preference list.
    fn until_ms(&self, place: usize) -> u64 {
        self.parts.config.node.reap.grace().since_ms(place, self.parts.env.wall_ms())
    }

    /// Checks this tick's share of the partitions.
    fn tick(&mut self, tick: Duration, ctx: &mut Context<Self>) {
        if !self.stores.can_ask() || self.is_checking {
            return;
        }
        self.resume_ready(ctx);
        let view = self.parts.ring.load_full();
        let all = view.ring.partitions();
        let interval_ms = u128::from(self.parts.config.node.reap.interval_ms);
        let due = (tick.as_millis() * u128::from(all)).div_ceil(interval_ms).min(all.into()) as u32;
        let partitions = (self.next..self.next + due).map(|number| Partition((number % all) as u16));
        let check = |partition| {
            let place = view.ring.owners(partition).position(|owner| owner.store == self.parts.own);
            (partition, place.map(|place| self.until_ms(place)))
        };
        let checks = Vec::from_iter(partitions.filter(|partition| !self.rounds.contains_key(partition)).map(check));
        (self.next, self.is_checking) = ((self.next + due) % all, true);
        let read = move |engine: &dyn Engine| {
            Vec::from_iter(checks.into_iter().map(|(partition, until_ms)| {
                (partition, until_ms.is_some_and(|until_ms| due::is_any(engine, partition, until_ms)))
            }))
        };
        self.read(ctx, read, move |this, checked, ctx| {
            this.is_checking = false;
            // Rounds that start together would also delete their tombstones together, and requests would wait.
            for (index, (partition, is_queued)) in (0..).zip(checked) {
                if is_queued {
                    ctx.run_later(tick * index / due, move |this, ctx| this.consider(partition, true, ctx));
                } else {
                    this.consider(partition, false, ctx);
                }
            }
        });
    }

    /// Only the scan finds a value that expires before its key, so it does not pause while the store has one.
    fn is_pass_due(&self) -> bool {
        let (started, writes) = self.pass_start;
        let period = Duration::from_millis(self.parts.config.node.reap.grace_ms / PASSES_PER_GRACE_MAX);
        self.search.has_expiring_sibling
            || self.parts.stats.expiring_sibling_writes() != writes
            || started.elapsed() >= period.min(PASS_PERIOD_MAX)
    }

    /// Calls `read` on another thread, and `then` with its result. A simulated fast disk takes no time.
    fn read<T: Send + 'static>(
        &mut self,
        ctx: &mut Context<Self>,
        read: impl FnOnce(&dyn Engine) -> T + Send + 'static,
        then: impl FnOnce(&mut Reaper, T, &mut Context<Self>) + 'static,
    ) {
        let ReaperParts { env, engine, .. } = &self.parts;
        if !env.has_threads() && !engine.has_slow_reads() {
            let result = read(&**engine);
            return then(self, result, ctx);
        }
        let result = env.workers().read_engine(engine, |engine| Some(read(engine)));
        ctx.spawn(result.into_actor(self).map(|result, this, ctx| {
            if let Some(result) = result {
                then(this, result, ctx);
                this.resume_ready(ctx);
            }
        }));
    }

    fn search(&mut self, ctx: &mut Context<Self>) {
        if self.search_at.is_none_or(|at| now() < at) {
            return;
        }
        if self.is_between_passes {
            if !self.is_pass_due() {
                return;
            }
            self.pass_start = (now(), self.parts.stats.expiring_sibling_writes());
            (self.is_between_passes, self.search.has_expiring_sibling) = (false, false);
        }
        let (view, own, reap) = (self.parts.ring.load_full(), self.parts.own, &self.parts.config.node.reap);
        let (until_ms, now_ms) = (self.until_ms(0), self.parts.env.wall_ms());
        let criteria = PruneCriteria { entries_min: reap.context_entries_min.into(), until_ms, now_ms };
        let mut step = self.search.fork();
        self.search_at = None;
        let look = move |engine: &dyn Engine| {
            let (began, owned) = (now(), |partition| view.ring.owners(partition).any(|owner| owner.store == own));
            (step.look(engine, view.ring.partitions(), owned, SEARCHED_MAX, criteria), step, began.elapsed())
        };
        self.read(ctx, look, |this, (result, step, took), _| {
            this.search.join(step);
            this.search_at = Some(now() + (took * SEARCH_REST.0).min(SEARCH_REST.1));
            this.on_searched(result);
        });
    }

    fn on_searched(&mut self, result: Result<Option<usize>, StorageError>) {
        match result {
            Ok(Some(entries_most)) => {
                self.parts.stats.set(Gauge::ContextEntriesMost, entries_most as u64);
                self.is_between_passes = true;
            }
            Ok(None) => {}
            Err(error) => log::warn!("cannot scan for causal contexts to prune: {error}"),
        }
        for (partition, stored) in self.search.expired.drain(..) {
            self.parts.replicas[arbiter_of(partition, self.parts.replicas.len())].do_send(StripExpired(stored));
        }
    }

    /// Starts a round if the partition has candidates. `is_queued` says that its queue has some.
    fn consider(&mut self, partition: Partition, is_queued: bool, ctx: &mut Context<Self>) {
        if self.rounds.contains_key(&partition) {
            return;
        }
        let view = self.parts.ring.load_full();
        let ring: &Ring = &view.ring;
        let owners: Vec<StoreId> = ring.owners(partition).map(|owner| owner.store).collect();
        let place = owners.iter().position(|owner| *owner == self.parts.own);
        let until_ms = self.until_ms(place.unwrap_or(0));
        let is_due = place.is_some() && (is_queued || self.search.has(partition));
        if !is_due {
            self.blocked.remove(&partition);
            self.differing.remove(&partition);
        } else if self.rounds.len() < ROUNDS_MAX {
            match self.round(ring, partition, owners) {
                Ok(round) => {
                    let running = ActiveRound {
                        round,
                        epoch: ring.epoch,
                        until_ms,
                        after: None,
                        at_end: false,
                        ready_since: None,
                        page_keys: 0,
                        waiting: BTreeSet::new(),
                        deadline: Duration::ZERO,
                    };
                    self.rounds.insert(partition, running);
                    self.advance(partition, ctx);
                }
                Err(block) => self.blocks(partition, block),
            }
        }
    }

    fn round(&self, ring: &Ring, partition: Partition, owners: Vec<StoreId>) -> Result<Round, Block> {
        if ring.slice(partition).motion.is_some() {
            return Err(Block::InMotion);
        }
        let presence = self.parts.presence.borrow().clone().ok_or(Block::Unheard)?;
        let absent: Vec<StoreId> = presence.absent().keys().copied().collect();
        // A replaced store (node 0) is never asked, because its data is permanently lost.
        let served = ring.members().iter().filter(|member| member.node != NodeId::NONE).map(|member| member.store);
        let others = served.filter(|store| !owners.contains(store)).collect();
        Round::new(owners, others, &absent, self.clock())
    }

    /// Ends the partition's round and records what blocked it.
    fn blocks(&mut self, partition: Partition, block: Block) {
        log::debug!("reaping is blocked in partition {partition}: {block:?}");
        self.parts.stats.count(Counter::ReapsBlocked);
        self.end(partition);
        self.blocked.insert(partition, block);
    }

    fn end(&mut self, partition: Partition) {
        let Some(running) = self.rounds.remove(&partition) else { return };
        self.questions.retain(|id, _| !running.waiting.contains(id));
        self.blocked.remove(&partition);
        self.differing.insert(partition, running.round.differing().clone());
    }
}

impl Actor for Reaper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let tick = TICK.min(Duration::from_millis(self.parts.config.node.reap.interval_ms));
        periodic::repeat(ctx, tick, 50, move |this, ctx| this.tick(tick, ctx));
        ctx.run_interval(SEARCH_EVERY, Reaper::search);
    }
}

impl Handler<AskThrough> for Reaper {
    type Result = ();

    fn handle(&mut self, through: AskThrough, ctx: &mut Context<Self>) {
        self.stores.connect(through.0, ctx.address().recipient());
    }
}

impl Handler<ReportReaping> for Reaper {
    type Result = MessageResult<ReportReaping>;

    fn handle(&mut self, _: ReportReaping, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.report())
    }
}

impl Handler<StoreEvent> for Reaper {
    type Result = ();

    fn handle(&mut self, event: StoreEvent, ctx: &mut Context<Self>) {
        match event {
            StoreEvent::Answers { answers, .. } => {
                for (id, response) in answers.into_iter().filter_map(requests::response_of) {
                    self.on_response(id, response, ctx);
                }
            }
            StoreEvent::Refused { refused, .. } => {
                for (id, error) in refused {
                    self.on_response(id, Err(error), ctx);
                }
            }
            StoreEvent::Own(_) | StoreEvent::Silent { .. } => {}
            StoreEvent::Lost { from } => self.lost(from),
        }
        self.resume_ready(ctx);
    }
}

/// If removing stale queue entries failed, a later round finds them again.
impl Handler<Flushed> for Reaper {
    type Result = ();

    fn handle(&mut self, flushed: Flushed, _: &mut Context<Self>) {
        if let Err(unwritten) = flushed.result {
            log::debug!("cannot remove stale entries from the tombstone queue: {}", unwritten.reason);
        }
    }
}
