//! Whether a request runs on a quorum or in its key's queue, and on which primary.

use std::time::Duration;

use super::{NodeState, Source};
use crate::bucket::{BlindWrite, BucketKind, BucketSettings, QuorumSize};
use crate::id::{Epoch, StoreId};
use crate::impairment::Fitness;
use crate::mutant;
use crate::quorum::size::{QuorumSizes, read_sizes, resize, write_sizes};
use crate::request::{Change, Condition, Edit, Failure, Kind, Operation, Options, ReplicaChoice, Request};
use crate::ring::{Ring, Route};
use crate::version::Timestamp;

/// How often a request checks whether a starting node's links are up.
pub(super) const LINK_POLL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Path {
    /// A quorum read that this node coordinates.
    Read,
    /// A quorum write. Its [`Placement`](super::Placement) says which node coordinates it.
    Write,
    /// A `SET` or `DEL` that cannot be ordered. It starts again with an [unordered](Source::unordered) source.
    Sloppy,
    /// Join the key's queue on this node.
    Queue(Requirements),
    /// Join the key's queue on this store.
    Forward(StoreId),
    /// Choose again once this node has the sender's ring, in which the partition has this epoch.
    AwaitRing(Epoch),
    /// Choose again after this pause. Either this node has just started and cannot tell yet which primaries are up, or
    /// an earlier write with an unknown outcome may still begin.
    Wait(Duration),
}

/// A request and its history on this node.
#[derive(Clone, Copy)]
pub struct RoutedRequest<'a> {
    pub request: &'a Request,
    pub source: Source,
    /// `None` unless the request runs a program.
    pub program: Option<ProgramKind>,
    /// The highest timestamp of an earlier write with an unknown outcome, which the request must outrank.
    pub after: Option<Timestamp>,
    /// Primaries that refused to queue the request.
    pub declined: &'a [(StoreId, Failure)],
    /// Whether its route has only the primaries of this node's zone.
    pub is_zonal: bool,
}

/// All that the coordinator knows about the program of an edit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgramKind {
    /// All its commands only read, or can be merged with concurrent ones.
    Mergeable,
    Exclusive,
}

/// What a queued request needs of its round. Only requests with equal requirements share one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Requirements {
    pub n: u8,
    /// Primaries that must grant the claim.
    pub r: u8,
    /// Replicas that must store the write.
    pub w: u8,
    /// Whether the request must be linearizable under every fault.
    pub is_strict: bool,
    /// Set if the request needs no majority, provided that its key is mergeable.
    pub merge: Option<MergeQuorums>,
    /// Whether the numbers refer to the primaries of this zone. Such a round never claims its key.
    pub is_zonal: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MergeQuorums {
    pub read: QuorumSizes,
    pub write: QuorumSizes,
    /// Whether to try for a claim first.
    pub claims: bool,
}

