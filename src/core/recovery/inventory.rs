//! The facts that recovery decides from.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::CopyState;
use crate::bucket::Buckets;
use crate::id::{NodeId, Partition, StoreId};
use crate::ring::{Ring, Slice};

#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The members, and the removed stores that may return with data.
    pub stores: BTreeMap<StoreId, StoreFacts>,
    pub partitions: Vec<Slice>,
    pub buckets: Buckets,
    /// Empty with an external coordination service.
    pub voters: Vec<StoreId>,
    /// The groups whose loss an operator has accepted, until they have restarted.
    pub accepted_groups: BTreeSet<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Availability {
    Up,
    Down,
    /// Replaced or forgotten. The cluster never takes it back.
    Gone,
}

#[derive(Clone, Debug)]
pub struct StoreFacts {
    pub node: NodeId,
    pub availability: Availability,
    /// It is leaving the ring or being removed, or has been removed.
    pub is_departing: bool,
    /// An operator has given up what only this store has.
    pub is_loss_accepted: bool,
    pub needs_repair: BTreeSet<Partition>,
    /// `None` if the node was not asked, is down or runs an older release.
    pub report: Option<StoreReport>,
}

/// What a running node knows about its own store.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StoreReport {
    pub store: StoreId,
    /// A file is permanently damaged, so the store must be rebuilt.
    pub is_damaged: bool,
    /// Why it refuses writes.
    pub disk_fault: Option<String>,
    /// The partitions in which it may have lost writes that it had acknowledged.
    pub incomplete: BTreeSet<Partition>,
    /// The partitions with a key range that it cannot read.
    pub unreadable: BTreeSet<Partition>,
    /// By group. A group is missing until the node has loaded it.
    pub shards: BTreeMap<u64, CopyState>,
    /// The groups that cannot continue without giving up data.
    pub blocked_groups: BTreeSet<u64>,
    /// Whether it has keys without being a primary or a fallback for any, as after its return from a removal.
    pub has_leftovers: bool,
    /// Whether it has read all its data as recently as the request demands.
    pub is_verified: bool,
}

impl StoreFacts {
    pub fn new(node: NodeId, availability: Availability) -> StoreFacts {
        StoreFacts {
            node,
            availability,
            is_departing: false,
            is_loss_accepted: false,
            needs_repair: BTreeSet::new(),
            report: None,
        }
    }
}

impl Inventory {
    /// What a node knows without the coordination service. It takes every store that is not replaced for up.
    pub fn of_ring(ring: &Ring, buckets: Buckets) -> Inventory {
        let stores = ring.members().iter().map(|member| {
            let availability = if member.node == NodeId::NONE { Availability::Gone } else { Availability::Up };
            (member.store, StoreFacts::new(ring.node_of(member.store), availability))
        });
        let partitions = (0..ring.partitions()).map(|number| ring.slice(Partition(number as u16)));
        Inventory { stores: stores.collect(), partitions: partitions.collect(), buckets, ..Inventory::default() }
    }

    /// Takes from the reports only which stores vote in each shard.
    ///
    /// A moving shard has its new voters before the ring shows that. Status counts them, so a check that ignored them
    /// would refuse a step that status names, for a loss that no operator can accept.
    pub fn with_shard_voters(mut self, reports: &[StoreReport]) -> Inventory {
        for report in reports {
            let Some(facts) = self.stores.get_mut(&report.store) else { continue };
            let mut shards = report.shards.clone();
            shards.retain(|_, state| *state == CopyState::Whole);
            facts.report = Some(StoreReport { store: report.store, shards, ..StoreReport::default() });
        }
        self
    }
}
