//! Who coordinates a write: this node if its store may mint the dot, else somebody who may. A write is forwarded once.

use super::Coordinator;
use super::failing::{failure, unavailable};
use super::request::Ask;
use super::table::{Head, Operation, OperationKind};
use crate::core::id::{Epoch, Partition, StoreId};
use crate::core::quorum::Shortfall;
use crate::core::quorum::size::QuorumSizes;
use crate::core::request::{Failure, Kind};
use crate::core::ring::Route;
use crate::node::stats::Counter;
use crate::node::stores::millis_left;
use crate::wire::message::{ReplicaError, ToReplica};

/// Who coordinates a write.
pub(super) enum Coordinates {
    /// This node.
    Here,
    /// The first of these that can be reached.
    Another(Vec<StoreId>),
    /// Whoever a ring says in which the partition is of this age: this node has yet to hear of it.
    ByRing(Epoch),
}

impl Coordinator {
    /// Dots are minted by those who are read from. A node that was forwarded a write and is none of them goes by whoever has the
    /// newer ring, itself or the forwarder.
    pub(super) fn who_coordinates(
        &self,
        route: &Route,
        sizes: QuorumSizes,
        forwarded: Option<Epoch>,
    ) -> Result<Coordinates, Failure> {
        let owns = route.owners(sizes.n).contains(&self.parts.store);
        match forwarded {
            Some(epoch) if !owns && epoch < route.since => Err(Failure::Moved { epoch: route.since }),
            Some(epoch) if !owns && epoch > route.since && self.hears_of_rings() => Ok(Coordinates::ByRing(epoch)),
            Some(_) => Ok(Coordinates::Here),
            None if owns && self.parts.gate.is_open() => Ok(Coordinates::Here),
            None => {
                let others = self.other_coordinators(route, sizes, owns);
                Ok(if others.is_empty() { Coordinates::Here } else { Coordinates::Another(others) })
            }
        }
    }

    /// Who else could mint: live owners, the quickest first; if there is none and the write is sloppy, live fallbacks.
    fn other_coordinators(&self, route: &Route, sizes: QuorumSizes, owns: bool) -> Vec<StoreId> {
        let (own, live) = (self.parts.store, self.live());
        let is_other = |store: &StoreId| *store != own && live(*store) && !self.peers.is_drained(*store);
        let mut others: Vec<StoreId> = route.owners(sizes.n).iter().copied().filter(is_other).collect();
        others.sort_by_key(|&store| self.latencies.p50_us(store));
        // A fallback itself, this node may be the first of them: it only yields if it takes no writes, or none of this partition.
        let has_a_place = route.others.contains(&own) || route.strangers.contains(&own);
        let may_stand_in = has_a_place && self.parts.gate.is_open();
        if others.is_empty() && sizes.sloppy && !owns && !may_stand_in {
            let arriving_or_departing = route.others(sizes.n).iter().copied();
            others = arriving_or_departing.chain(route.fallbacks(sizes.n)).filter(is_other).collect();
        }
        others
    }

    pub(super) fn forward(&mut self, head: Head, ask: Box<Ask>, mut others: Vec<StoreId>) -> u64 {
        self.parts.stats.count(Counter::Forwards);
        let to = others.remove(0);
        let id = self.table.add(head, OperationKind::Forward { to, others, ask });
        self.send_forward(id);
        id
    }

    fn send_forward(&mut self, id: u64) {
        let Some(Operation { head, kind: OperationKind::Forward { to, ask, .. } }) = self.table.get(id) else { return };
        let (epoch, deadline_ms) = (head.route.since, millis_left(head.deadline));
        let request = ask.request.clone();
        let question = match ask.is_ordered && !self.peers.is_legacy(*to) {
            true => ToReplica::ForwardOrdered { id, epoch, deadline_ms, request, expires_ms: ask.expires_ms },
            false => ToReplica::Forward { id, epoch, deadline_ms, request },
        };
        self.stores.ask(*to, head.route.partition, question);
    }

    /// Tries the next candidate if request `id` was forwarded to `by`, which has not executed it and will not.
    pub(super) fn forward_elsewhere(&mut self, id: u64, by: StoreId, refusal: Failure) {
        let Some(Operation { kind: OperationKind::Forward { to, others, ask }, .. }) = self.table.get(id) else {
            return;
        };
        if *to != by {
            return;
        }
        // An overloaded primary still runs the key's queue, and a second queue would only compete with it.
        if ask.may_queue() && !matches!(refusal, Failure::Overloaded { .. }) {
            return self.decline(id, by, refusal);
        }
        others.retain(|store| !self.peers.is_drained(*store));
        if others.is_empty() {
            return self.finish(id, Err(refusal));
        }
        *to = others.remove(0);
        self.send_forward(id);
    }

    /// A stopping peer has answered every request that it executed. The others go elsewhere.
    pub(super) fn on_drained(&mut self, peer: StoreId) {
        self.peers.on_drained(peer);
        self.table.ids().into_iter().for_each(|id| self.forward_elsewhere(id, peer, Failure::ShuttingDown));
        self.stores.ask(peer, Partition(0), ToReplica::DrainedAck);
    }

    /// Stops waiting for operation `id` if it was forwarded to `peer`, and returns whether it was. The outcome of a
    /// write is then unknown; a read is sent to the next primary.
    pub(super) fn give_up_forward(&mut self, id: u64, peer: StoreId, why: &str) -> bool {
        let kind = match self.table.get(id).map(|operation| &operation.kind) {
            Some(OperationKind::Forward { to, ask, .. }) if *to == peer => ask.kind(),
            _ => return false,
        };
        let node = self.parts.ring.load().ring.node_of(peer);
        match kind {
            Kind::Read => self.decline(id, peer, unavailable(node, &ReplicaError::Unreachable)),
            Kind::Write => {
                let reason = format!("node {node}, which coordinates the write, {why}");
                self.finish(id, Err(Failure::OutcomeUnknown(reason)));
            }
        }
        true
    }

    /// A message for operation `id` never left this node.
    pub(super) fn on_refused(&mut self, id: u64, from: StoreId, error: ReplicaError) {
        match self.table.get(id).map(|operation| &operation.kind) {
            Some(OperationKind::Forward { .. }) => {
                let refusal = unavailable(self.parts.ring.load().ring.node_of(from), &error);
                self.forward_elsewhere(id, from, refusal);
            }
            _ => self.on_failed(id, from, error),
        }
    }

    /// Time is up for a write that this node has not minted: it waits for a ring, or for whoever it was forwarded to.
    pub(super) fn unminted_timed_out(&mut self, id: u64) {
        let view = self.parts.ring.load_full();
        let Some(Operation { head, kind }) = self.table.get(id) else { return };
        let missing = match kind {
            OperationKind::Forward { to, .. } => vec![*to],
            _ => vec![],
        };
        let kind = kind.request_kind();
        let short = Shortfall {
            needed: 1,
            got: 0,
            primaries_needed: 0,
            primaries_got: 0,
            // Nobody but a coordinator can have done anything.
            applied: kind == Kind::Write && !missing.is_empty(),
            missing,
            unleased: vec![],
            timed_out: true,
        };
        let waited = head.arrived.elapsed();
        self.finish(id, Err(failure(&view, kind, short, waited)));
    }
}
