//! A snapshot of store liveness and acknowledged ring epochs, from the coordination service.

use std::collections::{BTreeMap, BTreeSet};

use kv_config::Config;
use kv_coordination::registry::{Cordons, RateLimits, View, change};
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::transfer::Condition;

use super::Watched;

/// The state of each store according to the registry. A store is live if its node has a session.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Presence {
    /// The live stores, each with the epoch that it has acknowledged in its current session.
    live: BTreeMap<StoreId, Option<Epoch>>,
    /// The partitions that each store needs repaired.
    needs_sync: BTreeMap<StoreId, BTreeSet<Partition>>,
    /// See [`View::unconfirmed_stores`].
    unconfirmed: BTreeSet<StoreId>,
    /// Stores whose data is permanently lost.
    lost: BTreeSet<StoreId>,
    /// Stores that were removed from the ring and may return with their data.
    absent: BTreeMap<StoreId, NodeId>,
    /// Leaving stores that have yet to report themselves empty, each with the number of its rebalance.
    leaving: BTreeMap<StoreId, u64>,
    /// The partitions without a copy, until an operator accepts that.
    lost_partitions: BTreeSet<Partition>,
    /// The stores and groups whose loss an operator has accepted.
    accepted_stores: BTreeSet<StoreId>,
    accepted_groups: BTreeSet<u64>,
    closed_groups: Vec<u64>,
    resharding_obstacle: Option<&'static str>,
    limits: RateLimits,
    cordons: Cordons,
}

impl Presence {
    pub fn of(view: &View) -> Presence {
        let needs_sync = view.transfers.iter().map(|(store, record)| (*store, record.needs_sync.clone()));
        let lost = view.stores.iter().filter(|(_, record)| record.state.is_lost()).map(|(store, _)| *store);
        let is_in = |store: StoreId| view.ring.members.iter().any(|member| member.store == store);
        let absent = view.stores.iter().filter(|(store, record)| record.state.may_deliver() && !is_in(**store));
        let accepted = view.stores.iter().filter(|(_, record)| record.is_loss_accepted());
        Presence {
            absent: absent.map(|(store, record)| (*store, record.node)).collect(),
            live: view.live.values().map(|live| (live.store, live.epoch)).collect(),
            needs_sync: needs_sync.filter(|(_, partitions)| !partitions.is_empty()).collect(),
            unconfirmed: view.unconfirmed_stores().into_keys().collect(),
            lost: lost.collect(),
            leaving: change::leaving(view).into_iter().collect(),
            lost_partitions: if view.has_lost_member() { view.copies().losses().partitions } else { BTreeSet::new() },
            accepted_stores: accepted.map(|(store, _)| *store).collect(),
            accepted_groups: view.ring.accepted_groups(),
            closed_groups: view.ring.closed_groups(),
            resharding_obstacle: view.resharding_obstacle(),
            limits: RateLimits::default(),
            cordons: Cordons::default(),
        }
    }

    pub(crate) fn with_overrides(self, limits: RateLimits, cordons: Cordons) -> Presence {
        Presence { limits, cordons, ..self }
    }

    pub(crate) fn is_cordoned(&self, node: NodeId) -> bool {
        self.cordons.nodes.contains(&node)
    }

    /// The live stores that have not acknowledged `since`. Their writes may still reach only the old primaries.
    pub fn lagging(&self, since: Epoch) -> impl Iterator<Item = StoreId> {
        self.live.iter().filter(move |(_, epoch)| **epoch < Some(since)).map(|(store, _)| *store)
    }

    pub fn is_live(&self, store: StoreId) -> bool {
        self.live.contains_key(&store)
    }

    /// The number of the rebalance that is waiting for `store` to report itself empty, provided that the store is live
    /// and all live stores have acknowledged `epoch`.
    pub fn may_say_farewell(&self, store: StoreId, epoch: Epoch) -> Option<u64> {
        let is_known = self.is_live(store) && self.lagging(epoch).next().is_none();
        self.leaving.get(&store).copied().filter(|_| is_known)
    }

    /// The stores that were removed from the ring and may return with their data.
    pub fn absent(&self) -> &BTreeMap<StoreId, NodeId> {
        &self.absent
    }

    /// Whether a store's data is permanently lost.
    pub fn is_lost(&self, store: StoreId) -> bool {
        self.lost.contains(&store)
    }

    pub(super) fn is_partition_lost(&self, partition: Partition) -> bool {
        self.lost_partitions.contains(&partition)
    }

    pub(super) fn is_loss_accepted(&self, store: StoreId) -> bool {
        self.accepted_stores.contains(&store)
    }

    pub fn is_group_loss_accepted(&self, id: u64) -> bool {
        self.accepted_groups.contains(&id)
    }

    pub fn resharding_obstacle(&self) -> Option<&'static str> {
        self.resharding_obstacle
    }

    /// Whether the registry records that a transactional bucket's group was closed while empty.
    pub fn is_group_closed(&self, id: u64) -> bool {
        self.closed_groups.contains(&id)
    }

    pub(crate) fn must_confirm_marks(&self, store: StoreId) -> bool {
        self.unconfirmed.contains(&store)
    }

    pub fn needs_sync(&self, store: StoreId) -> BTreeSet<Partition> {
        self.needs_sync.get(&store).cloned().unwrap_or_default()
    }

    /// Whether a store can be the source of a partition transfer.
    pub fn condition(&self, store: StoreId, partition: Partition) -> Condition {
        match self.needs_sync.get(&store) {
            _ if self.is_lost(store) => Condition::Lost,
            _ if !self.is_live(store) => Condition::Down,
            Some(partitions) if partitions.contains(&partition) => Condition::NeedsSync,
            _ => Condition::Good,
        }
    }
}

/// Returns a node's current limit in bytes per second.
pub type RateLimit = fn(&Watched, &Config) -> u64;

pub fn transfer_rate(presence: &Watched, config: &Config) -> u64 {
    let set = presence.borrow().as_ref().and_then(|presence| presence.limits.transfer_bytes_per_s);
    set.map_or(config.node.transfer.bytes_per_s_max, u64::from)
}

pub fn anti_entropy_rate(presence: &Watched, config: &Config) -> u64 {
    let set = presence.borrow().as_ref().and_then(|presence| presence.limits.anti_entropy_bytes_per_s);
    set.map_or(config.node.anti_entropy.bytes_per_s_max, u64::from)
}

#[cfg(test)]
impl Presence {
    pub fn with_leaving(self, store: StoreId) -> Presence {
        Presence { leaving: [(store, 1)].into(), ..self }
    }

    /// Marks these stores as lost.
    pub fn without(self, lost: impl IntoIterator<Item = StoreId>) -> Presence {
        Presence { lost: lost.into_iter().collect(), ..self }
    }
}

impl FromIterator<(StoreId, Option<Epoch>)> for Presence {
    fn from_iter<T: IntoIterator<Item = (StoreId, Option<Epoch>)>>(live: T) -> Presence {
        Presence { live: live.into_iter().collect(), ..Presence::default() }
    }
}
