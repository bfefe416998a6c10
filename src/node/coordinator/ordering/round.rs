//! The state of one round: a batch of requests, its claim on the key, and its results.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::cache::{Claim, Committed};
use crate::core::bucket::QuorumSize;
use crate::core::collection::{self, PageError, patch};
use crate::core::id::StoreId;
use crate::core::key::Key;
use crate::core::quorum::age::Reading;
use crate::core::quorum::claim::ClaimMachine;
use crate::core::quorum::write_back::WriteBack;
use crate::core::request::{Answer, Condition, Edited, Failure, KeyState, Kind, Operation, Options, Request, Value};
use crate::core::ring::Route;
use crate::core::version::fence::Ballot;
use crate::core::version::mint::Time;
use crate::core::version::{Object, Timestamp};
use crate::mutant;
use crate::node::coordinator::cluster::ClusterView;
use crate::node::coordinator::request::{Header, Job, Outcome, Requirements, changed};
use crate::node::coordinator::table::Table;
use crate::node::env::now;
use crate::node::stores::{Stores, millis_left};
use crate::node::view::RingView;
use crate::wire::message::ToReplica;

/// Writes under a retained claim carry its timestamp, so a concurrent plain write wins over all of them. This bounds
/// how old that timestamp gets.
const CLAIM_LIFETIME: Duration = Duration::from_secs(60);

pub(super) struct Round {
    key: Key,
    route: Arc<Route>,
    needs: Requirements,
    /// Fixed before the claim is sent: a later request must not be answered from an earlier read.
    batch: Vec<u64>,
    /// One for each request of the batch, once it is executed.
    results: Vec<Outcome>,
    claim: Option<Claim>,
    /// Whether replicas hold a lock that no proposal has ended.
    is_locked: bool,
    /// Whether the write is a proposal. An ordinary store request leaves the locks in place.
    is_proposed: bool,
    /// At first the key's cached version, later the version to cache if the round succeeds.
    committed: Option<Committed>,
    /// The type whose waiters must be woken once the write has ended.
    wakes: Option<collection::Kind>,
    /// A replica that has the pages of the collection that the claim has read; the local one if it should.
    page_source: Option<StoreId>,
}

/// The version that a batch is applied to.
pub(super) struct Base {
    pub values: Vec<Value>,
    pub context: Option<Bytes>,
    pub confirmation: Confirmation,
    /// Whether a client that uses causal contexts wrote it. Such writes do not queue, so no claim is retained.
    pub is_causal: bool,
}

/// What a round that changes nothing must do before it answers.
pub(super) enum Confirmation {
    None,
    /// The base came from the cache and may be stale.
    Claim,
    WriteBack(WriteBack),
    /// An unreachable primary may hold a failed proposal that outranks the base. A proposal of the base under this
    /// round's ballot outranks both.
    Rewrite,
}

