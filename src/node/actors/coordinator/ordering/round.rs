//! The state of one round: a batch of requests, its claim on the key, and its results.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::merge::{self, Counter, Stamp, Writer};
use kv_core::collection::{self, PageError, patch};
use kv_core::id::StoreId;
use kv_core::impairment::Fitness;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::path::{
    Batch, BatchEntry, BatchQuorum, CachedClaim, NodeState, Requirements, RoundPath, Scope, Source, WriteMode,
};
use kv_core::quorum::claim::ClaimMachine;
use kv_core::quorum::write_back::WriteBack;
use kv_core::request::{Answer, Edited, Failure, Kind, Operation, Request, Value};
use kv_core::ring::Route;
use kv_core::version::fence::Ballot;
use kv_core::version::{Context, Dot, Object, Payload, Sibling, Timestamp};
use kv_wire::message::ToReplica;
use kv_wire::peer::{Constraints, PageRequest};

use super::base::{Base, Confirmation, LocalVersion};
use super::cache::{Claim, Committed};
use super::executor::NewValue;
use crate::actors::coordinator::cluster::ClusterView;
use crate::actors::coordinator::request::{Header, Job, Outcome, changed};
use crate::actors::coordinator::table::Table;
use crate::cluster::view::RingView;
use crate::peers::stores::{Stores, millis_left};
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
        let committed = committed.filter(|_| scope == Scope::Cluster);
        let bucket = view.buckets.settings(&key.bucket);
        let n_max = bucket.n.unwrap_or(u8::MAX);
        let n = if needs.is_zonal { route.owners.len() as u8 } else { view.ring.replication_of(route.partition) };
        let needs = needs.resized(n.min(n_max));
        let bucket_merges = cluster.merges(bucket);
        let each = batch.iter().filter_map(|id| table.queued(*id)).map(|queued| queued.job.constraints);
        let constraints = each.fold(Constraints::default(), |all, one| Constraints {
            after: all.after.max(one.after),
            until: all.until.into_iter().chain(one.until).min().filter(|_| !mutant!(IgnoreTimeLimits)),
            hold: all.hold.or(one.hold),
        });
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

    /// The timestamp of a write that the round computes now. A failed proposal must lose to those of later claims.
    pub fn timestamp(&self, cluster: &ClusterView) -> Timestamp {
        self.ballot().filter(|_| self.needs.merge.is_none()).unwrap_or_else(|| cluster.env().timestamp())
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

    /// The facts that decide the round's [`RoundPath`].
    pub fn describe<'a>(
        &'a self,
        cluster: &ClusterView,
        table: &'a Table,
        is_retry: bool,
    ) -> Batch<'a, impl Iterator<Item = BatchEntry<'a>> + Clone + use<'a>> {
        let cached = self.committed.as_ref().and_then(|Committed { retained, local, .. }| {
            let (Claim { epoch, made, .. }, _) = retained.as_ref()?;
            let (age, is_undisturbed) = (made.elapsed(), cluster.peers.is_stable_since(*made));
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

    pub fn give_up_claim(&mut self, stores: &mut Stores, obstacle: Option<Failure>) {
        self.release(stores);
        (self.claim, self.committed) = (ClaimState::Abandoned(obstacle.map(Box::new)), None);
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
        let (primaries, is_live) = (self.route.owners(self.needs.n), cluster.live());
        let replaced = primaries.iter().find(|store| !is_live(**store)).or(primaries.last());
        replaced.copied().filter(|_| !self.route.is_owner(cluster.store(), self.n_max))
    }

    /// The write of [`RoundPath::PlainWrite`].
    pub fn plain_write(&mut self, table: &Table) -> Option<Box<Job>> {
        let last = self.jobs(table).next_back()?;
        let mut job = Job::new(last.request.clone(), Source::Round(self.route.since));
        (job.expires_ms, job.constraints) = (last.expires_ms, Constraints { hold: None, ..self.constraints });
        (self.results, self.committed) = (vec![Ok(changed(true)); self.batch.len()], None);
        Some(job)
    }

    /// Takes the cached claim, and returns the cached value as the base.
    pub fn continue_from_cache(&mut self) -> Option<Base> {
        let committed = self.committed.as_mut()?;
        let ((claim, value), local) = (committed.retained.take()?, committed.local.take());
        let (values, context) = (value.into_iter().collect(), Some(committed.context.clone()));
        self.claim = ClaimState::Retained(claim);
        Some(Base { values, context, confirmation: Confirmation::Claim, is_causal: false, local })
    }

    /// Keeps only the context of the cached version, which may spare a new claim its write-back.
    pub fn discard_retained_claim(&mut self) {
        if let Some(committed) = self.committed.as_mut().filter(|committed| committed.retained.is_some()) {
            (committed.retained, committed.local) = (None, None);
        }
    }

    /// Sends a claim to the live primaries, unless they are too few.
    pub fn claim(
        &mut self,
        id: u64,
        header: &Header,
        ballot: Timestamp,
        cluster: &ClusterView,
        stores: &mut Stores,
    ) -> ClaimMachine {
        let conflict = cluster.ring().load().buckets.settings(&self.key.bucket).conflict;
        let (primaries, partition, epoch) = (self.route.owners(self.needs.n), self.route.partition, self.route.since);
        let mut machine = ClaimMachine::new(cluster.store(), primaries, self.needs.r, conflict, &cluster.live());
        machine.include(self.other_acceptors(), &cluster.live());
        if machine.outcome().is_none() {
            for to in machine.pending() {
                let (key, deadline_ms) = (self.key.clone(), millis_left(header.deadline));
                stores.ask(to, partition, ToReplica::Claim { id, epoch, deadline_ms, key, ballot });
            }
            self.claim = ClaimState::Locked(Claim { ballot, epoch, made: header.arrived });
        }
        // The last primary's answer can save a strict round its rewrite.
        let is_slow = |store: &StoreId| cluster.ranking.fitness(*store) == Fitness::Slow;
        machine.wait_for_all(self.needs.is_strict && !primaries.iter().any(is_slow) || self.scope == Scope::AllZones);
        machine
    }

    /// The second set of primaries, if the number of primaries is changing.
    fn other_acceptors(&self) -> &[StoreId] {
        if self.route.others.len() == self.route.owners.len() { &[] } else { self.route.others(self.n_max) }
    }

    /// The version that a granted claim has read. If the round may write a mergeable value, returns instead the
    /// versions that the local replica must catch up with.
    pub fn on_granted(
        &mut self,
        cluster: &ClusterView,
        view: &RingView,
        machine: &ClaimMachine,
    ) -> Result<Base, Vec<(StoreId, Context)>> {
        let slice = &view.ring.slices()[usize::from(self.route.partition.0)];
        let are_complete = machine.is_complete() && slice.motion.is_none() && slice.draining.is_empty();
        if self.bucket_merges || machine.merged().and_then(merge::find).is_some() {
            let objects = machine.objects().map(|(store, object)| (store, object.clone())).collect();
            self.grants = Some(Grants { objects, are_complete });
            let context = |object: &Option<Bytes>| Some(Object::decode(object.as_ref()?).ok()?.context);
            return Err(machine.objects().filter_map(|(store, object)| Some((store, context(object)?))).collect());
        }
        if let Some(object) = machine.merged().filter(|object| collection::paged_value(object).is_some()) {
            let merged = Some(object.encode());
            let preference = |(store, held): &(StoreId, &Option<Bytes>)| {
                (**held == merged, (*store == cluster.store()) == (**held == merged))
            };
            self.page_source = machine.objects().max_by_key(preference).map(|(store, _)| store);
        }
        let base = Base::of(&self.key, machine.merged(), cluster.env().wall_ms());
        Ok(self.confirm(base, machine.merged(), machine.objects(), are_complete))
    }

    /// The local replica's version, which includes all that the round has read.
    pub fn on_opened(&mut self, cluster: &ClusterView, local: Option<(Object, Bytes)>, dot: Dot) -> Base {
        let (object, encoded) = local.unzip();
        let base = Base::local(&self.key, object.as_ref(), dot, cluster.env().wall_ms());
        self.page_source = Some(cluster.store());
        let Some(Grants { mut objects, are_complete }) = self.grants.take() else { return base };
        if objects.iter().all(|(_, granted)| *granted != encoded) {
            // The version is new, and may not even be durable here.
            objects.push((cluster.store(), None));
        }
        // A rewrite would not outrank anything that merges.
        let are_complete = are_complete || base.local.as_ref().is_some_and(|local| local.is_mergeable);
        self.confirm(base, object.as_ref(), objects.iter().map(|(store, object)| (*store, object)), are_complete)
    }

    /// Decides how `base`, which is `object`, is confirmed, given the objects of the primaries that granted the claim.
    fn confirm<'a>(
        &mut self,
        mut base: Base,
        object: Option<&Object>,
        granted: impl Iterator<Item = (StoreId, &'a Option<Bytes>)> + Clone,
        are_complete: bool,
    ) -> Base {
        self.committed.take_if(|version| Some(&version.context) != base.context.as_ref());
        // No version outranks a write that merges with it.
        let merges = self.needs.merge.is_some() || base.local.as_ref().is_some_and(|local| local.is_mergeable);
        if self.constraints.after.is_some() && !merges && !base.is_causal {
            return Base { confirmation: Confirmation::Rewrite, ..base };
        }
        let Some(object) = object.filter(|_| self.committed.is_none()) else { return base };
        if self.needs.is_strict && !are_complete && !base.is_causal && !mutant!(SkipStrictRewrite) {
            base.confirmation = Confirmation::Rewrite;
        } else if let Some(plan) = WriteBack::plan(&self.route, self.n_max, object, granted) {
            base.confirmation = Confirmation::WriteBack(plan);
        }
        base
    }

    /// What the batch needs in order to change a mergeable value.
    pub fn writer(&self, cluster: &ClusterView, base: &Base) -> Option<Writer> {
        let LocalVersion { dot, time, .. } = *base.local.as_ref()?;
        Some(Writer { stamp: Stamp::after(self.timestamp(cluster).max(time), dot), creates: self.bucket_merges })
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

    /// The write that stores `new`. `None` if it needs a claim that the round does not have.
    pub fn proposal(
        &mut self,
        table: &Table,
        own: StoreId,
        new: NewValue,
        base: Base,
        now_ms: u64,
    ) -> Option<Box<Job>> {
        let NewValue { operation, counter, writer, expires_ms, is_mergeable, wakes } = new;
        let was_mergeable = base.local.as_ref().is_some_and(|local| local.is_mergeable);
        let is_absent = matches!(operation, Operation::Delete { .. });
        let is_stamped = is_mergeable || is_absent && (was_mergeable || self.needs.merge.is_some());
        let stamp = writer.map(|writer| writer.stamp).filter(|_| is_stamped);
        let (claim, is_retained) = (self.claim.get(), self.has_retained_claim());
        let ballot = claim.map(|claim| Ballot { time: claim.ballot, is_retained });
        let quorum = self.quorum(table);
        let (mode, options) = WriteMode::of_round(self.needs, quorum, stamp, ballot)?;
        (self.wakes, self.committed) = (wakes, None);
        let mut job = Job::new(Request { operation, options }, Source::Round(self.route.since));
        (job.mode, job.expires_ms) = (mode, expires_ms);
        if let (ClaimState::Locked(claim), Some(_)) = (&self.claim, mode.proposal()) {
            self.claim = ClaimState::Proposed(*claim);
        }
        let is_cached = !matches!(quorum, BatchQuorum::Sloppy(_))
            && !base.is_causal
            && self.jobs(table).any(|job| job.source.is_ordered());
        if let Some(claim) = claim.filter(|_| is_cached) {
            let value = match (&job.request.operation, &counter) {
                (_, Some(counter)) => Some((counter.clone().value(), None)),
                (Operation::Put { value, metadata, .. }, _) if collection::is_marker(metadata.as_ref()) => {
                    Some((patch::root_of(value), metadata.clone()))
                }
                (Operation::Put { value, metadata, .. }, _) => Some((value.clone(), metadata.clone())),
                _ => None,
            };
            let value = value.map(|(bytes, metadata)| Value { bytes, metadata, written_ms: now_ms, expires_ms });
            // A write that is not stamped starts an actor of its own, unless the replica already has one for the key.
            let written = writer.map(|writer| writer.stamp).filter(|written| is_stamped || written.dot().counter > 1);
            let local = written.map(|written| {
                let counter = counter.or_else(|| {
                    let Value { bytes, metadata, .. } = value.clone()?;
                    let (dot, time, payload) = (written.dot(), claim.ballot, Payload::Value(bytes));
                    Counter::of_string(&Sibling { dot, time, payload, metadata, expires_ms })
                });
                let dot = Dot { counter: written.dot().counter + 1, ..written.dot() };
                LocalVersion { dot, time: written.time(), is_mergeable, counter }
            });
            let retained = RoundPath::is_first_primary(&self.route, own).then_some((claim, value));
            self.committed = Some(Committed { context: Default::default(), retained, local });
        }
        Some(job)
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

    /// The round's write has succeeded with this causal context.
    pub fn on_written(&mut self, context: Bytes) {
        if !self.has_claim() && self.needs.merge.is_none() {
            return;
        }
        if let ClaimState::Proposed(claim) = self.claim {
            self.claim = ClaimState::Retained(claim);
        }
        // Only the last change has seen everything that the new context covers.
        if let Some(Ok(Answer::Edited(last))) = self.results.iter_mut().rfind(|result| is_change(result)) {
            last.context = Some(context.clone());
        } else {
            for result in &mut self.results {
                if let Ok(Answer::Read { context: rewritten, .. }) = result {
                    *rewritten = Some(context.clone());
                }
            }
        }
        if let Some(version) = &mut self.committed {
            version.context = context;
        }
    }

    pub fn take_results(&mut self) -> impl Iterator<Item = (u64, Outcome)> {
        self.batch.iter().copied().zip(self.results.drain(..))
    }

    pub fn take_committed(&mut self) -> Option<Committed> {
        self.committed.take()
    }

    /// Ends the pin and the locks of a round that has not proposed.
    pub fn release(&self, stores: &mut Stores) {
        if self.is_pinned {
            stores.tell_own(self.route.partition, self.key.clone(), PageRequest::Unpin);
        }
        let (ClaimState::Locked(Claim { ballot, .. }) | ClaimState::Proposed(Claim { ballot, .. })) = self.claim else {
            return;
        };
        let primaries = self.route.owners(self.needs.n);
        for &to in primaries.iter().chain(self.other_acceptors().iter().filter(|store| !primaries.contains(store))) {
            stores.ask(to, self.route.partition, ToReplica::Release { key: self.key.clone(), ballot });
        }
    }
}

fn is_change(result: &Outcome) -> bool {
    matches!(result, Ok(Answer::Edited(Edited { done: true, .. })))
}
