//! Which stores hold each replicated piece of data, and whether the cluster can do without one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Availability, Inventory, StoreFacts, list};
use crate::bucket::BucketSettings;
use crate::group::{Phase, home_partition};
use crate::id::{NodeId, Partition, StoreId};
use crate::key::DEFAULT_BUCKET;
use crate::mutant;
use crate::ring::Slice;
use crate::shard::SlotRange;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CopyState {
    /// As far as is known, it has every write that it has acknowledged.
    Whole,
    /// It may lack writes, and is getting them from the others.
    CatchingUp,
    /// A part of it cannot be read.
    Damaged,
    /// It may return.
    Down,
    Gone,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replica {
    pub store: StoreId,
    pub node: NodeId,
    pub state: CopyState,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardId {
    pub bucket: String,
    pub group: u64,
    pub slots: SlotRange,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SetId {
    /// The keys of the ordinary buckets with this `n`.
    Partition {
        partition: Partition,
        n: Option<u8>,
    },
    Shard(ShardId),
}

#[derive(Clone, Debug)]
pub struct ReplicaSet {
    pub id: SetId,
    /// Without the stores that are still receiving their first copy.
    pub replicas: Vec<Replica>,
    /// The fewest replicas that have a write which was acknowledged at the default quorum.
    pub write_quorum: usize,
}

#[derive(Clone, Debug)]
pub struct Copies {
    pub inventory: Inventory,
    pub sets: Vec<ReplicaSet>,
    /// The replicas of the coordination log that vote.
    pub voters: Vec<Replica>,
}

/// Why the cluster cannot do without a store.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("no other node has a whole copy of {0}")]
    OnlyCopy(SetId),
    #[error("other replicas of its data are down: node {}", list(.0))]
    Down(Vec<NodeId>),
    #[error("other replicas of its data are being repaired: node {}", list(.0))]
    Repairing(Vec<NodeId>),
}

impl Copies {
    pub fn of(inventory: Inventory) -> Copies {
        let mut sets = inventory.partition_sets();
        if !mutant!(GuardOnlyPartitions) {
            sets.extend(inventory.shard_sets());
        }
        let voters = inventory.voters.iter().map(|store| inventory.replica(*store, |_| CopyState::Whole)).collect();
        Copies { inventory, sets, voters }
    }

    pub fn sets_of(&self, store: StoreId) -> impl Iterator<Item = &ReplicaSet> {
        self.sets.iter().filter(move |set| set.replicas.iter().any(|replica| replica.store == store))
    }

    /// Checks that the other replicas of the store's data are up and repaired, and that one of each set is whole. A
    /// damaged partition among them is no obstacle in itself, because it stays damaged until its own rebuild.
    pub fn check_others(&self, store: StoreId) -> Result<(), Obstacle> {
        if let Some(set) = self.sets_of(store).find(|set| set.depends_on(store) && !self.is_loss_accepted(store)) {
            return Err(Obstacle::OnlyCopy(set.id.clone()));
        }
        let mut down = BTreeSet::new();
        let mut repairing = BTreeSet::new();
        for set in self.sets_of(store) {
            for other in set.others(store) {
                match other.state {
                    CopyState::Whole => {}
                    CopyState::Damaged if set.is_partition() => {}
                    CopyState::Down | CopyState::Gone => _ = down.insert(other.node),
                    CopyState::CatchingUp | CopyState::Damaged => _ = repairing.insert(other.node),
                }
            }
        }
        if !down.is_empty() {
            return Err(Obstacle::Down(down.into_iter().collect()));
        }
        if repairing.is_empty() { Ok(()) } else { Err(Obstacle::Repairing(repairing.into_iter().collect())) }
    }

    /// Whether each write at the default quorum is also on another store that is up. Only then may the cluster give up
    /// a store that it cannot read.
    pub fn has_writes_elsewhere(&self, store: StoreId) -> bool {
        self.is_redundant(store, |other| !other.is_up())
    }

    /// The same for a store that was rejected as an old copy. It is still readable, so it stays while other replicas
    /// may need it for their repair.
    pub fn is_old_copy_redundant(&self, store: StoreId) -> bool {
        self.is_redundant(store, |other| other.state != CopyState::Whole)
    }

    fn is_redundant(&self, store: StoreId, may_lack_writes: fn(&&Replica) -> bool) -> bool {
        // Any store can acknowledge such a write as a fallback, even one without partitions.
        let may_have_only_hint = self.sets.iter().any(|set| set.is_partition() && set.write_quorum == 1);
        let is_covered = |set: &ReplicaSet| 1 + set.others(store).filter(may_lack_writes).count() < set.write_quorum;
        !may_have_only_hint && self.sets_of(store).all(is_covered)
    }

    /// A set whose other replicas are all gone, unless an operator has accepted its loss.
    pub fn last_copy_on(&self, store: StoreId) -> Option<&ReplicaSet> {
        if self.is_loss_accepted(store) {
            return None;
        }
        let is_accepted = |set: &ReplicaSet| match &set.id {
            SetId::Shard(shard) => self.inventory.accepted_groups.contains(&shard.group),
            SetId::Partition { .. } => false,
        };
        self.sets_of(store)
            .find(|set| !is_accepted(set) && set.others(store).all(|other| other.state == CopyState::Gone))
    }

    pub fn has_majority_without(&self, store: StoreId) -> bool {
        let others = self.voters.iter().filter(|voter| voter.store != store && voter.is_up());
        self.voters.is_empty() || 2 * others.count() > self.voters.len()
    }

    /// The running nodes that do not count as replicas of all their data yet, so that no other node should be stopped.
    pub fn recovering_nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for set in &self.sets {
            let is_recovering = |replica: &&Replica| match replica.state {
                CopyState::CatchingUp | CopyState::Gone => true,
                CopyState::Whole | CopyState::Damaged | CopyState::Down => false,
            };
            nodes.extend(set.replicas.iter().filter(is_recovering).map(|replica| replica.node));
        }
        &nodes & &self.running_nodes()
    }

    pub fn running_nodes(&self) -> BTreeSet<NodeId> {
        let running = self.inventory.stores.values().filter(|facts| facts.availability == Availability::Up);
        running.map(|facts| facts.node).collect()
    }

    pub fn is_loss_accepted(&self, store: StoreId) -> bool {
        self.inventory.stores.get(&store).is_some_and(|facts| facts.is_loss_accepted)
    }
}

impl Replica {
    pub fn is_up(&self) -> bool {
        !matches!(self.state, CopyState::Down | CopyState::Gone)
    }
}

impl ReplicaSet {
    pub fn others(&self, store: StoreId) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(move |replica| replica.store != store)
    }

    pub(super) fn is_partition(&self) -> bool {
        matches!(self.id, SetId::Partition { .. })
    }

    /// Whether no other replica is whole or will become so. A shard's damaged replica repairs itself.
    pub(super) fn depends_on(&self, store: StoreId) -> bool {
        self.others(store).all(|other| other.state == CopyState::Damaged && self.is_partition())
    }
}

