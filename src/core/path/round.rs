//! How a round obtains the version that its batch starts from, and which quorum stores its result.

use std::time::Duration;

use super::request::{kind_of, no_primary};
use super::{NodeState, Requirements, Source};
use crate::bucket::QuorumSize;
use crate::id::{Epoch, StoreId};
use crate::impairment::Fitness;
use crate::mutant;
use crate::request::{Condition, Failure, Kind, Operation, Options, ReplicaChoice, Request};
use crate::ring::{Ring, Route};
use crate::version::Timestamp;

/// Writes under a retained claim carry its timestamp, so a concurrent plain write wins over all of them. This bounds
/// how old that timestamp gets.
pub(super) const CLAIM_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RoundPath {
    /// Claim the key on a majority of primaries, which also reads it.
    Claim,
    /// Continue from the claim and the value of the previous round.
    Cached,
    /// Read nothing, and write the last `SET` of the batch, which replaces the others.
    PlainWrite,
    /// Read a sloppy quorum for mergeable commands. The failure says why the round has no claim, if it wanted one.
    Unclaimed(Option<Failure>),
    /// The request only acquires, renews or releases a hold on the queue.
    ChangeHold,
    /// Pass the requests on to the next primary.
    Decline(Failure),
}

/// The requests of one round, and the state of their key's queue.
pub struct Batch<'a, I> {
    pub entries: I,
    pub route: &'a Route,
    pub needs: Requirements,
    /// The timestamp that the round must outrank.
    pub after: Option<Timestamp>,
    /// The highest timestamp that the round's write may get.
    pub until: Option<Timestamp>,
    pub changes_hold: bool,
    /// Whether the key's previous round had to be retried.
    pub is_retry: bool,
    /// Whether the bucket's new keys are mergeable.
    pub bucket_merges: bool,
    pub cached: Option<CachedClaim>,
}

#[derive(Clone, Copy)]
pub struct BatchEntry<'a> {
    pub request: &'a Request,
    pub source: Source,
    /// The partition's epoch on the node that chose this one for the request.
    pub routed_at: Epoch,
}

/// A claim that the key's previous round has retained.
#[derive(Clone, Copy)]
pub struct CachedClaim {
    pub epoch: Epoch,
    pub age: Duration,
    /// Whether the links were stable when the claim was made, and have not changed since.
    pub is_undisturbed: bool,
    /// Whether a mergeable value can be written without asking the local replica.
    pub has_local_version: bool,
}

impl RoundPath {
    /// `has_lease` must have been read before `ring`, so that the lease covers that ring.
    #[inline]
    pub fn choose<'a>(
        node: &impl NodeState,
        has_lease: bool,
        ring: &Ring,
        batch: &Batch<'a, impl Iterator<Item = BatchEntry<'a>> + Clone>,
    ) -> RoundPath {
        if let Some(obstacle) = batch.obstacle(node, has_lease || batch.needs.is_zonal, ring) {
            RoundPath::without_claim(batch.needs, obstacle)
        } else if batch.is_retry && batch.should_give_way(node) {
            // The ballots of a slow node are outdated when they arrive, so it could lose every attempt.
            let reason = "it is slow, and another primary orders the key".into();
            RoundPath::Decline(Failure::Unavailable { node: node.node(), reason })
        } else if batch.changes_hold {
            RoundPath::ChangeHold
        } else if batch.needs.merge.is_some_and(|merge| !merge.claims) {
            RoundPath::Unclaimed(None)
        } else if batch.needs.is_zonal || batch.may_skip_claim(node) {
            RoundPath::PlainWrite
        } else if batch.cached.is_some_and(|claim| batch.can_continue(node, ring, claim)) {
            RoundPath::Cached
        } else {
            RoundPath::Claim
        }
    }

    /// The path of a round that cannot claim its key because of `obstacle`.
    pub fn without_claim(needs: Requirements, obstacle: Failure) -> RoundPath {
        if needs.merge.is_none() || matches!(obstacle, Failure::Moved { .. }) {
            RoundPath::Decline(obstacle)
        } else {
            RoundPath::Unclaimed(Some(obstacle))
        }
    }

    /// Whether `store` is the first primary of a partition that is not being rebalanced. Only that one skips claims.
    #[inline]
    pub fn is_first_primary(route: &Route, store: StoreId) -> bool {
        route.owners.first() == Some(&store) && route.others.is_empty()
    }
}