impl Round {
    pub fn new(view: &RingView, key: Key, needs: Requirements, batch: Vec<u64>, committed: Option<Committed>) -> Round {
        let route = view.route(view.ring.partition_of(&key)).clone();
        Round {
            key,
            route,
            needs,
            batch,
            results: vec![],
            claim: None,
            is_locked: false,
            is_proposed: false,
            committed,
            wakes: None,
            page_source: None,
        }
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    pub fn into_key(self) -> Key {
        self.key
    }

    pub fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub fn needs(&self) -> Requirements {
        self.needs
    }

    pub fn batch(&self) -> &[u64] {
        &self.batch
    }

    /// The header of an operation that the round starts. Its deadline is independent of those of the batch.
    pub fn header(&self, cluster: &ClusterView) -> Header {
        let (config, started) = (cluster.config(), now());
        let timeout = config.timing.request_timeout().min(config.reap.grace().version_age_max());
        Header::new(self.key.clone(), self.route.clone(), started, started + timeout)
    }

    /// Why this node cannot run the round.
    pub fn obstacle(&self, cluster: &ClusterView, table: &Table, has_lease: bool) -> Option<Failure> {
        if !self.route.owners(self.needs.n).contains(&cluster.store()) {
            return Some(Failure::Moved { epoch: self.route.since });
        }
        (!has_lease).then(|| Failure::RingMayBeStale {
            kind: self.kind(table),
            node: cluster.config().id,
            applied: false,
        })
    }

    /// Whether the round's errors speak of a read or of a write.
    pub fn kind(&self, table: &Table) -> Kind {
        self.jobs(table).next().map_or(Kind::Write, Job::kind)
    }

    /// Whether `store` is the first primary of a partition that is not being rebalanced.
    pub fn is_first_primary(&self, store: StoreId) -> bool {
        self.route.owners.first() == Some(&store) && self.route.others.is_empty()
    }

    /// The requests of the batch that have not timed out.
    fn jobs<'a>(&'a self, table: &'a Table) -> impl DoubleEndedIterator<Item = &'a Job> {
        self.batch.iter().filter_map(|id| table.queued(*id)).map(|queued| &*queued.job)
    }

    /// The options of a batch that has only `SET`s and `DEL`s on one sloppy quorum.
    fn sloppy_options<'a>(&'a self, table: &'a Table) -> Option<&'a Options> {
        let options = &self.jobs(table).next()?.request.options;
        let is_alike = |job: &Job| job.may_fall_back(self.needs) && job.request.options == *options;
        self.jobs(table).all(is_alike).then_some(options)
    }

    /// If the batch has only `SET`s and needs no claim, returns the last of them, which replaces the others.
    pub fn plain_write(&mut self, cluster: &ClusterView, table: &Table) -> Option<Box<Job>> {
        let is_eligible = self.jobs(table).all(|job| matches!(job.request.operation, Operation::Put { .. }))
            && self.sloppy_options(table).is_some()
            && (self.is_first_primary(cluster.store()) && cluster.peers.is_stable_since(now())
                || mutant!(StandInSkipsClaim));
        let last = self.jobs(table).next_back().filter(|_| is_eligible)?;
        let mut job = Job::new(last.request.clone());
        job.expires_ms = last.expires_ms;
        (self.results, self.committed) = (vec![Ok(changed(true)); self.batch.len()], None);
        Some(job)
    }

    /// Takes the cached claim and value, and returns them as the base if the round can continue from them.
    pub fn continue_from_cache(&mut self, cluster: &ClusterView, view: &RingView, table: &Table) -> Option<Base> {
        let committed = self.committed.as_mut()?;
        let ((claim, value), context) = (committed.retained.take()?, Some(committed.context.clone()));
        // A `SET` or `DEL` needs a current timestamp, and a `WATCH` may have read a newer version than the cached one.
        let is_eligible = |job: &Job| match &job.request.operation {
            Operation::Edit { edit, .. } => job.is_ordered && !matches!(edit.condition, Condition::Unchanged { .. }),
            operation => !operation.is_write(),
        };
        let can_continue = claim.epoch == self.route.since
            && claim.made.elapsed() < CLAIM_LIFETIME
            && cluster.peers.is_stable_since(claim.made)
            && self.jobs(table).all(is_eligible)
            && !self.route.owners.iter().any(|store| cluster.peers.is_legacy(*store))
            // An unreachable node may be taking sloppy writes, which only a current timestamp outranks.
            && cluster.reaches_all_members(view);
        can_continue.then(|| {
            self.claim = Some(claim);
            Base { values: value.into_iter().collect(), context, confirmation: Confirmation::Claim, is_causal: false }
        })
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
        let conflict = cluster.ring().load().buckets.get(&self.key.bucket).conflict;
        let (primaries, partition, epoch) = (self.route.owners(self.needs.n), self.route.partition, self.route.since);
        let mut machine = ClaimMachine::new(cluster.store(), primaries, self.needs.r, conflict, &cluster.live());
        if machine.outcome().is_none() {
            for to in machine.pending() {
                if cluster.peers.is_legacy(to) {
                    // A refusal of the store request arrives before the answer to the fetch.
                    stores.ask(to, partition, header.store_message(id, Object::claim(ballot).encode(), None));
                    stores.ask(to, partition, header.fetch_message(id, Reading::Strict));
                } else {
                    let (key, deadline_ms) = (self.key.clone(), millis_left(header.deadline));
                    stores.ask(to, partition, ToReplica::Claim { id, epoch, deadline_ms, key, ballot });
                }
            }
            (self.claim, self.is_locked) = (Some(Claim { ballot, epoch, made: header.arrived }), true);
        }
        // The last primary's answer can save a strict round its rewrite.
        machine.wait_for_all(self.needs.is_strict);
        machine
    }

    /// The version that a granted claim has read.
    pub fn on_granted(&mut self, cluster: &ClusterView, view: &RingView, machine: &ClaimMachine) -> Base {
        let context = machine.merged().map(|object| object.context.encode(&self.key));
        self.committed.take_if(|version| Some(&version.context) != context.as_ref());
        let Some(object) = machine.merged() else {
            return Base { values: vec![], context, confirmation: Confirmation::None, is_causal: false };
        };
        if collection::paged_value(object).is_some() {
            let merged = Some(object.encode());
            let preference = |(store, held): &(StoreId, &Option<Bytes>)| {
                (**held == merged, (*store == cluster.store()) == (**held == merged))
            };
            self.page_source = machine.objects().max_by_key(preference).map(|(store, _)| store);
        }
        let slice = &view.ring.slices()[usize::from(self.route.partition.0)];
        let has_seen_all = machine.is_complete() && slice.motion.is_none() && slice.draining.is_empty();
        let is_causal = object.siblings.iter().any(|sibling| !sibling.is_command());
        let confirmation = if self.committed.is_some() {
            Confirmation::None
        } else if self.needs.is_strict && !has_seen_all && !is_causal && !mutant!(SkipStrictRewrite) {
            Confirmation::Rewrite
        } else {
            let plan = WriteBack::plan(&self.route, self.needs.n, object, machine.objects());
            plan.map_or(Confirmation::None, Confirmation::WriteBack)
        };
        Base { values: Value::all(object, cluster.env().wall_ms()), context, confirmation, is_causal }
    }

    /// Executes the batch in order until `execute` returns `None`. Removes and returns the remaining requests.
    pub fn execute(&mut self, table: &Table, mut execute: impl FnMut(&Job) -> Option<Outcome>) -> Vec<u64> {
        self.batch.retain(|id| table.queued(*id).is_some());
        self.results.clear();
        self.results.extend(self.batch.iter().map_while(|id| execute(&table.queued(*id)?.job)));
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
        let retained = self.claim.map(|claim| (claim, value));
        self.committed = context.map(|context| Committed { context, retained });
    }

    /// The write that stores `state` under the round's claim. `None` if the round has no claim.
    pub fn proposal(
        &mut self,
        table: &Table,
        own: StoreId,
        state: KeyState,
        is_causal: bool,
        now_ms: u64,
    ) -> Option<Box<Job>> {
        let (claim, expires_ms) = (self.claim?, state.expires_ms());
        self.wakes = state.kind_to_wake();
        let mut job = Job::new(Request { operation: state.write(now_ms), options: Options::default() });
        (job.time, job.expires_ms) = (Some(Time::Claimed(claim.ballot)), expires_ms);
        self.committed = None;
        // `SET` and `DEL` must succeed on their own quorum even if a primary fails after the claim.
        if let Some(options) = self.sloppy_options(table) {
            job.request.options = options.clone();
            return Some(job);
        }
        let w = Some(QuorumSize::Count(self.needs.w));
        job.request.options = Options { w, pw: w, sloppy: Some(false), alone: true, ..Options::default() };
        job.ballot = Some(Ballot { time: claim.ballot, is_retained: !self.is_locked });
        self.is_proposed = true;
        if !is_causal && self.jobs(table).any(|job| job.is_ordered) {
            let value = match &job.request.operation {
                Operation::Put { value, metadata, .. } => {
                    let bytes =
                        if collection::is_marker(metadata.as_ref()) { patch::root_of(value) } else { value.clone() };
                    Some(Value { bytes, metadata: metadata.clone(), written_ms: now_ms, expires_ms })
                }
                _ => None,
            };
            let retained = self.is_first_primary(own).then_some((claim, value));
            self.committed = Some(Committed { context: Default::default(), retained });
        }
        Some(job)
    }

    /// Each executed request, and whether it changed the key.
    pub fn changes(&self) -> impl Iterator<Item = (u64, bool)> {
        self.batch.iter().copied().zip(self.results.iter().map(is_change))
    }

    /// The round's write has succeeded with this causal context.
    pub fn on_written(&mut self, context: Bytes) {
        if self.claim.is_none() {
            return;
        }
        self.is_locked &= !self.is_proposed;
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

    /// Ends the locks of a round that has not proposed.
    pub fn release(&self, stores: &mut Stores) {
        let Some(Claim { ballot, .. }) = self.claim.filter(|_| self.is_locked) else { return };
        for &to in self.route.owners(self.needs.n) {
            stores.ask(to, self.route.partition, ToReplica::Release { key: self.key.clone(), ballot });
        }
    }
}

fn is_change(result: &Outcome) -> bool {
    matches!(result, Ok(Answer::Edited(Edited { done: true, .. })))
}
