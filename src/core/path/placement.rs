//! Which node coordinates a quorum write. A request travels at most one hop.

use super::{NodeState, Source, WriteMode};
use crate::id::{Epoch, StoreId};
use crate::quorum::size::QuorumSizes;
use crate::request::Failure;
use crate::ring::Route;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Placement {
    Local,
    /// On the first of these stores that accepts it.
    Remote(Vec<StoreId>),
    /// Undecided until this node has the ring of this epoch.
    AwaitRing(Epoch),
}

impl Placement {
    /// Writes are normally minted by a primary that serves reads. If a write was assigned to a node that is not one,
    /// the newer of the two rings decides.
    #[inline]
    pub fn choose(
        node: &impl NodeState,
        route: &Route,
        sizes: QuorumSizes,
        source: Source,
        mode: &WriteMode,
    ) -> Result<Placement, Failure> {
        let is_primary = route.owners(sizes.n).contains(&node.store());
        match source.assigned_at() {
            // A claim is valid only among the primaries that granted it.
            epoch if mode.depends_on_read() && epoch != Some(route.since) => Err(Failure::Moved { epoch: route.since }),
            Some(epoch) if !is_primary && epoch < route.since => Err(Failure::Moved { epoch: route.since }),
            Some(epoch) if !is_primary && epoch > route.since && node.has_lease() => Ok(Placement::AwaitRing(epoch)),
            Some(_) => Ok(Placement::Local),
            None if is_primary && node.accepts_writes() => Ok(Placement::Local),
            None => {
                let targets = targets(node, route, sizes, is_primary);
                Ok(if targets.is_empty() { Placement::Local } else { Placement::Remote(targets) })
            }
        }
    }
}

/// The other live primaries, by fitness and latency. If there are none and the write is sloppy, the live fallbacks.
fn targets(node: &impl NodeState, route: &Route, sizes: QuorumSizes, is_primary: bool) -> Vec<StoreId> {
    let (own, live) = (node.store(), node.live());
    let is_target = |store: &StoreId| *store != own && live(*store) && !node.is_drained(*store);
    let mut targets: Vec<StoreId> = route.owners(sizes.n).iter().copied().filter(is_target).collect();
    targets.sort_by_key(|&store| (node.ranking().fitness(store), node.latency_us(store)));
    // This node acts as the fallback itself, unless it takes no writes at all or none for this partition.
    let can_coordinate = (route.others.contains(&own) || route.strangers.contains(&own)) && node.accepts_writes();
    if targets.is_empty() && sizes.sloppy && !is_primary && !can_coordinate {
        let arriving_or_departing = route.others(sizes.n).iter().copied();
        targets = arriving_or_departing.chain(route.fallbacks(sizes.n)).filter(is_target).collect();
    }
    targets
}
