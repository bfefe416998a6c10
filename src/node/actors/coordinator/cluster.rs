//! The Coordinator's view of its node and of the cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_config::{Config, NodeConfig};
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::impairment::Ranking;
use kv_core::key::Key;
use kv_core::path::Scope;
use kv_core::quorum::Shortfall;
use kv_core::quorum::size::QuorumSizes;
use kv_core::request::{Failure, Interpret, Kind};
use kv_core::ring::Route;
use kv_core::version::{Timestamp, wall_ms};
use kv_wire::message::ReplicaError;

use super::latency::Latencies;
use super::peers::Peers;
use super::request::Header;
use crate::clients::admission::{Admission, overloaded};
use crate::cluster::lease::{Lease, Term};
use crate::cluster::view::{RingView, SharedHealth, SharedRing};
use crate::redis::RedisState;
use crate::runtime::env::Env;
use crate::stats::Stats;
use crate::store::disk::Gate;
use crate::store::pages::whole_object;

/// The dependencies of a Coordinator.
#[derive(Clone)]
pub struct CoordinatorParts {
    pub store: StoreId,
    pub config: Arc<Config>,
    pub ring: SharedRing,
    /// The peers that this arbiter's links reach.
    pub health: SharedHealth,
    /// Whether the local store accepts writes.
    pub gate: Arc<Gate>,
    pub lease: Lease,
    pub admission: Arc<Admission>,
    /// Runs the programs in edits.
    pub interpret: Interpret,
    pub stats: Arc<Stats>,
    pub env: Env,
}

/// Everything that decides where an operation is sent and whether its result counts. It holds no operation's state.
pub struct ClusterView {
    parts: CoordinatorParts,
    /// The reachable peers. They change on this event loop, and so only between turns.
    health: Arc<Vec<StoreId>>,
    /// The ring's epoch at the start of the turn, which answers report.
    pub epoch: Epoch,
    pub peers: Peers,
    pub latencies: Latencies,
    pub ranking: Arc<Ranking>,
    /// Without it, the Coordinator serves no collections.
    pub(super) redis: Option<Arc<RedisState>>,
}

impl ClusterView {
    pub fn new(parts: CoordinatorParts) -> ClusterView {
        let (health, epoch, latencies) = Default::default();
        ClusterView { parts, health, epoch, peers: Peers::new(), latencies, ranking: Arc::default(), redis: None }
    }

    pub fn begin_turn(&mut self) {
        (self.health, self.epoch) = (self.parts.health.load_full(), self.parts.ring.load().ring.epoch);
    }

    pub fn set_ranking(&mut self, ranking: Arc<Ranking>) {
        // No read would correct the samples from the time of a fault.
        self.latencies.forget(|store| ranking.fitness(store) < self.ranking.fitness(store));
        self.ranking = ranking;
    }

    /// The local store.
    pub fn store(&self) -> StoreId {
        self.parts.store
    }

    pub fn config(&self) -> &NodeConfig {
        &self.parts.config.node
    }

    pub fn env(&self) -> &Env {
        &self.parts.env
    }

    /// How long it takes the hybrid clock to pass `timestamp`.
    pub fn time_until(&self, timestamp: Timestamp) -> Duration {
        let ahead = timestamp.checked_sub(self.env().timestamp());
        Duration::from_millis(ahead.map_or(0, |ahead| wall_ms(ahead) + 1))
    }

    pub fn stats(&self) -> &Stats {
        &self.parts.stats
    }

    pub fn admission(&self) -> &Admission {
        &self.parts.admission
    }

    pub fn ring(&self) -> &SharedRing {
        &self.parts.ring
    }

    pub fn node_of(&self, store: StoreId) -> NodeId {
        self.parts.ring.load().ring.node_of(store)
    }

    pub fn nodes_of(&self, stores: impl Iterator<Item = StoreId>) -> Vec<NodeId> {
        let view = self.parts.ring.load();
        stores.map(|store| view.ring.node_of(store)).collect()
    }

    pub fn accepts_writes(&self) -> bool {
        self.parts.gate.is_open()
    }

    /// Whether a store is reachable or the local one.
    pub fn live(&self) -> impl Fn(StoreId) -> bool {
        |store| store == self.parts.store || self.health.binary_search(&store).is_ok()
    }

    /// The peers that this arbiter's links reach.
    pub fn reachable(&self) -> &[StoreId] {
        &self.health
    }

    /// The object with all pages of its collection. `None` if the local store lacks that version or has replaced it.
    pub fn whole(&self, key: &Key, object: &Bytes) -> Option<Bytes> {
        whole_object(&*self.redis.as_ref()?.pages, key, object).ok()
    }

