//! The state of one round: a batch of requests, its [`claim`] on the key, its [`proposal`] and its results.

mod claim;
mod proposal;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{self, PageError};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::path::{Batch, BatchEntry, BatchQuorum, CachedClaim, NodeState, Requirements, Scope};
use kv_core::request::{Answer, Edited, Failure, Kind, Value};
use kv_core::ring::Route;
use kv_core::version::Timestamp;
use kv_wire::peer::Constraints;

pub(super) use self::claim::granted_versions;
use super::cache::{Claim, Committed};
use crate::actors::coordinator::cluster::ClusterView;
use crate::actors::coordinator::request::{Header, Job, Outcome};
use crate::actors::coordinator::table::Table;
use crate::cluster::view::RingView;
use crate::runtime::env::now;

pub(super) struct Round {
    key: Key,
    route: Arc<Route>,
    scope: Scope,
    /// Whether the local replica may be holding back other writes of the key.
    is_pinned: bool,
    needs: Requirements,
    /// The most primaries that the bucket uses of any list.
    n_max: u8,
    /// Fixed before the claim is sent: a later request must not be answered from an earlier read.
    batch: Vec<u64>,
    /// The strictest constraints of the batch.
    constraints: Constraints,
    /// One for each request of the batch, once it is executed.
    results: Vec<Outcome>,
    claim: ClaimState,
    /// At first the key's cached version, later the version to cache if the round succeeds.
    committed: Option<Committed>,
    /// The type whose waiters must be woken once the write has ended.
    wakes: Option<collection::Kind>,
    /// A replica that has the pages of the collection that the claim has read; the local one if it should.
    page_source: Option<StoreId>,
    /// Kept while the local replica catches up.
    grants: Option<Grants>,
    /// Whether the bucket's new keys are mergeable.
    bucket_merges: bool,
}

enum ClaimState {
    /// The round has not claimed its key, and may not need to.
    None,
    /// A round of mergeable commands runs without a claim. The failure says why, if it wanted one.
    Abandoned(Option<Box<Failure>>),
    /// Replicas hold the claim's lock.
    Locked(Claim),
    /// The round's proposal will end the locks if it succeeds. An ordinary store request leaves them in place.
    Proposed(Claim),
    /// A proposal of this round or an earlier one has succeeded under the claim.
    Retained(Claim),
}

impl ClaimState {
    fn get(&self) -> Option<Claim> {
        match *self {
            ClaimState::Locked(claim) | ClaimState::Proposed(claim) | ClaimState::Retained(claim) => Some(claim),
            ClaimState::None | ClaimState::Abandoned(_) => None,
        }
    }
}

/// What the primaries reported to a granted claim.
struct Grants {
    objects: Vec<(StoreId, Option<Bytes>)>,
    /// Whether no primary can hold a write that they do not include.
    are_complete: bool,
}