impl Path {
    /// Fails if the request is invalid, or if it must queue and every live primary has declined it.
    #[inline]
    pub fn choose(
        node: &impl NodeState,
        ring: &Ring,
        bucket: &BucketSettings,
        route: &Route,
        routed: RoutedRequest,
    ) -> Result<Path, Failure> {
        let (operation, source) = (&routed.request.operation, routed.source);
        let quorum = if operation.is_write() { Path::Write } else { Path::Read };
        // The request was admitted before its bucket changed. The change waits for the rounds that have begun.
        if bucket.kind() == BucketKind::Transactional && !source.is_round() {
            return Err(Failure::Invalid("the bucket has just become transactional; repeat the request".into()));
        }
        if !routed.may_queue() {
            return Ok(quorum);
        }
        if let Some(after) = routed.after.filter(|_| source.is_local_command()) {
            // A limit that is further ahead is rare. The command's higher timestamp then has to suffice.
            let pause = node.time_until(after);
            if !pause.is_zero() && pause <= node.request_timeout() / 2 {
                return Ok(Path::Wait(pause));
            }
        }
        let unordered = if is_blind_write(operation) { Path::Sloppy } else { quorum };
        let needs = match routed.is_zonal {
            true => Requirements::in_zone(bucket, route.owners.len() as u8, routed.request)?,
            false => Requirements::of(node, bucket, ring.replication_of(route.partition), routed)?,
        };
        let Some(needs) = needs else {
            return Ok(unordered);
        };
        if let Operation::Put { value, metadata, .. } = operation {
            node.limits().check_value(value, metadata.as_deref())?;
        }
        // A request is forwarded once. Its receiver takes it, whichever primaries it considers live.
        if let Some(epoch) = source.assigned_at() {
            return Ok(if epoch > route.since && node.has_lease() {
                Path::AwaitRing(epoch)
            } else {
                Path::Queue(needs)
            });
        }
        let (primaries, is_live) = (route.owners(needs.n), node.live());
        let live = || primaries.iter().copied().filter(|store| is_live(*store));
        let live_count = live().count();
        if live_count < primaries.len() && node.is_starting() {
            return Ok(Path::Wait(LINK_POLL));
        }
        let refusal_by = |store: StoreId| routed.declined.iter().find(|(by, _)| *by == store);
        // The nodes on one side of a partition agree on the fallback, so their requests still have one order.
        let fallbacks =
            needs.merge.filter(|merge| merge.write.sloppy).into_iter().flat_map(|_| route.fallbacks(needs.n));
        let mut candidates = live().chain(fallbacks.filter(|store| is_live(*store)));
        let is_willing = |store: &StoreId| refusal_by(*store).is_none() && !node.is_drained(*store);
        let mut primary = candidates.find(is_willing);
        if !node.ranking().is_empty() {
            let is_primary = |node| primaries.iter().any(|store| ring.node_of(*store) == node);
            let fitness = |store: &StoreId| match needs.is_zonal {
                true => (node.ranking().fitness(*store).within_zone(), 0),
                false => node.ranking().rank_among(*store, is_primary),
            };
            let rank = |store: &StoreId| (node.ranking().rejects_writes(*store), fitness(store));
            primary = live().filter(is_willing).min_by_key(rank).or(primary);
            // An isolated node must choose as the majority does, or its rounds would keep interrupting theirs.
            let is_isolated = |store| node.ranking().fitness(store) == Fitness::Isolated;
            // An unreliable primary is running, even while its link is down.
            let may_have_majority = primary.is_some_and(|primary| !is_isolated(primary))
                || primaries.iter().any(|store| node.ranking().fitness(*store) == Fitness::Unreliable);
            if !needs.is_zonal && is_isolated(node.store()) && may_have_majority {
                let for_majority = |store: &StoreId| {
                    let announced = Some(fitness(store).0).filter(|it| *it != Fitness::Unreliable).unwrap_or_default();
                    (node.ranking().rejects_writes(*store), announced)
                };
                let usual = primaries.iter().copied().filter(is_willing).min_by_key(for_majority);
                primary = usual.filter(|store| is_live(*store)).or(primary.filter(|_| needs.merge.is_some()));
            }
        }
        let must_queue = needs.is_strict || matches!(operation, Operation::Edit { .. });
        match primary {
            _ if !must_queue && (primary.is_none() || live_count < usize::from(needs.r)) => Ok(unordered),
            Some(primary) if primary == node.store() => Ok(Path::Queue(needs)),
            Some(primary) => Ok(Path::Forward(primary)),
            None => Err(match refusal_by(node.store()).or(routed.declined.last()) {
                Some((_, refusal)) => refusal.clone(),
                None => {
                    let missing = primaries.iter().copied().filter(|store| !is_live(*store) || !is_willing(store));
                    no_primary(ring, &Vec::from_iter(missing), needs, kind_of(operation))
                }
            }),
        }
    }
}

impl RoutedRequest<'_> {
    #[inline]
    pub fn may_queue(&self) -> bool {
        self.source.is_ordered() || matches!(self.request.operation, Operation::Edit { .. })
    }
}

