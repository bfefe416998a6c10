//! Decides whether a request runs directly or in its key's queue, and on which primary.

use std::time::Duration;

use kv_core::bucket::{BlindWrite, QuorumSize};
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::quorum::size::{read_sizes, write_sizes};
use kv_core::request::{self, Failure, Kind, Options};
use kv_core::ring::Route;

use super::cluster::ClusterView;
use super::request::{Job, MergeQuorums, Requirements};
use crate::view::RingView;

/// How often a request checks whether a starting node's links are up.
const LINK_POLL: Duration = Duration::from_millis(10);

pub enum Path {
    /// An ordinary quorum read or write.
    Direct,
    /// A `SET` or `DEL` that cannot be ordered.
    Sloppy,
    /// Choose again after this pause. Either this node has just started and cannot tell yet which primaries are up, or
    /// an earlier write with an unknown outcome may still begin.
    Wait(Duration),
    Queue {
        primary: StoreId,
        needs: Requirements,
    },
}

/// What a request needs of its round; `None` if it does not queue.
fn requirements(cluster: &ClusterView, view: &RingView, job: &Job) -> Result<Option<Requirements>, Failure> {
    use request::Operation::{Delete, Edit, Get, Put};
    let (operation, options) = (&job.request.operation, &job.request.options);
    let (bucket, replication) = (view.buckets.get(&operation.key().bucket), view.ring.replication);
    let n = bucket.n.unwrap_or(replication).min(replication);
    let majority = QuorumSize::Quorum.of(n);
    let needs = Requirements { n, r: majority, w: majority, is_strict: false, merge: None };
    Ok(match operation {
        Get { .. } => {
            let sizes = read_sizes(options, bucket, replication)?;
            let (r, is_strict) = (sizes.needed.max(majority), sizes.primaries >= majority);
            (is_strict || job.constraints.after.is_some()).then_some(Requirements { r, is_strict, ..needs })
        }
        Put { .. } if bucket.blind_write == BlindWrite::Sibling || mutant!(SetBypassesQueue) => None,
        Put { context: None, .. } | Delete { context: None, .. } => {
            let sizes = write_sizes(options, bucket, replication)?;
            let is_strict = sizes.primaries >= majority;
            (sizes.needed >= majority).then_some(Requirements { w: sizes.needed, is_strict, ..needs })
        }
        Edit { edit, .. } => {
            let w = [options.w, options.pw].into_iter().flatten().map(|size| size.of(n)).fold(majority, u8::max);
            write_sizes(&Options { w: Some(QuorumSize::Count(w)), ..Options::default() }, bucket, replication)?;
            let is_strict = options.strict || options.pw.unwrap_or(bucket.pw).of(n) >= majority;
            let (mut r, mut merge, merges) = (majority, None, cluster.merges(view, operation.key()));
            // In an atomic bucket, a mergeable program is a read of a key that was created while the bucket merged.
            if edit.is_mergeable() && (merges || operation.is_program()) {
                let options = Options { n: None, ..options.clone() };
                let read = read_sizes(&options, bucket, replication)?;
                let write = write_sizes(&options, bucket, replication)?;
                // The claim is the command's read, and a majority may lack a mergeable write.
                r = r.max(read.needed);
                merge =
                    (merges && !is_strict).then_some(MergeQuorums { read, write, claims: write.needed >= majority });
            }
            Some(Requirements { r, w, is_strict: job.is_ordered && is_strict, merge, ..needs })
        }
        _ => None,
    })
}

impl Path {
    /// Fails if the request is invalid, or if it must queue and every live primary has declined it.
    pub fn choose(cluster: &ClusterView, view: &RingView, route: &Route, job: &Job) -> Result<Path, Failure> {
        if !job.may_queue() {
            return Ok(Path::Direct);
        }
        if let Some(after) = job.constraints.after.filter(|_| job.is_command) {
            // A limit that is further ahead is rare. The command's higher timestamp then has to suffice.
            let pause = cluster.time_until(after);
            if !pause.is_zero() && pause <= cluster.config().timing.request_timeout() / 2 {
                return Ok(Path::Wait(pause));
            }
        }
        let unordered = if job.is_plain_write() { Path::Sloppy } else { Path::Direct };
        let Some(needs) = requirements(cluster, view, job)? else { return Ok(unordered) };
        if let request::Operation::Put { value, metadata, .. } = &job.request.operation {
            cluster.config().limits.object.check_value(value, metadata.as_deref())?;
        }
        // A request is forwarded once. Its receiver takes it, whichever primaries it considers live.
        if job.forwarded.is_some() {
            return Ok(Path::Queue { primary: cluster.store(), needs });
        }
        let (primaries, is_live) = (route.owners(needs.n), cluster.live());
        let live = || primaries.iter().copied().filter(|store| is_live(*store));
        let live_count = live().count();
        if live_count < primaries.len() && cluster.peers.is_starting() {
            return Ok(Path::Wait(LINK_POLL));
        }
        let is_edit = matches!(job.request.operation, request::Operation::Edit { .. });
        let has_declined = |store: StoreId| job.declined.iter().any(|(by, _)| *by == store);
        // The nodes on one side of a partition agree on the fallback, so their requests still have one order.
        let fallbacks =
            needs.merge.filter(|merge| merge.write.sloppy).into_iter().flat_map(|_| route.fallbacks(needs.n));
        let mut candidates = live().chain(fallbacks.filter(|store| is_live(*store)));
        let primary = candidates.find(|store| !has_declined(*store) && !cluster.peers.is_drained(*store));
        if !is_edit && !needs.is_strict && (primary.is_none() || live_count < usize::from(needs.r)) {
            return Ok(unordered);
        }
        primary.map(|primary| Path::Queue { primary, needs }).ok_or_else(|| {
            let own = job.declined.iter().find(|(by, _)| *by == cluster.store());
            own.or(job.declined.last())
                .map_or_else(|| no_primary(view, primaries, needs, job.kind()), |(_, why)| why.clone())
        })
    }
}

/// The error for a request that none of `primaries` can take.
pub fn no_primary(view: &RingView, primaries: &[StoreId], needs: Requirements, kind: Kind) -> Failure {
    Failure::QuorumNotMet {
        kind,
        needed: needs.r,
        got: 0,
        primaries_needed: needs.r,
        primaries_got: 0,
        missing: primaries.iter().map(|store| view.ring.node_of(*store)).collect(),
        unleased: vec![],
        applied: false,
    }
}
