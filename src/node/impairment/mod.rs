//! Runs the node's [detector](kv_core::impairment) of slow nodes and bad links, and publishes its ranking.

mod monitor;
mod pauses;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use kv_core::id::{NodeId, Start, StoreId};
use kv_core::impairment::{Connectivity, Fitness, HealthReport, ImpairedNodes, Impairment, Ranking};
use kv_core::recovery::BrokenLinks;
use kv_core::sync::lock;

pub(crate) use self::monitor::Monitor;
pub(crate) use self::pauses::measure_pauses;
use crate::NodeHandle;

#[derive(Default)]
pub(crate) struct SharedImpairments {
    /// Each peer's latest report, until the monitor takes it.
    pub inbox: Mutex<BTreeMap<StoreId, HealthReport>>,
    pub ranking: ArcSwap<Ranking>,
    broken_links: Mutex<BrokenLinks>,
}

impl SharedImpairments {
    pub fn is_avoided(&self, store: StoreId) -> bool {
        self.ranking.load().fitness(store).is_avoided()
    }
}

impl NodeHandle {
    /// It includes this node's impairment even before the node has announced that.
    pub fn ranking(&self) -> Arc<Ranking> {
        self.inner.impairments.ranking.load_full()
    }

    pub fn impaired_nodes(&self) -> ImpairedNodes {
        let ranking = self.ranking();
        let view = self.ring.load();
        let impaired = view.ring.members().iter().filter_map(|member| {
            let shown = Impairment { connectivity: Connectivity::Trusted, ..ranking.get(member.store)?.clone() };
            (shown.fitness() != Fitness::Healthy).then_some((member.node, shown))
        });
        impaired.collect()
    }

    /// The nodes that a client should ask last. A node without a majority cannot judge the others.
    ///
    /// One without a coordination session is among them, because it reports an outdated ring and cannot change it.
    pub(crate) fn avoided_nodes(&self) -> Vec<NodeId> {
        if self.is_isolated() || self.is_cut_off() {
            return vec![self.config.node.id];
        }
        let reachable = self.inner.health.load();
        let has_lease = self.lease.is_held(self.env.boot_time());
        let is_disconnected = |store| !reachable.contains(&store) || has_lease && self.inner.store.lacks_session(store);
        let is_avoided =
            |store| self.inner.impairments.is_avoided(store) || store != self.start.store && is_disconnected(store);
        let view = self.ring.load();
        let mut stores = view.ring.members().iter().map(|member| member.store);
        let defers_to_a_peer = !has_lease && stores.any(|store| store != self.start.store && !is_avoided(store));
        let members = view.ring.members().iter();
        members
            .filter(|member| is_avoided(member.store) || member.store == self.start.store && defers_to_a_peer)
            .map(|member| member.node)
            .collect()
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.ranking().fitness(self.start.store) == Fitness::Isolated
    }

    pub fn broken_links(&self) -> BrokenLinks {
        lock(&self.inner.impairments.broken_links).clone()
    }

    pub fn on_peer_handshake(&self, peer: Start) {
        self.stats.links.on_handshake(peer);
    }
}
