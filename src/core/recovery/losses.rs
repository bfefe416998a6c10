//! The data that an operator must give up before the cluster can continue.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Copies, CopyState, Replica, ReplicaSet, SetId, ShardId, list};
use crate::id::{NodeId, Partition, StoreId};
use crate::key::DEFAULT_BUCKET;

/// The partitions and shards without a usable copy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Losses {
    pub partitions: BTreeSet<Partition>,
    /// The ordinary buckets that this concerns. The default bucket stands for all without properties of their own.
    pub buckets: BTreeSet<String>,
    pub shards: Vec<ShardId>,
    /// The lost or damaged stores that had them.
    pub stores: BTreeSet<StoreId>,
}

impl Losses {
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.shards.is_empty()
    }
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let mut parts = vec![];
        if !self.partitions.is_empty() {
            let named = self.buckets.iter().filter(|name| *name != DEFAULT_BUCKET);
            let named = named.map(|name| format!("bucket {}", name.escape_debug()));
            let others = self.buckets.contains(DEFAULT_BUCKET).then(|| "the buckets with default properties".into());
            parts.push(format!("partitions {} of {}", list(&self.partitions), list(others.into_iter().chain(named))));
        }
        for shards in self.shards.chunk_by(|one, other| one.bucket == other.bucket) {
            let slots = list(shards.iter().map(|shard| shard.slots));
            parts.push(format!("slots {slots} of bucket {}", shards[0].bucket.escape_debug()));
        }
        f.write_str(&parts.join("; "))
    }
}

impl Copies {
    /// The losses that have not been accepted yet.
    pub fn losses(&self) -> Losses {
        let mut losses = Losses::default();
        for set in self.sets.iter().filter(|set| self.is_lost(set)) {
            self.add(&mut losses, set);
            let unusable = set.replicas.iter().filter(|replica| self.is_unusable(set, replica));
            losses.stores.extend(unusable.map(|replica| replica.store));
        }
        losses.stores.extend(self.blocked_rebuild());
        // The acceptance lets a damaged store be rebuilt, which also ends its intact copies.
        for store in losses.stores.clone().into_iter().filter(|store| self.is_damaged(*store)) {
            for set in self.sets_of(store).filter(|set| set.depends_on(store) && !self.is_lost(set)) {
                self.add(&mut losses, set);
            }
        }
        losses
    }

    /// The stores that are gone and may, between them, have had every copy of a write.
    pub fn lost_quorums(&self) -> BTreeMap<StoreId, NodeId> {
        let mut stores = BTreeMap::new();
        for set in &self.sets {
            let gone = set.replicas.iter().filter(|replica| replica.state == CopyState::Gone);
            if gone.clone().count() >= set.write_quorum {
                stores.extend(gone.map(|replica| (replica.store, replica.node)));
            }
        }
        stores
    }

    /// Whether this damaged store and the other damaged ones may, between them, have had every copy of a write. It may
    /// not know yet which of its partitions are affected.
    pub fn may_lose_writes_with(&self, store: StoreId) -> bool {
        self.sets_of(store).filter(|set| set.is_partition()).any(|set| {
            1 + set.others(store).filter(|other| other.state == CopyState::Damaged).count() >= set.write_quorum
        })
    }

    fn is_lost(&self, set: &ReplicaSet) -> bool {
        let has_no_copy = set.replicas.iter().all(|replica| self.is_unusable(set, replica));
        match &set.id {
            SetId::Partition { .. } => {
                has_no_copy && !set.replicas.iter().all(|replica| self.is_loss_accepted(replica.store))
            }
            SetId::Shard(ShardId { group, .. }) => {
                let mut reports = self.inventory.stores.values().flat_map(|facts| &facts.report);
                let is_blocked = reports.any(|report| report.blocked_groups.contains(group));
                (has_no_copy || is_blocked) && !self.inventory.accepted_groups.contains(group)
            }
        }
    }

    fn is_unusable(&self, set: &ReplicaSet, replica: &Replica) -> bool {
        match replica.state {
            CopyState::Whole | CopyState::CatchingUp => false,
            CopyState::Damaged => set.is_partition(),
            CopyState::Down => self.inventory.stores.get(&replica.store).is_some_and(|facts| facts.is_departing),
            CopyState::Gone => true,
        }
    }

    /// One of the damaged stores, if each of them has the only whole copy of something. A single node has no cluster to
    /// return to, so acceptance would not help it.
    fn blocked_rebuild(&self) -> Option<StoreId> {
        let stores = &self.inventory.stores;
        let mut damaged = stores.keys().copied().filter(|store| self.is_damaged(*store));
        let is_blocked = |store| !self.is_loss_accepted(store) && self.sets_of(store).any(|set| set.depends_on(store));
        if stores.len() > 1 && damaged.clone().all(is_blocked) { damaged.next() } else { None }
    }

    fn is_damaged(&self, store: StoreId) -> bool {
        let report = self.inventory.stores.get(&store).and_then(|facts| facts.report.as_ref());
        report.is_some_and(|report| report.is_damaged || !report.unreadable.is_empty())
    }

    fn add(&self, losses: &mut Losses, set: &ReplicaSet) {
        match &set.id {
            SetId::Partition { partition, n } => {
                losses.partitions.insert(*partition);
                let buckets = self.inventory.ordinary_buckets().filter(|(_, bucket)| bucket.n == *n);
                losses.buckets.extend(buckets.map(|(name, _)| name.to_owned()));
            }
            SetId::Shard(shard) => losses.shards.push(shard.clone()),
        }
    }
}
