//! Serves key listings, one page at a time, from a quorum of a partition's primaries.
//!
//! The lister keeps no state between pages: each request carries a cursor. It asks as many primaries as the bucket's R
//! requires, preferring this node and then reachable ones. [`Coverage`] counts the responses, replaces primaries that
//! fail and hedges when they are slow. The responses are merged up to the last key that all of them cover, and keys
//! that are deleted or have expired by this node's clock are removed. If too few primaries respond, the request fails
//! and names the partition and the missing nodes; results are never silently incomplete.
//!
//! Primaries leave out their tombstones, so the keys that only some of them return take a second request.
//!
//! A replica whose ring does not make it a primary rejects the request. If this node's ring has changed meanwhile, the
//! page restarts under the new ring.

mod counting;
mod handlers;
pub mod keyspace;
pub mod messages;
mod page;
pub(crate) mod sizes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use kv_config::Config;
use kv_core::id::{Partition, StoreId};
use kv_core::listing::{Coverage, CoverageStep};
use kv_core::quorum::size::read_sizes;
use kv_core::request::{Failure, Options};
use kv_core::sort::ColdSort;
use kv_wire::list::{ListPage, ListRequest, Scanned};
use kv_wire::message::ReplicaError;
use tokio::sync::oneshot;

use self::counting::PendingCount;
use self::keyspace::LastCount;
use self::page::{PageRequest, owner_page};
use crate::actors::replica::Replica;
use crate::cluster::view::{RingView, SharedHealth, SharedRing};
use crate::impairment::SharedImpairments;
use crate::peers::stores::{Origin, Stores, millis_left};
use crate::runtime::env::{Env, Moment, now};
use crate::stats::{Counter, Stats};

/// The retry delay suggested when `limits.listings_max` is reached.
const BUSY_MS: u32 = 50;

pub struct ListerParts {
    pub store: StoreId,
    pub config: Arc<Config>,
    pub ring: SharedRing,
    pub health: SharedHealth,
    pub(crate) impairments: Arc<SharedImpairments>,
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub stats: Arc<Stats>,
    pub env: Env,
}

/// The actor that serves listings and key counts.
pub struct Lister {
    parts: ListerParts,
    stores: Stores,
    gathering: BTreeMap<u64, PendingPage>,
    counting: BTreeMap<u64, PendingCount>,
    last_count: LastCount,
}

type Outcome = Result<ListPage, Failure>;

struct PendingPage {
    asked: PageRequest,
    /// The ring from which the primaries were chosen.
    view: Arc<RingView>,
    coverage: Coverage,
    deadline: Moment,
    alarms: [SpawnHandle; 2],
    answer: oneshot::Sender<Outcome>,
}

/// The first `n` primaries that serve reads of a partition, in preference list order.
fn reading_set(view: &RingView, partition: Partition, n: u8) -> impl Iterator<Item = StoreId> + '_ {
    view.ring.owners(partition).take(n as usize).map(|owner| owner.store)
}

/// Those in the zone of `own`, if the bucket has local quorums.
fn near_set(view: &RingView, partition: Partition, bucket: &[u8], own: StoreId) -> Vec<StoreId> {
    view.is_zoned(bucket)
        .then(|| view.zone_route(partition, bucket, own))
        .flatten()
        .map_or(vec![], |route| route.owners.clone())
}

impl Lister {
    /// The actor cannot reach other nodes until `AskThrough` gives it a connection pool.
    pub fn new(parts: ListerParts) -> Lister {
        let stores = Stores::new(Origin::Lister, parts.store, parts.replicas.clone());
        Lister {
            parts,
            stores,
            gathering: BTreeMap::new(),
            counting: BTreeMap::new(),
            last_count: LastCount::default(),
        }
    }

    fn begin(
        &mut self,
        request: ListRequest,
        deleted: bool,
        deadline: Moment,
        ctx: &mut Context<Self>,
    ) -> Result<oneshot::Receiver<Outcome>, Failure> {
        let limits = &self.parts.config.node.limits;
        if self.gathering.len() >= limits.listings_max as usize {
            self.parts.stats.count(Counter::Overloaded);
            return Err(Failure::Overloaded { limit: "limits.listings_max".into(), retry_after_ms: BUSY_MS });
        }
        let asked = PageRequest::check(request, deleted, &limits.object, self.parts.ring.load().ring.partitions())?;
        self.parts.stats.count(Counter::ListPages);
        let (answer, answered) = oneshot::channel();
        self.gather(asked, deadline, answer, ctx);
        Ok(answered)
    }

