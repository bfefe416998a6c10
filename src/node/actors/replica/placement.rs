//! This replica's role for a partition or key, according to the current ring.

use std::sync::Arc;

use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::merkle::leaf_count;
use kv_core::quorum::age::{PartitionState, Role};
use kv_core::ring::StandIn;
use kv_wire::message::ReplicaError;

use super::turn::Check;
use crate::cluster::view::{RingView, SharedRing};
use crate::peers::stores::arbiter_of;

pub(super) struct Placement {
    store: StoreId,
    ring: SharedRing,
    arbiter: usize,
    arbiters: usize,
}

impl Placement {
    pub fn new(store: StoreId, ring: SharedRing, arbiter: usize, arbiters: usize) -> Placement {
        Placement { store, ring, arbiter, arbiters }
    }

    /// Whether this replica, of all the node's replicas, serves the partition.
    pub fn is_pinned_here(&self, partition: Partition) -> bool {
        arbiter_of(partition, self.arbiters) == self.arbiter
    }

    /// Rejects a partition that does not exist, or whose writes in flight another replica tracks.
    pub fn check_partition(&self, partition: Partition) -> Check {
        let partitions = self.ring.load().ring.partitions();
        if partition.0 as u32 >= partitions {
            return Err(ReplicaError::Malformed(format!("partition {partition} of {partitions}")));
        }
        if !self.is_pinned_here(partition) {
            return Err(ReplicaError::Malformed(format!("partition {partition} is pinned to another thread")));
        }
        Ok(())
    }

    /// Rejects a partition for which this store is not a primary, since it may hold only part of the data.
    pub fn check_primary(&self, partition: Partition) -> Check {
        let view = self.ring.load();
        let ring = &view.ring;
        let exists = u32::from(partition.0) < ring.partitions();
        if exists && ring.owners(partition).any(|owner| owner.store == self.store) {
            return Ok(());
        }
        Err(ReplicaError::Moved(ring.epoch))
    }

    /// Whether this store is a primary of the key, given the replication factor of its bucket.
    pub fn is_primary_of(&self, partition: Partition, key: &Key) -> bool {
        let view = self.ring.load();
        let n = view.buckets.settings(&key.bucket).n.unwrap_or(u8::MAX);
        view.ring.owns(self.store, partition, n)
    }

    /// Whether a rebalance, completed or rolled back, has left this store with data that it must hand over.
    pub fn is_draining(&self, partition: Partition) -> bool {
        self.ring.load().ring.slice(partition).draining.contains(&self.store)
    }

    pub fn snapshot(&self) -> RingSnapshot {
        let view = self.ring.load_full();
        let index = view.ring.members().binary_search_by_key(&self.store, |member| member.store);
        RingSnapshot { index: index.ok().map(|index| index as u16), view }
    }

    /// The number of Merkle leaves per partition.
    pub fn leaf_count(&self) -> usize {
        leaf_count(self.ring.load().ring.partitions())
    }
}

/// The ring for the length of one turn. The replica handles a `RingChanged` only between turns.
pub(super) struct RingSnapshot {
    pub view: Arc<RingView>,
    /// This store's position among the members.
    index: Option<u16>,
}

impl RingSnapshot {
    /// The partition's state in this node's ring, against which a request's ring epoch is checked.
    pub fn state_of(&self, partition: Partition) -> PartitionState {
        let slice = &self.view.ring.slices()[partition.0 as usize];
        let is_among = |members: &[u16]| members.iter().any(|member| Some(*member) == self.index);
        let role = if is_among(&slice.owners) || is_among(slice.others()) {
            Role::Owner
        } else if is_among(&slice.draining) {
            Role::Draining
        } else {
            Role::Stranger
        };
        PartitionState { since: slice.since, in_motion: slice.motion.is_some(), role }
    }

    pub fn is_departing(&self) -> bool {
        self.index.is_some_and(|index| self.view.ring.members()[usize::from(index)].stands_in == StandIn::Never)
    }
}
