//! What the Coordinator needs to know about its peers, beyond which are reachable.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::mutant;

use crate::runtime::env::{Moment, now};

/// Time for other nodes to notice that this one is back and to finish the rounds that they ran in its place.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// Time for a node's first links to come up. Until then a missing link does not mean that the peer is down.
const STARTUP_TIME: Duration = Duration::from_millis(500);

pub struct Peers {
    started: Moment,
    disturbed: Moment,
    is_yielding: bool,
    /// Peers that are stopping. They still serve as replicas but coordinate nothing.
    drained: BTreeSet<StoreId>,
}

impl Peers {
    pub fn new() -> Peers {
        Peers { started: now(), disturbed: now(), is_yielding: false, drained: BTreeSet::new() }
    }

    /// The link to a peer has come up or was lost.
    pub fn on_link_changed(&mut self, store: StoreId) {
        self.drained.remove(&store);
        self.disturb();
    }

    pub fn on_drained(&mut self, store: StoreId) {
        self.drained.insert(store);
        self.disturb();
    }

    /// Records that another node may be running rounds in this node's place.
    pub fn disturb(&mut self) {
        self.disturbed = now();
    }

    /// Like [`Peers::disturb`], for as long as it is set.
    pub fn set_yielding(&mut self, is_yielding: bool) {
        if is_yielding != self.is_yielding && !mutant!(KeepClaimsWhileSlow) {
            self.is_yielding = is_yielding;
            self.disturb();
        }
    }

    /// Whether the links had settled at `moment` and nothing has changed since.
    pub fn is_stable_since(&self, moment: Moment) -> bool {
        !self.is_yielding && moment >= self.disturbed + SETTLING_TIME
    }

    pub fn is_starting(&self) -> bool {
        self.started.elapsed() < STARTUP_TIME
    }

    pub fn is_drained(&self, store: StoreId) -> bool {
        self.drained.contains(&store)
    }
}