impl Round {
    pub fn new(
        cluster: &ClusterView,
        view: &RingView,
        table: &Table,
        key: Key,
        needs: Requirements,
        batch: Vec<u64>,
        committed: Option<Committed>,
    ) -> Round {
        let (scope, route) = cluster.route(view, &key, view.ring.partition_of(&key), needs.is_zonal);
        // The writes of local quorums ignore a retained claim.
        let committed = if scope == Scope::Cluster { committed } else { None };
        let bucket = view.buckets.settings(&key.bucket);
        let n_max = bucket.n.unwrap_or(u8::MAX);
        let n = if needs.is_zonal { route.owners.len() as u8 } else { view.ring.replication_of(route.partition) };
        let needs = needs.resized(n.min(n_max));
        let bucket_merges = cluster.merges(bucket);
        let mut constraints = Constraints::default();
        for queued in batch.iter().filter_map(|id| table.queued(*id)) {
            let Constraints { after, until, hold } = queued.job.constraints;
            constraints.after = constraints.after.max(after);
            constraints.hold = constraints.hold.or(hold);
            if let Some(until) = until
                && !mutant!(IgnoreTimeLimits)
            {
                constraints.until = Some(constraints.until.map_or(until, |earlier| earlier.min(until)));
            }
        }
        Round {
            key,
            constraints,
            route,
            scope,
            is_pinned: false,
            needs,
            n_max,
            batch,
            results: vec![],
            claim: ClaimState::None,
            committed,
            wakes: None,
            page_source: None,
            grants: None,
            bucket_merges,
        }
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    pub fn into_key(self: Box<Self>) -> Key {
        self.key
    }

    pub fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub fn scope(&self) -> Scope {
        self.scope
    }

    pub fn on_catch_up(&mut self) {
        self.is_pinned = self.scope != Scope::Cluster;
    }

    /// Returns whether the caller must unpin the key.
    pub fn take_pin(&mut self) -> bool {
        std::mem::take(&mut self.is_pinned)
    }

    pub fn needs(&self) -> Requirements {
        self.needs
    }

    pub fn constraints(&self) -> Constraints {
        self.constraints
    }

    pub fn ballot(&self) -> Option<Timestamp> {
        self.claim.get().map(|claim| claim.ballot)
    }

    pub fn batch(&self) -> &[u64] {
        &self.batch
    }

    /// The header of an operation that the round starts. Its deadline is independent of those of the batch.
    pub fn header(&self, cluster: &ClusterView) -> Header {
        let started = now();
        let deadline = started + Round::timeout(cluster, Duration::ZERO);
        Header { scope: self.scope, ..Header::new(self.key.clone(), self.route.clone(), started, deadline) }
    }

    pub fn timeout(cluster: &ClusterView, extra_time: Duration) -> Duration {
        let config = cluster.config();
        (config.timing.request_timeout() + extra_time).min(config.reap.grace().version_age_max())
    }

    /// The facts that decide the round's [`RoundPath`](kv_core::path::RoundPath).
    pub fn describe<'a>(
        &'a self,
        cluster: &ClusterView,
        table: &'a Table,
        is_retry: bool,
    ) -> Batch<'a, impl Iterator<Item = BatchEntry<'a>> + Clone + use<'a>> {
        let cached = self.committed.as_ref().and_then(|Committed { retained, local, .. }| {
            let (Claim { epoch, made, .. }, _) = retained.as_ref()?;
            let age = made.elapsed();
            let is_undisturbed = cluster.peers.is_stable_since(*made);
            Some(CachedClaim { epoch: *epoch, age, is_undisturbed, has_local_version: local.is_some() })
        });
        Batch {
            entries: self.batch.iter().filter_map(|id| table.batch_entry(*id)),
            route: &self.route,
            needs: self.needs,
            after: self.constraints.after,
            until: self.constraints.until,
            changes_hold: self.constraints.hold_change().is_some(),
            is_retry,
            bucket_merges: self.bucket_merges,
            cached,
        }
    }

    /// Whether the round's errors speak of a read or of a write.
    pub fn kind(&self, table: &Table) -> Kind {
        self.jobs(table).next().map_or(Kind::Write, Job::kind)
    }

    /// The requests of the batch that have not timed out.
    pub fn jobs<'a>(&'a self, table: &'a Table) -> impl DoubleEndedIterator<Item = &'a Job> + Clone {
        self.batch.iter().filter_map(|id| table.queued(*id)).map(|queued| &*queued.job)
    }

    pub fn quorum<'a>(&self, table: &'a Table) -> BatchQuorum<'a> {
        let requests = self.batch.iter().filter_map(|id| table.queued(*id)).map(|queued| &queued.job.request);
        BatchQuorum::of(self.needs, requests)
    }

    pub fn has_claim(&self) -> bool {
        self.claim.get().is_some()
    }

    pub fn claim_obstacle(&self) -> Option<&Failure> {
        let ClaimState::Abandoned(obstacle) = &self.claim else { return None };
        obstacle.as_deref()
    }

    /// The primary that this node stands in for, as its write will choose it.
    pub fn hint(&self, cluster: &ClusterView) -> Option<StoreId> {
        if self.route.is_owner(cluster.store(), self.n_max) {
            return None;
        }
        let primaries = self.route.owners(self.needs.n);
        let is_live = cluster.live();
        primaries.iter().find(|store| !is_live(**store)).or(primaries.last()).copied()
    }

    /// Forgets the requests that have ended.
    pub fn drop_ended(&mut self, table: &Table) {
        self.batch.retain(|id| table.queued(*id).is_some());
    }

    /// Takes the results of the first requests. Removes and returns the others.
    pub fn on_executed(&mut self, results: Vec<Outcome>) -> Vec<u64> {
        self.results = results;
        self.batch.split_off(self.results.len())
    }

    /// Why the batch could not be executed here, if the local store lacks pages of the base.
    pub fn page_failure(&self) -> Option<&Failure> {
        self.results.iter().filter_map(|result| result.as_ref().err()).find(|failure| PageError::of(failure).is_some())
    }

    pub fn page_source(&self) -> Option<StoreId> {
        self.page_source
    }

    pub fn kind_to_wake(&self) -> Option<collection::Kind> {
        self.wakes
    }

    /// Trusts a cached base without confirming it. Only the injected bug `AnswerFromCache` does this.
    pub fn keep_unconfirmed(&mut self, value: Option<Value>, context: Option<Bytes>) {
        let retained = self.claim.get().map(|claim| (claim, value));
        self.committed = context.map(|context| Committed { context, retained, local: None });
    }

    pub fn has_retained_claim(&self) -> bool {
        matches!(self.claim, ClaimState::Retained(_))
    }

    pub fn has_skipped_claim(&self) -> bool {
        !self.needs.is_zonal && matches!(self.claim, ClaimState::None | ClaimState::Retained(_))
    }

    /// Each executed request, and whether it changed the key.
    pub fn changes(&self) -> impl Iterator<Item = (u64, bool)> {
        self.batch.iter().copied().zip(self.results.iter().map(is_change))
    }

    pub fn take_results(&mut self) -> impl Iterator<Item = (u64, Outcome)> {
        self.batch.iter().copied().zip(self.results.drain(..))
    }

    pub fn take_committed(&mut self) -> Option<Committed> {
        self.committed.take()
    }
}

fn is_change(result: &Outcome) -> bool {
    matches!(result, Ok(Answer::Edited(Edited { done: true, .. })))
}
