//! Chooses the node that coordinates a write, and forwards requests to it. A request is forwarded at most once.

use super::cluster::ClusterView;
use super::peers::Peers;
use super::request::{Header, Job};
use crate::core::id::{Epoch, StoreId};
use crate::core::quorum::size::QuorumSizes;
use crate::core::request::Failure;
use crate::core::ring::Route;
use crate::node::stores::{Stores, millis_left};
use crate::wire::message::ToReplica;

/// Where a write is coordinated.
pub enum Placement {
    Local,
    /// On the first of these stores that accepts it.
    Remote(Vec<StoreId>),
    /// Undecided until this node has the ring of this epoch.
    AwaitRing(Epoch),
}

impl Placement {
    /// Writes are normally minted by a primary that serves reads. If a forwarded write reaches another node, the newer
    /// of the two nodes' rings decides.
    pub fn choose(cluster: &ClusterView, route: &Route, sizes: QuorumSizes, job: &Job) -> Result<Placement, Failure> {
        let is_primary = route.owners(sizes.n).contains(&cluster.store());
        match job.forwarded {
            // A claim is valid only among the primaries that granted it.
            epoch if job.is_claimed() && epoch != Some(route.since) => Err(Failure::Moved { epoch: route.since }),
            Some(epoch) if !is_primary && epoch < route.since => Err(Failure::Moved { epoch: route.since }),
            Some(epoch) if !is_primary && epoch > route.since && cluster.has_lease() => Ok(Placement::AwaitRing(epoch)),
            Some(_) => Ok(Placement::Local),
            None if is_primary && cluster.accepts_writes() => Ok(Placement::Local),
            None => {
                let targets = targets(cluster, route, sizes, is_primary);
                Ok(if targets.is_empty() { Placement::Local } else { Placement::Remote(targets) })
            }
        }
    }
}

/// The other live primaries, fastest first. If there are none and the write is sloppy, the live fallbacks.
fn targets(cluster: &ClusterView, route: &Route, sizes: QuorumSizes, is_primary: bool) -> Vec<StoreId> {
    let (own, live) = (cluster.store(), cluster.live());
    let is_target = |store: &StoreId| *store != own && live(*store) && !cluster.peers.is_drained(*store);
    let mut targets: Vec<StoreId> = route.owners(sizes.n).iter().copied().filter(is_target).collect();
    targets.sort_by_key(|&store| cluster.latencies.p50_us(store));
    // This node acts as the fallback itself, unless it takes no writes at all or none for this partition.
    let can_coordinate = (route.others.contains(&own) || route.strangers.contains(&own)) && cluster.accepts_writes();
    if targets.is_empty() && sizes.sloppy && !is_primary && !can_coordinate {
        let arriving_or_departing = route.others(sizes.n).iter().copied();
        targets = arriving_or_departing.chain(route.fallbacks(sizes.n)).filter(is_target).collect();
    }
    targets
}

/// A request that another node coordinates.
pub struct ForwardOp {
    target: StoreId,
    /// The stores to try next if the target does not execute the request.
    alternatives: Vec<StoreId>,
    job: Box<Job>,
}

impl ForwardOp {
    /// `targets` must not be empty.
    pub fn new(job: Box<Job>, mut targets: Vec<StoreId>) -> ForwardOp {
        ForwardOp { target: targets.remove(0), alternatives: targets, job }
    }

    pub fn target(&self) -> StoreId {
        self.target
    }

    pub fn job(&self) -> &Job {
        &self.job
    }

    pub fn into_job(self) -> Box<Job> {
        self.job
    }

    pub fn send(&self, id: u64, header: &Header, peers: &Peers, stores: &mut Stores) {
        let (epoch, deadline_ms, request) =
            (header.route.since, millis_left(header.deadline), self.job.request.clone());
        let message = match self.job.is_ordered && !peers.is_legacy(self.target) {
            true => ToReplica::ForwardOrdered { id, epoch, deadline_ms, request, expires_ms: self.job.expires_ms },
            false => ToReplica::Forward { id, epoch, deadline_ms, request },
        };
        stores.ask(self.target, header.route.partition, message);
    }

    /// Switches to the next alternative. Returns false if there is none.
    pub fn advance(&mut self, peers: &Peers) -> bool {
        self.alternatives.retain(|store| !peers.is_drained(*store));
        if self.alternatives.is_empty() {
            return false;
        }
        self.target = self.alternatives.remove(0);
        true
    }
}