    /// Starts a page under the current ring.
    fn gather(
        &mut self,
        asked: PageRequest,
        deadline: Moment,
        answer: oneshot::Sender<Outcome>,
        ctx: &mut Context<Self>,
    ) {
        let view = self.parts.ring.load_full();
        let bucket = view.buckets.settings(&asked.request.bucket);
        let mut sizes = match read_sizes(&Options::default(), bucket, view.ring.replication_of(asked.cursor.partition))
        {
            Ok(sizes) => sizes,
            // Here and below, the requester may have disconnected.
            Err(failure) => return drop(answer.send(Err(failure))),
        };
        let (own, partition, reached) = (self.parts.store, asked.cursor.partition, self.parts.health.load());
        let is_down = |store: &StoreId| *store != own && reached.binary_search(store).is_err();
        let near = near_set(&view, partition, &asked.request.bucket, own);
        let mut owners: Vec<StoreId> = reading_set(&view, partition, sizes.n).collect();
        let unreliable = self.parts.impairments.ranking.load().unreliable_among(&owners, |store| !is_down(&store));
        let is_down = |store: &StoreId| is_down(store) || unreliable.contains(store);
        if !near.is_empty()
            && let Ok(local) = read_sizes(&Options::default(), bucket, near.len() as u8)
            && !local.is_strict()
            && near.iter().filter(|store| !is_down(store)).count() >= local.needed.into()
        {
            (owners, sizes) = (near.clone(), local);
        }
        owners.cold_sort_by_key(|store| {
            (*store != own, is_down(store), !near.contains(store), self.parts.impairments.is_avoided(*store))
        });
        let (coverage, step) = Coverage::start(sizes.needed, owners);
        let id = self.stores.number();
        let patience = Duration::from_millis(self.parts.config.node.timing.hedge_max_ms);
        let alarms = [
            ctx.run_later(patience, move |this, ctx| this.on_slow(id, ctx)),
            ctx.run_later(deadline.saturating_duration_since(now()), move |this, ctx| this.on_deadline(id, ctx)),
        ];
        self.gathering.insert(id, PendingPage { asked, view, coverage, deadline, alarms, answer });
        self.act(id, step, ctx);
    }

    fn act(&mut self, id: u64, step: CoverageStep, ctx: &mut Context<Self>) {
        match step {
            CoverageStep::Ask(stores) => self.ask(id, stores),
            CoverageStep::Enough => {
                let Some(gathered) = self.remove(id, ctx) else { return };
                let PendingPage { mut asked, view, coverage, deadline, answer, .. } = gathered;
                match asked.page(&view, coverage.into_pages(), self.parts.env.wall_ms()) {
                    Some(page) => drop(answer.send(Ok(page))),
                    None => self.gather(asked, deadline, answer, ctx),
                }
            }
            CoverageStep::Short => self.fall_short(id, ctx),
        }
    }

    fn ask(&mut self, id: u64, stores: Vec<StoreId>) {
        let Some(gathering) = self.gathering.get(&id) else { return };
        let (asked, epoch) = (&gathering.asked, gathering.view.ring.epoch);
        for store in stores {
            self.stores.ask(store, asked.cursor.partition, asked.message(id, epoch, millis_left(gathering.deadline)));
        }
        self.stores.send();
    }

    fn on_scanned(&mut self, id: u64, from: StoreId, result: Result<Scanned, ReplicaError>, ctx: &mut Context<Self>) {
        let Some(gathering) = self.gathering.get_mut(&id) else {
            return self.count_without(id, |asked| asked == from, ctx);
        };
        let has_moved = matches!(result, Err(ReplicaError::Moved(_)));
        if has_moved && self.parts.ring.load().ring.epoch > gathering.view.ring.epoch {
            if let Some(PendingPage { asked, deadline, answer, .. }) = self.remove(id, ctx) {
                self.gather(asked, deadline, answer, ctx);
            }
            return;
        }
        let step = match result.and_then(owner_page) {
            Ok(page) => gathering.coverage.on_page(from, page),
            Err(error) => gathering.coverage.on_failed(from, error.to_string()),
        };
        self.act(id, step, ctx);
    }

    fn on_slow(&mut self, id: u64, ctx: &mut Context<Self>) {
        let Some(gathering) = self.gathering.get_mut(&id) else { return };
        let step = gathering.coverage.on_slow();
        self.act(id, step, ctx);
    }

    fn on_deadline(&mut self, id: u64, ctx: &mut Context<Self>) {
        if let Some(gathering) = self.gathering.get_mut(&id) {
            gathering.coverage.on_deadline();
            self.fall_short(id, ctx);
        }
    }

    /// Fails every outstanding request to `store`, whose link was lost.
    fn on_lost(&mut self, store: StoreId, ctx: &mut Context<Self>) {
        let awaits = |(id, gathering): (&u64, &PendingPage)| gathering.coverage.awaits(store).then_some(*id);
        let waiting: Vec<u64> = self.gathering.iter().filter_map(awaits).collect();
        for id in waiting {
            self.on_scanned(id, store, Err(ReplicaError::Unreachable), ctx);
        }
        for id in self.counting.keys().copied().collect::<Vec<_>>() {
            self.count_without(id, |asked| asked == store, ctx);
        }
    }

    /// Fails a page because too few primaries responded.
    fn fall_short(&mut self, id: u64, ctx: &mut Context<Self>) {
        let Some(PendingPage { asked, view, coverage, answer, .. }) = self.remove(id, ctx) else { return };
        self.parts.stats.count(Counter::QuorumFailures);
        drop(answer.send(Err(asked.not_covered(&view, coverage.shortfall()))));
    }

    fn remove(&mut self, id: u64, ctx: &mut Context<Self>) -> Option<PendingPage> {
        let gathering = self.gathering.remove(&id)?;
        gathering.alarms.into_iter().for_each(|alarm| _ = ctx.cancel_future(alarm));
        Some(gathering)
    }
}
