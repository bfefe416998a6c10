//! What the registry knows about the copies of the data.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::bucket::Buckets;
use kv_core::id::{NodeId, StoreId};
use kv_core::recovery::{Availability, Copies, Inventory, StoreFacts};
use kv_core::ring::change::{Party, Standing};

use super::records::{AlarmKind, StoreRecord};
use super::view::View;

impl View {
    /// A store counts as up if it has a session.
    pub fn inventory(&self) -> Inventory {
        let mut inventory = Inventory {
            partitions: self.ring.named_slices(),
            buckets: Buckets::resolve(self.buckets.clone())
                .with_groups(self.ring.groups().clone())
                .with_held(self.ring.buckets.held.clone()),
            accepted_groups: self.ring.accepted_groups(),
            ..Inventory::default()
        };
        for (store, record) in self.stores.iter().filter(|(_, record)| record.state.may_deliver()) {
            let facts = StoreFacts { is_departing: true, ..StoreFacts::new(record.node, Availability::Down) };
            inventory.stores.insert(*store, facts);
        }
        for member in &self.ring.members {
            let record = self.stores.get(&member.store);
            let availability = match record {
                Some(record) if record.state.is_lost() => Availability::Gone,
                _ if self.is_live(member) => Availability::Up,
                _ => Availability::Down,
            };
            let facts = StoreFacts {
                is_departing: is_departing(member.standing),
                is_loss_accepted: record.is_some_and(StoreRecord::is_loss_accepted),
                needs_repair: self.transfers.get(&member.store).map(|own| own.needs_sync.clone()).unwrap_or_default(),
                ..StoreFacts::new(member.node, availability)
            };
            inventory.stores.insert(member.store, facts);
        }
        inventory
    }

    /// The inventory once the members have the standings of a plan.
    pub fn inventory_after(&self, parties: &[Party]) -> Inventory {
        let mut inventory = self.inventory();
        for party in parties.iter().filter(|party| is_departing(party.standing)) {
            inventory.stores.entry(party.store).and_modify(|facts| facts.is_departing = true);
        }
        inventory
    }

    pub fn copies(&self) -> Copies {
        Copies::of(self.inventory())
    }

    /// The stores that have not started since an old copy of them was rejected.
    pub fn rolled_back_stores(&self) -> BTreeSet<StoreId> {
        let alarms = self.alarms.iter().filter(|(store, alarm)| {
            let is_current = self.stores.get(store).is_some_and(|record| record.start <= alarm.registered);
            alarm.kind == AlarmKind::RolledBack && is_current
        });
        alarms.map(|(store, _)| *store).collect()
    }

    /// The live members that must confirm their repair marks before an old copy is replaced. A node has a session
    /// before it opens its store, so the absence of marks is no evidence by itself.
    pub fn unconfirmed_stores(&self) -> BTreeMap<StoreId, NodeId> {
        let is_kept = |store: &StoreId| self.stores.get(store).is_some_and(|record| !record.state.is_lost());
        if !self.rolled_back_stores().iter().any(is_kept) {
            return BTreeMap::new();
        }
        let unconfirmed = self.ring.members.iter().filter(|member| {
            let confirmed = self.transfers.get(&member.store).and_then(|record| record.confirmed_start());
            self.is_live(member) && confirmed != self.stores.get(&member.store).map(|record| record.start)
        });
        unconfirmed.map(|member| (member.store, member.node)).collect()
    }

    /// Whether the ring still has a store that was replaced or forgotten.
    pub fn has_lost_member(&self) -> bool {
        self.ring.members.iter().filter_map(|member| self.stores.get(&member.store)).any(|store| store.state.is_lost())
    }
}

pub(super) fn is_departing(standing: Standing) -> bool {
    matches!(standing, Standing::Leaving | Standing::Removed)
}