impl Requirements {
    /// `None` if the request does not queue.
    fn of(
        node: &impl NodeState,
        bucket: &BucketSettings,
        replication: u8,
        routed: RoutedRequest,
    ) -> Result<Option<Requirements>, Failure> {
        let Request { operation, options } = routed.request;
        let n = bucket.n.unwrap_or(replication).min(replication);
        let majority = QuorumSize::Quorum.of(n);
        let needs = Requirements { n, r: majority, w: majority, is_strict: false, merge: None, is_zonal: false };
        Ok(match operation {
            Operation::Get { .. } => {
                let sizes = read_sizes(options, bucket, replication)?;
                let (r, is_strict) = (sizes.needed.max(majority), sizes.primaries >= majority);
                (is_strict || routed.after.is_some()).then_some(Requirements { r, is_strict, ..needs })
            }
            Operation::Put { .. } if bucket.blind_write == BlindWrite::Sibling || mutant!(SetBypassesQueue) => None,
            Operation::Put { context: None, .. } | Operation::Delete { context: None, .. } => {
                let sizes = write_sizes(options, bucket, replication)?;
                let is_strict = sizes.primaries >= majority;
                (sizes.needed >= majority).then_some(Requirements { w: sizes.needed, is_strict, ..needs })
            }
            Operation::Edit { edit, .. } => {
                let w = [options.w, options.pw].into_iter().flatten().map(|size| size.of(n)).fold(majority, u8::max);
                write_sizes(&Options { w: Some(QuorumSize::Count(w)), ..Options::default() }, bucket, replication)?;
                let is_strict = options.strict || options.pw.unwrap_or(bucket.pw).of(n) >= majority;
                let (mut r, mut merge, merges) = (majority, None, node.merges(bucket));
                // In an atomic bucket, a mergeable program is a read of a key that was created while the bucket merged.
                if is_mergeable(edit, routed.program) && (merges || routed.program.is_some()) {
                    let options = Options { replicas: ReplicaChoice::Bucket, ..options.clone() };
                    let read = read_sizes(&options, bucket, replication)?;
                    let write = write_sizes(&options, bucket, replication)?;
                    // The claim is the command's read, and a majority may lack a mergeable write.
                    r = r.max(read.needed);
                    let claims = write.needed >= majority;
                    merge = (merges && !is_strict).then_some(MergeQuorums { read, write, claims });
                }
                Some(Requirements { r, w, is_strict: routed.source.is_ordered() && is_strict, merge, ..needs })
            }
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Merge { .. } => None,
        })
    }

    /// Likewise for a request that [fits](super::fits_zone) a zone with `n` primaries. One live primary can order it.
    fn in_zone(
        bucket: &BucketSettings,
        n: u8,
        Request { operation, options }: &Request,
    ) -> Result<Option<Requirements>, Failure> {
        let read = match operation {
            Operation::Put { context: None, .. } if bucket.blind_write == BlindWrite::Supersede => None,
            Operation::Delete { context: None, .. } | Operation::Edit { .. } => Some(read_sizes(options, bucket, n)?),
            _ => return Ok(None),
        };
        let write = write_sizes(options, bucket, n)?;
        let merge = read.map(|read| MergeQuorums { read, write, claims: false });
        Ok(Some(Requirements { n, r: 1, w: write.needed, is_strict: false, merge, is_zonal: true }))
    }

    /// The requirements for `n` primaries. The replication factor can change while a request is queued.
    #[inline]
    pub fn resized(self, n: u8) -> Requirements {
        if n == self.n {
            return self;
        }
        let merge =
            self.merge.map(|old| MergeQuorums { read: old.read.resized(n), write: old.write.resized(n), ..old });
        Requirements { n, r: resize(self.r, self.n, n), w: resize(self.w, self.n, n), merge, ..self }
    }

    /// Whether a queued `operation` may use a sloppy quorum when it cannot be ordered.
    #[inline]
    pub fn may_fall_back(&self, operation: &Operation) -> bool {
        is_blind_write(operation) && !self.is_strict
    }
}

/// Whether this is a write without a causal context.
#[inline]
fn is_blind_write(operation: &Operation) -> bool {
    matches!(operation, Operation::Put { context: None, .. } | Operation::Delete { context: None, .. })
}

/// Whether the edit promises no exclusivity, so that it needs no majority if its key is mergeable.
pub(super) fn is_mergeable(edit: &Edit, program: Option<ProgramKind>) -> bool {
    let is_unconditional = edit.condition == Condition::Always && !edit.fetch;
    is_unconditional
        && match edit.change {
            Change::Add { .. } | Change::Expire { .. } => true,
            Change::Run { .. } => program == Some(ProgramKind::Mergeable),
            Change::Put { .. } | Change::Delete | Change::Append { .. } => false,
        }
}

#[inline]
pub(super) fn kind_of(operation: &Operation) -> Kind {
    if operation.is_write() { Kind::Write } else { Kind::Read }
}

/// The error for a request that none of `primaries` can take.
pub(super) fn no_primary(ring: &Ring, primaries: &[StoreId], needs: Requirements, kind: Kind) -> Failure {
    Failure::QuorumNotMet {
        kind,
        needed: needs.r,
        got: 0,
        primaries_needed: needs.r,
        primaries_got: 0,
        missing: primaries.iter().map(|store| ring.node_of(*store)).collect(),
        unleased: vec![],
        applied: false,
    }
}