    /// The scope and route of an operation, within this node's zone if it asks for that and the ring allows it.
    #[inline]
    pub fn route(&self, view: &RingView, key: &Key, partition: Partition, is_zonal: bool) -> (Scope, Arc<Route>) {
        match is_zonal.then(|| view.zone_route(partition, &key.bucket, self.store())).flatten() {
            Some(local) => (Scope::Zone, local),
            None if view.is_zoned(&key.bucket) => (Scope::AllZones, view.route(partition).clone()),
            None => (Scope::Cluster, view.route(partition).clone()),
        }
    }

    /// How long an operation waits for replicas that its quorum does not need, but whose zones' quorums do.
    pub fn zone_wait(&self) -> Duration {
        self.operation_timeout() / 5
    }

    /// The request timeout, unless a short tombstone grace period ends operations sooner.
    pub fn operation_timeout(&self) -> Duration {
        let config = self.config();
        config.reap.cut(config.timing.request_timeout())
    }

    /// A node with a lease may serve strict requests, and will promptly learn of any newer ring.
    pub fn has_lease(&self) -> bool {
        self.parts.lease.is_held(self.parts.env.boot_time())
    }

    /// The lease and the ring, loaded in that order so that the ring is at least as new as the one the lease covers.
    pub fn leased_ring(&self) -> (Term, Arc<RingView>) {
        let term = self.parts.lease.term();
        (term, self.parts.ring.load_full())
    }

    /// Refuses to start a strict request without a lease. `term` and `view` come from [`Self::leased_ring`].
    pub fn check_lease(&self, view: &RingView, term: Term, sizes: QuorumSizes, kind: Kind) -> Result<(), Failure> {
        if !sizes.is_strict() || term.is_held(self.parts.env.boot_time()) {
            return Ok(());
        }
        Err(Failure::RingMayBeStale { kind, node: view.ring.node_of(self.parts.store), applied: false })
    }

    /// Checks the lease again before a strict request succeeds. If it has expired, a read is refused, and a write,
    /// which its replicas have already stored, has an unknown outcome.
    pub fn recheck_lease(&self, sizes: QuorumSizes, kind: Kind) -> Result<(), Failure> {
        if !sizes.is_strict() {
            return Ok(());
        }
        if !self.has_lease() {
            let node = self.node_of(self.parts.store);
            return Err(Failure::RingMayBeStale { kind, node, applied: kind == Kind::Write });
        }
        self.report_lease_use();
        Ok(())
    }

    /// Lets a simulation check that this node really has a session whenever it relies on its lease.
    pub fn report_lease_use(&self) {
        if let Some(observer) = self.parts.env.observer() {
            observer.strict_counted(self.parts.store);
        }
    }

    /// The error for an operation that missed its quorum.
    pub fn failure(&self, header: &Header, kind: Kind, shortfall: Shortfall) -> Failure {
        let Shortfall { needed, got, primaries_needed, primaries_got, applied, .. } = shortfall;
        let nodes = |stores: &[StoreId]| {
            let mut nodes = self.nodes_of(stores.iter().copied());
            nodes.sort();
            nodes
        };
        let (missing, unleased) = (nodes(&shortfall.missing), nodes(&shortfall.unleased));
        if shortfall.timed_out {
            let after_ms = header.arrived.elapsed().as_millis() as u32;
            return Failure::Timeout { kind, needed, got, waiting_for: missing, after_ms, applied };
        }
        Failure::QuorumNotMet { kind, needed, got, primaries_needed, primaries_got, missing, unleased, applied }
    }

    /// The error for a request that `store` refused without executing it.
    pub fn refusal(&self, store: StoreId, error: &ReplicaError) -> Failure {
        match error {
            ReplicaError::Overloaded(limit) => overloaded(limit),
            ReplicaError::MissingPages => Failure::MissingPages { node: self.node_of(store) },
            error => Failure::Unavailable { node: self.node_of(store), reason: error.to_string() },
        }
    }

    /// The error for a request that timed out before it started here: it was forwarded, or waited for a ring or links.
    pub fn timeout(&self, header: &Header, kind: Kind, forwarded_to: Option<StoreId>) -> Failure {
        Failure::Timeout {
            kind,
            needed: 1,
            got: 0,
            waiting_for: forwarded_to.map(|store| self.node_of(store)).into_iter().collect(),
            after_ms: header.arrived.elapsed().as_millis() as u32,
            applied: kind == Kind::Write && forwarded_to.is_some(),
        }
    }
}
