//! Converts replica errors and quorum shortfalls into client errors.

use std::time::Duration;

use crate::core::id::{NodeId, StoreId};
use crate::core::quorum::Shortfall;
use crate::core::request::{Failure, Kind};
use crate::node::admission::overloaded;
use crate::node::view::RingView;
use crate::wire::message::ReplicaError;

/// The error for a request that `node` refused without executing it.
pub fn unavailable(node: NodeId, error: &ReplicaError) -> Failure {
    match error {
        ReplicaError::Overloaded(limit) => overloaded(limit),
        error => Failure::Unavailable { node, reason: error.to_string() },
    }
}

/// Translates the stores of a shortfall into node IDs.
pub fn quorum_failure(view: &RingView, kind: Kind, shortfall: Shortfall, waited: Duration) -> Failure {
    let Shortfall { needed, got, primaries_needed, primaries_got, missing, unleased, applied, timed_out } = shortfall;
    let nodes = |stores: Vec<StoreId>| {
        let mut nodes: Vec<_> = stores.into_iter().map(|store| view.ring.node_of(store)).collect();
        nodes.sort();
        nodes
    };
    let missing = nodes(missing);
    if timed_out {
        let after_ms = waited.as_millis() as u32;
        return Failure::Timeout { kind, needed, got, waiting_for: missing, after_ms, applied };
    }
    let unleased = nodes(unleased);
    Failure::QuorumNotMet { kind, needed, got, primaries_needed, primaries_got, missing, unleased, applied }
}
