//! Assigns the hash slots of database 0 to the nodes that Cluster clients should use.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use kv_core::id::{NodeId, StoreId};
use kv_core::shard::{SlotPrimaries, SlotPrimary, SlotRange};
use kv_core::sort::ColdSort;
use kv_wire::boxed;
use kv_wire::peer::Endpoint;

use super::Topology;
use crate::NodeHandle;
use crate::runtime::env::Env;

pub struct SlotMap {
    /// Has all primaries.
    pub topology: Topology,
    /// Its clock is the node's uptime.
    pub primaries: SlotPrimaries,
}

/// The latest map, if the node has `resp.redirects`.
#[derive(Default)]
pub struct LatestSlots(Arc<ArcSwapOption<SlotMap>>);

impl LatestSlots {
    pub fn get(&self) -> Option<Arc<SlotMap>> {
        self.0.load_full()
    }

    pub(crate) fn have_clients_moved(&self, env: Env) -> Box<dyn Fn() -> bool + Send + Sync> {
        let latest = self.0.clone();
        Box::new(move || latest.load().as_ref().is_none_or(|map| map.primaries.may_leave(env.uptime())))
    }
}

impl SlotMap {
    /// The other node that clients should use for a slot.
    pub fn redirection(&self, slot: u16) -> Option<&Endpoint> {
        self.topology.get(self.primaries.redirection(slot)?)
    }

    /// Whether the map is recent, and none of its nodes has failed since.
    pub fn allows_redirections(&self, own: &NodeHandle) -> bool {
        let reachable = own.inner.health.load();
        self.primaries.is_current(own.env.uptime())
            && self.topology.nodes().iter().all(|node| node.store == own.start.store || reachable.contains(&node.store))
    }
}

impl NodeHandle {
    /// `None` if no reachable node can serve clients.
    #[boxed]
    pub async fn look_up_slots(&self, arbiter: usize) -> Option<Arc<SlotMap>> {
        let began = self.env.uptime();
        let new = || SlotPrimaries::new(self.config.node.id);
        if !self.config.node.resp.redirects {
            let topology = self.topology(arbiter, None).await?;
            let mut primaries = new();
            primaries.observe(&self.probable_primaries(&topology), true, began);
            return Some(Arc::new(SlotMap { topology, primaries }));
        }

        let leaders = self.redis.groups.get().ok()?.leaders(self.ring.load().database_zero());
        let (topology, leaders) = tokio::join!(self.topology(arbiter, None), leaders);
        let topology = topology?;
        let found =
            self.confirmed_primaries(&topology, leaders.iter().map(|led| led.map(|(store, _)| store)).collect());
        let latest = &self.redis.discovery.slots;
        latest.0.rcu(|known| {
            let mut primaries = known.as_ref().map_or_else(new, |known| known.primaries.clone());
            let may_have_keys = match &leaders[..] {
                // If a new node has joined, the others have seen that change.
                [] => primaries.version() > 0 || self.start.number > 1,
                leaders => leaders.iter().flatten().any(|(_, usage)| usage.bytes > 0),
            };
            match primaries.observe(&found, may_have_keys, began) {
                true => Some(Arc::new(SlotMap { topology: topology.clone(), primaries })),
                false => known.clone(),
            }
        });
        latest.get()
    }

    /// Asks no other node. The slots of an ordinary bucket only spread the clients.
    fn probable_primaries(&self, topology: &Topology) -> Vec<SlotPrimary> {
        let any_node = topology.nodes().iter().map(|endpoint| endpoint.node).cycle();
        let primary = |(slots, node)| SlotPrimary { slots, node, is_confirmed: false };
        if self.has_single_primary() {
            return vec![primary((SlotRange::ALL, topology.master().node))];
        }
        match &self.shard_routes(self.ring.load().database_zero())[..] {
            [] => SlotRange::divide(topology.nodes().len()).zip(any_node).map(primary).collect(),
            routes => {
                let serving = |nodes: &[NodeId]| nodes.iter().copied().find(|node| topology.get(*node).is_some());
                let nodes = routes.iter().zip(any_node);
                nodes.map(|(route, any)| primary((route.slots, serving(&route.nodes).unwrap_or(any)))).collect()
            }
        }
    }

    /// Confirms only what all nodes agree on, whichever peers they reach: the `leaders`, or else the ring.
    fn confirmed_primaries(&self, topology: &Topology, leaders: Vec<Option<StoreId>>) -> Vec<SlotPrimary> {
        let view = self.ring.load();
        let mut primaries = self.probable_primaries(topology);
        let mut stores = leaders;
        if stores.is_empty() && !self.has_single_primary() {
            let is_zoned = view.is_zoned(view.database_zero());
            let zone = |store| view.ring.member(store).filter(|_| is_zoned).map(|member| &member.zone);
            let mut members = Vec::from_iter(view.ring.members());
            members.retain(|member| member.weight > 0 && member.node != NodeId::NONE);
            members.retain(|member| zone(member.store) == zone(self.start.store));
            members.cold_sort_by_key(|member| member.node);
            // Without a lease, the ring may be out of date.
            if members.is_empty() || !self.lease.is_held(self.env.boot_time()) {
                return primaries;
            }
            let ranges = SlotRange::divide(members.len()).zip(primaries.iter().cycle());
            primaries = ranges.map(|(slots, any)| SlotPrimary { slots, ..*any }).collect();
            stores = members.iter().map(|member| Some(member.store)).collect();
        }
        for (primary, store) in primaries.iter_mut().zip(stores) {
            if let Some(endpoint) = topology.nodes().iter().find(|endpoint| Some(endpoint.store) == store) {
                primary.node = endpoint.node;
                primary.is_confirmed = true;
            }
        }
        primaries
    }
}
