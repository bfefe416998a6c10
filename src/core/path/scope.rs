//! Whether a request counts the replicas of its own zone or those of the whole cluster.
//!
//! A request with a local quorum runs like any other, on a route that has only its zone's primaries.

use super::request::is_mergeable;
use super::{NodeState, RoutedRequest};
use crate::bucket::BucketSettings;
use crate::id::StoreId;
use crate::impairment::Fitness;
use crate::mutant;
use crate::quorum::size::{QuorumSizes, read_sizes, write_sizes};
use crate::request::{Failure, Operation, Request};
use crate::ring::{Ring, Route};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    Cluster,
    /// The quorum is local. The other zones get a write in the background.
    Zone,
    /// A cluster-wide request in a bucket with local quorums. A majority need not overlap with those, so the request
    /// also waits a while for the remaining primaries.
    AllZones,
}

/// The part of `route` in the zone of `own`, for a bucket with up to `n` primaries. Its fallbacks are that zone's other
/// nodes, and then the other zones' primaries. `None` if a set of primaries has none in the zone.
pub fn zone_route(ring: &Ring, route: &Route, n: u8, own: StoreId) -> Option<Route> {
    let zone = &ring.member(own)?.zone;
    let is_near = |store: &StoreId| ring.member(*store).is_some_and(|member| member.zone == *zone);
    let (owners, far_owners): (Vec<_>, Vec<_>) = route.owners(n).iter().partition(|store| is_near(store));
    let others = Vec::from_iter(route.others(n).iter().copied().filter(is_near));
    if owners.is_empty() || others.is_empty() != route.others.is_empty() {
        return None;
    }
    let (near, far): (Vec<_>, Vec<_>) = route.fallbacks(n).partition(is_near);
    let mut local = Route { owners, others, strangers: [near, far_owners.clone(), far].concat(), ..*route };
    if mutant!(CountRemoteReplica)
        && let Some(remote) = far_owners.first()
    {
        local.owners.pop();
        local.owners.push(*remote);
        local.strangers.retain(|store| store != remote);
    }
    Some(local)
}

/// Whether a request that asks for a local quorum can have one on `local`, the [`zone_route`] of `route`.
pub fn fits_zone(
    node: &impl NodeState,
    bucket: &BucketSettings,
    [route, local]: [&Route; 2],
    routed: RoutedRequest,
) -> bool {
    let (Request { operation, options }, is_live) = (routed.request, node.live());
    let n = local.owners.len() as u8;
    let primaries = route.owners(bucket.n.unwrap_or(u8::MAX));
    let unreliable = node.ranking().unreliable_among(primaries, &is_live);
    let live = local.owners.iter().filter(|store| is_live(**store) && !unreliable.contains(store)).count();
    // Fallbacks lack the key's data, so distant primaries are better than none.
    let has_data = live > 0 || !route.owners.iter().any(|store| is_live(*store));
    let fits = |sizes: Result<QuorumSizes, Failure>| {
        sizes.is_ok_and(|sizes| {
            !sizes.is_strict()
                && (live >= sizes.needed.into() || sizes.sloppy && has_data)
                && !needs_slow_primary(node, primaries, local, sizes.needed)
        })
    };
    let may_read = || fits(read_sizes(options, bucket, n));
    let fits_others = || local.others.is_empty() || write_sizes(options, bucket, local.others.len() as u8).is_ok();
    let may_write = || fits(write_sizes(options, bucket, n)) && fits_others();
    options.replicas.limit().is_none()
        && !options.alone
        && match operation {
            Operation::Get { .. } => may_read(),
            Operation::Put { .. } | Operation::Delete { context: Some(_), .. } => may_write(),
            Operation::Delete { context: None, .. } => may_read() && may_write(),
            Operation::Edit { edit, .. } => {
                is_mergeable(edit, routed.program) && node.merges(bucket) && may_read() && may_write()
            }
            Operation::Merge { .. } => false,
        }
}

/// Whether a local quorum of `needed` would wait for a slow primary, although a majority of all `primaries` would not.
fn needs_slow_primary(node: &impl NodeState, primaries: &[StoreId], local: &Route, needed: u8) -> bool {
    let ranking = node.ranking();
    if ranking.is_empty() {
        return false;
    }
    let is_live = node.live();
    let is_slow = |store: &StoreId| is_live(*store) && ranking.fitness(*store) == Fitness::Slow;
    let is_prompt = |store: &&StoreId| is_live(**store) && ranking.fitness(**store) < Fitness::Slow;
    local.owners.iter().any(is_slow)
        && local.owners.iter().filter(is_prompt).count() < needed.into()
        && 2 * primaries.iter().filter(is_prompt).count() > primaries.len()
}

/// Whether a primary in another zone orders the key's updates although it has a bad link to one on `local`. It does so
/// if every primary has a bad link. The zone's primary may then lack those updates, which a majority has.
pub fn zone_misses_updates(node: &impl NodeState, ring: &Ring, primaries: &[StoreId], local: &Route) -> bool {
    let ranking = node.ranking();
    if ranking.is_empty() {
        return false;
    }
    let is_live = node.live();
    let live = primaries.iter().copied().filter(|store| is_live(*store));
    let is_primary = |node| primaries.iter().any(|store| ring.node_of(*store) == node);
    let first =
        live.clone().min_by_key(|store| (ranking.rejects_writes(*store), ranking.rank_among(*store, is_primary)));
    let distant = first.filter(|store| !local.owners.contains(store)).and_then(|store| ranking.get(store));
    2 * live.count() > primaries.len()
        && distant.is_some_and(|first| local.owners.iter().any(|store| first.bad_links.contains(&ring.node_of(*store))))
}
