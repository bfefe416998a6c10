//! Forwards a request to the node that coordinates it. A request travels at most one hop.

use std::time::Duration;

use kv_core::box_in_place;
use kv_core::bucket::Locality;
use kv_core::id::StoreId;
use kv_core::path::Scope;
use kv_core::version::{Timestamp, from_wall_us};
use kv_wire::message::ToReplica;
use kv_wire::peer::{Constraints, ForwardedCommand, PeerMessage, PeerRequest};

use super::cluster::ClusterView;
use super::peers::Peers;
use super::request::{Header, Job};
use crate::clients::admission::extra_time;
use crate::peers::stores::{Stores, millis_left};

/// The time in which a primary should begin a forwarded write, besides the time for the network. A shorter one returns
/// more writes to their senders. A longer one delays the next command after an unknown outcome.
const START_WITHIN: Duration = Duration::from_millis(250);
/// The round trips that a write may spend in transit and behind the round before it.
const START_ROUND_TRIPS: u32 = 4;
/// The transfer of a large write is expected to take one part in this many of its extra time.
const TRANSFER_DIVISOR: u32 = 8;
const DOUBLINGS_MAX: u32 = 12;

/// A request that another node coordinates.
pub struct ForwardOp {
    target: StoreId,
    /// The stores to try next if the target does not execute the request.
    alternatives: Vec<StoreId>,
    job: Box<Job>,
    /// The highest timestamp that the last target may give the write, or zero.
    until: Timestamp,
    /// How often a target has returned the write because it could not begin in time.
    returns: u32,
}

impl ForwardOp {
    /// `targets` must not be empty.
    pub fn new(job: Box<Job>, mut targets: Vec<StoreId>) -> ForwardOp {
        ForwardOp { target: targets.remove(0), alternatives: targets, job, until: 0, returns: 0 }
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

    pub fn until(&self) -> Timestamp {
        self.until
    }

    pub fn send(&mut self, id: u64, header: &Header, cluster: &ClusterView, stores: &mut Stores) {
        let (epoch, deadline_ms, mut request) =
            (header.route.since, millis_left(header.deadline), self.job.request.clone());
        if header.scope == Scope::Zone {
            request.options.set_locality(Locality::Zone);
        }
        let Job { source, expires_ms, .. } = *self.job;
        let is_ordered = source.is_ordered();
        let partition = header.route.partition;
        if source.is_local_command() {
            let until = self.job.may_be_outranked().then(|| self.extend_limit(cluster));
            let constraints = Constraints { until, ..self.job.constraints };
            let command =
                box_in_place!(ForwardedCommand { epoch, deadline_ms, request, expires_ms, is_ordered, constraints });
            stores.ask_with(self.target, partition, || PeerMessage { id, request: PeerRequest::Forward(command) });
        } else {
            stores.ask(self.target, partition, ToReplica::Forward { id, epoch, deadline_ms, request });
        }
    }

    /// The target has not executed the write, because it needs at least this timestamp.
    pub fn on_returned(&mut self, needed: Timestamp) {
        (self.until, self.returns) = (needed, self.returns + 1);
    }

    fn extend_limit(&mut self, cluster: &ClusterView) -> Timestamp {
        let round_trip = Duration::from_micros(cluster.latencies.p50_us(self.target).into());
        let time = START_WITHIN + START_ROUND_TRIPS * round_trip + extra_time(&self.job.request) / TRANSFER_DIVISOR;
        let time = time * (1 << self.returns.min(DOUBLINGS_MAX));
        let start = cluster.env().timestamp().max(self.until).max(self.job.constraints.after.unwrap_or(0));
        self.until = start.saturating_add(from_wall_us(time.as_micros() as u64));
        self.until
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