impl fmt::Display for SetId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            SetId::Partition { partition, n: None } => write!(f, "partition {partition}"),
            SetId::Partition { partition, n: Some(n) } => write!(f, "partition {partition} of the buckets with n={n}"),
            SetId::Shard(shard) => shard.fmt(f),
        }
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "slots {} of bucket {}", self.slots, self.bucket.escape_debug())
    }
}

impl Inventory {
    /// The ordinary buckets. The default bucket also stands for those without properties of their own.
    pub(super) fn ordinary_buckets(&self) -> impl Iterator<Item = (&str, &BucketSettings)> {
        let names = self.buckets.configured().keys().filter(|name| *name != DEFAULT_BUCKET);
        let configured = names.map(|name| (name.as_str(), self.buckets.settings(name.as_bytes())));
        configured.filter(|(_, bucket)| !bucket.transactions).chain([(DEFAULT_BUCKET, self.buckets.settings(b""))])
    }

    fn partition_sets(&self) -> Vec<ReplicaSet> {
        let mut write_quorums = BTreeMap::<Option<u8>, Vec<_>>::new();
        for (_, bucket) in self.ordinary_buckets() {
            let sizes = write_quorums.entry(bucket.n).or_default();
            if !sizes.contains(&bucket.w) {
                sizes.push(bucket.w);
            }
        }
        // A transfer needs the whole list of primaries, even if no bucket uses all of it.
        write_quorums.entry(None).or_default();
        let mut sets = vec![];
        for (number, slice) in self.partitions.iter().enumerate() {
            let partition = Partition(number as u16);
            for (&n, sizes) in &write_quorums {
                let state = |facts: &StoreFacts| facts.partition_state(partition);
                let replicas = Vec::from_iter(primaries(slice, n).map(|store| self.replica(store, state)));
                let count = replicas.len() as u8;
                let write_quorum = sizes.iter().map(|size| size.of(count)).fold(count, u8::min).max(1).into();
                sets.push(ReplicaSet { id: SetId::Partition { partition, n }, replicas, write_quorum });
            }
        }
        sets
    }