impl<'a, I: Iterator<Item = BatchEntry<'a>> + Clone> Batch<'a, I> {
    fn requests(&self) -> impl Iterator<Item = &'a Request> + Clone {
        self.entries.clone().map(|entry| entry.request)
    }

    /// Why this node cannot claim the key. `Failure::Moved` says that it must not run the round at all.
    fn obstacle(&self, node: &impl NodeState, has_lease: bool, ring: &Ring) -> Option<Failure> {
        let primaries = self.route.owners(self.needs.n);
        if !primaries.contains(&node.store()) {
            // A request that was routed by an older ring may have been meant for a primary.
            let is_for_fallback = |entry: BatchEntry| entry.routed_at >= self.route.since;
            return Some(match self.needs.merge.is_some() && self.entries.clone().all(is_for_fallback) {
                true => no_primary(ring, primaries, self.needs, Kind::Write),
                false => Failure::Moved { epoch: self.route.since },
            });
        }
        (!has_lease).then(|| Failure::RingMayBeStale {
            kind: self.requests().next().map_or(Kind::Write, |request| kind_of(&request.operation)),
            node: node.node(),
            applied: false,
        })
    }

    #[cold]
    fn should_give_way(&self, node: &impl NodeState) -> bool {
        let is_live = node.live();
        let own = node.ranking().fitness(node.store());
        let is_fitter = |store| node.ranking().fitness(store) < own && is_live(store) && !node.is_drained(store);
        own == Fitness::Slow && !self.needs.is_zonal && self.route.owners(self.needs.n).iter().copied().any(is_fitter)
    }

    fn may_skip_claim(&self, node: &impl NodeState) -> bool {
        self.requests().all(|request| matches!(request.operation, Operation::Put { .. }))
            && self.after.is_none()
            // A claim decides whether a write that has missed its time limit here can still run.
            && self.until.is_none_or(|until| node.timestamp() <= until && !self.is_retry)
            && matches!(BatchQuorum::of(self.needs, self.requests()), BatchQuorum::Sloppy(_))
            && (RoundPath::is_first_primary(self.route, node.store()) && node.are_links_stable()
                || mutant!(StandInSkipsClaim))
    }

    fn can_continue(&self, node: &impl NodeState, ring: &Ring, claim: CachedClaim) -> bool {
        // A `SET` or `DEL` needs a current timestamp, and a `WATCH` may have read a newer version than the cached one.
        let is_eligible = |entry: BatchEntry| match &entry.request.operation {
            Operation::Edit { edit, .. } => {
                entry.source.is_ordered() && !matches!(edit.condition, Condition::Unchanged { .. })
            }
            operation => !operation.is_write(),
        };
        claim.epoch == self.route.since
            && self.after.is_none()
            && (claim.has_local_version || !self.bucket_merges)
            // The cached value may come from fewer replicas than the batch has to read.
            && self.needs.r <= QuorumSize::Quorum.of(self.needs.n)
            && claim.age < CLAIM_LIFETIME
            && claim.is_undisturbed
            && self.entries.clone().all(is_eligible)
            // An unreachable node may be taking sloppy writes, which only a current timestamp outranks.
            && node.reaches_all_members(ring)
            // A node that cannot connect to this one sends its commands to the next primary. Each claim of that primary
            // ends the retained claims of the whole partition, and leaves a proposal in flight with an unknown outcome.
            && node.ranking().trusts_all_links()
    }
}

/// The weakest quorum that all requests of a batch accept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchQuorum<'a> {
    /// The batch has only `SET`s and `DEL`s that may fall back, all with these options.
    Sloppy(&'a Options),
    /// The batch has mergeable commands, the first of them with these options.
    Mergeable(&'a Options),
    /// [`Requirements::w`] primaries.
    Primaries,
}

impl<'a> BatchQuorum<'a> {
    #[inline]
    pub fn of(needs: Requirements, mut requests: impl Iterator<Item = &'a Request>) -> BatchQuorum<'a> {
        let Some(Request { operation, options }) = requests.next() else { return BatchQuorum::Primaries };
        let is_alike = |other: &Request| needs.may_fall_back(&other.operation) && other.options == *options;
        if needs.may_fall_back(operation) && requests.all(is_alike) {
            BatchQuorum::Sloppy(options)
        } else if needs.merge.is_some() {
            BatchQuorum::Mergeable(options)
        } else {
            BatchQuorum::Primaries
        }
    }

    /// The options for reading and writing a mergeable value, which is stored on all `n` primaries.
    pub fn merge_options(self) -> Option<Options> {
        let (BatchQuorum::Mergeable(options) | BatchQuorum::Sloppy(options)) = self else { return None };
        Some(Options { replicas: ReplicaChoice::Bucket, alone: false, ..options.clone() })
    }
}