    fn shard_sets(&self) -> Vec<ReplicaSet> {
        let mut sets = vec![];
        for (bucket, specs) in self.buckets.groups() {
            let home = home_partition(bucket.as_bytes(), self.partitions.len() as u32);
            let n = self.buckets.settings(bucket.as_bytes()).n;
            for spec in specs.iter().filter(|spec| spec.group.phase != Phase::Creating) {
                let Some(slice) = spec.place.as_ref().or(self.partitions.get(usize::from(home.0))) else { continue };
                let group = spec.group.id;
                let reported = |facts: &StoreFacts| facts.report.as_ref()?.shards.get(&group).copied();
                let mut stores = BTreeSet::from_iter(primaries(slice, n));
                let write_quorum = stores.len() / 2 + 1;
                // The voters of a group change before the ring shows it.
                let votes = |store: &&StoreId| self.stores.get(store).and_then(reported) == Some(CopyState::Whole);
                let founds = |store: &&StoreId| slice.since <= spec.group.since && spec.group.founders.contains(store);
                stores.extend(slice.others().iter().filter(|store| votes(store) || founds(store)));
                let state = |facts: &StoreFacts| reported(facts).unwrap_or(CopyState::Whole);
                sets.push(ReplicaSet {
                    id: SetId::Shard(ShardId { bucket: bucket.clone(), group, slots: spec.slots }),
                    replicas: stores.into_iter().map(|store| self.replica(store, state)).collect(),
                    write_quorum,
                });
            }
        }
        sets
    }

    fn replica(&self, store: StoreId, state_if_up: impl Fn(&StoreFacts) -> CopyState) -> Replica {
        let Some(facts) = self.stores.get(&store) else {
            return Replica { store, node: NodeId::NONE, state: CopyState::Down };
        };
        let state = match facts.availability {
            Availability::Up => state_if_up(facts),
            Availability::Down => CopyState::Down,
            Availability::Gone => CopyState::Gone,
        };
        Replica { store, node: facts.node, state }
    }
}

impl StoreFacts {
    fn partition_state(&self, partition: Partition) -> CopyState {
        match &self.report {
            Some(report) if report.unreadable.contains(&partition) => CopyState::Damaged,
            Some(report) if report.incomplete.contains(&partition) => CopyState::CatchingUp,
            _ if self.needs_repair.contains(&partition) => CopyState::CatchingUp,
            _ => CopyState::Whole,
        }
    }
}

fn primaries(slice: &Slice, n: Option<u8>) -> impl Iterator<Item = StoreId> {
    slice.owners.iter().copied().take(n.unwrap_or(u8::MAX).into())
}
