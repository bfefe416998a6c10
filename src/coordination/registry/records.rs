//! The registry's JSON records.
//!
//! Each record keeps unknown fields in `rest`, so that an older release can update it without dropping fields that a
//! newer one added.

use std::collections::BTreeMap;

use kv_core::id::{ClusterId, Epoch, NodeId, Start, StoreId};
pub use kv_core::ring::change::Standing;
use kv_core::ring::{Member, Ring, Slice, StandIn};
use kv_wire::bucket::BasicProperties;
use serde::{Deserialize, Serialize};

use super::ring_buckets::RingBuckets;

/// The fields that this release does not know.
pub type Rest = serde_json::Map<String, serde_json::Value>;

/// `/kv/cluster`: cluster-wide settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// Generated randomly at bootstrap.
    pub id: ClusterId,
    pub name: String,
    pub partitions: u32,
    /// The replication factor.
    pub replication: u8,
    /// The number of forced recoveries so far.
    pub generation: u32,
    /// The nodes that are Raft voters in Nookeeper.
    pub voters: Vec<NodeId>,
    /// How long a node must be down to be removed automatically. `None` disables automatic removal.
    #[serde(default)]
    pub auto_remove_after_ms: Option<u64>,
    /// The Unix time of the bootstrap, by the bootstrapping node's clock.
    pub made_ms: u64,
    #[serde(flatten)]
    pub rest: Rest,
}

/// `/kv/ring`: the members and the partition assignment. Every update of it or of a bucket increments the epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RingRecord {
    pub epoch: Epoch,
    /// In joining order.
    pub members: Vec<RingMember>,
    /// One per partition, with indices into `members`.
    #[serde(default)]
    pub slices: Vec<Slice<u16>>,
    #[serde(flatten)]
    pub buckets: RingBuckets,
    #[serde(flatten)]
    pub rest: Rest,
}

impl RingRecord {
    /// Converts a ring's slices to indices into `members`, which must include all of the ring's members.
    pub fn slices_of(ring: &Ring, members: &[RingMember]) -> Vec<Slice<u16>> {
        let number = |store: StoreId| members.iter().position(|member| member.store == store).map(|i| i as u16);
        let numbers: Vec<Option<u16>> = ring.members().iter().map(|member| number(member.store)).collect();
        ring.slices().iter().filter_map(|slice| slice.rename(|&i| numbers[i as usize])).collect()
    }

    /// The slices with store IDs in place of indices. Skips a slice with an invalid index, which no writer produces.
    pub fn named_slices(&self) -> Vec<Slice> {
        let store = |&number: &u16| self.members.get(number as usize).map(|member| member.store);
        self.slices.iter().filter_map(|slice| slice.rename(store)).collect()
    }

    /// Replaces the slices, which must mention only members.
    pub(super) fn with_slices(self, slices: &[Slice]) -> RingRecord {
        let stores = self.members.iter().enumerate().map(|(number, member)| (member.store, number as u16));
        let numbers: BTreeMap<StoreId, u16> = stores.collect();
        let slices = slices.iter().filter_map(|slice| slice.rename(|store| numbers.get(store).copied())).collect();
        RingRecord { slices, ..self }
    }

    /// The members as placement sees them, with the fallback status of leaving members set.
    pub fn placed(&self) -> Vec<Member> {
        let stands_in = |member: &RingMember| match member.standing {
            Standing::Leaving if self.names(member.store) => StandIn::Last,
            Standing::Leaving => StandIn::Never,
            _ => StandIn::InTurn,
        };
        self.members.iter().map(|member| Member { stands_in: stands_in(member), ..member.placed() }).collect()
    }

    /// Whether the slice of any partition or shard mentions `store`.
    pub fn names(&self, store: StoreId) -> bool {
        let number = self.members.iter().position(|member| member.store == store);
        number.is_some_and(|number| self.slices.iter().any(|slice| slice.named().any(|&i| i as usize == number)))
            || self.shards_name(store)
    }

    /// Removes a member that no slice mentions, and renumbers the slices.
    pub fn remove(&mut self, store: StoreId) {
        let Some(gone) = self.members.iter().position(|member| member.store == store) else { return };
        self.members.remove(gone);
        let moved_up = |&number: &u16| Some(if number as usize > gone { number - 1 } else { number });
        self.slices = self.slices.iter().filter_map(|slice| slice.rename(moved_up)).collect();
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RingMember {
    pub store: StoreId,
    pub node: NodeId,
    pub address: String,
    pub zone: String,
    /// The configured weight, which applies once the member is an owner.
    pub weight: u32,
    pub standing: Standing,
    #[serde(flatten)]
    pub rest: Rest,
}

impl RingMember {
    /// Whether this is its node's current store.
    pub fn is_present(&self) -> bool {
        self.standing != Standing::Replaced
    }

    /// The member as placement sees it. Only owners and replaced stores have a weight. A replaced store gets node ID 0
    /// but keeps its address, which is safe because nothing there answers for that store.
    pub fn placed(&self) -> Member {
        Member {
            store: self.store,
            node: if self.is_present() { self.node } else { NodeId::NONE },
            address: self.address.clone(),
            zone: self.zone.clone(),
            weight: if matches!(self.standing, Standing::Owner | Standing::Replaced) { self.weight } else { 0 },
            stands_in: StandIn::InTurn,
        }
    }
}

/// `/kv/stores/STORE`: a current or former store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoreRecord {
    pub node: NodeId,
    /// The number of the latest registered start; 0 before the first.
    pub start: u64,
    /// The random nonce of that start.
    pub nonce: u64,
    pub state: StoreState,
    /// The generated ID of the store that adopted this reserved one. Makes a retry after a lost reply idempotent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claimed_by: Option<StoreId>,
    /// The store that the node uses instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<StoreId>,
    /// The Unix time of the last state change, by the writer's clock.
    pub since_ms: u64,
    /// The Unix time at which the driver noticed that the node has no session, by the driver's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_since_ms: Option<u64>,
    /// The settings to restore if the store rejoins the ring.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was: Option<Was>,
    #[serde(flatten)]
    pub rest: Rest,
}

/// The settings that a member had when it left the ring.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Was {
    pub address: String,
    pub zone: String,
    pub weight: u32,
}

/// A store's lifecycle state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreState {
    /// The ID was generated at bootstrap for a node that has not joined yet.
    Reserved,
    /// In use by a node. A store listed at bootstrap may not have registered a start yet.
    Member,
    /// Its node returned with a different store.
    Replaced,
    /// It transferred all its data and left the ring. If restarted, it rejoins as a guest.
    Left,
    /// Presumed lost, and its partitions were re-replicated. If it returns, it rejoins as a guest and hands off its
    /// data.
    Removed,
    /// Declared permanently lost by an operator, and always rejected.
    Forgotten,
}

impl StoreState {
    /// Whether a rebalance waits for this store's reports.
    pub fn is_awaited(self) -> bool {
        matches!(self, StoreState::Reserved | StoreState::Member)
    }

    /// Whether the store's data is permanently gone.
    pub fn is_lost(self) -> bool {
        matches!(self, StoreState::Replaced | StoreState::Forgotten)
    }

    /// Whether the store is out of the ring but may return.
    pub fn is_absent(self) -> bool {
        matches!(self, StoreState::Left | StoreState::Removed)
    }

    /// Whether the store may return with data that others lack or have purged. A store that left is empty.
    pub fn may_deliver(self) -> bool {
        self == StoreState::Removed
    }
}

/// `/kv/live/NODE`, ephemeral: a node that has a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Live {
    pub store: StoreId,
    /// The number of the store's current start.
    pub start: u64,
    /// The random nonce of that start.
    pub nonce: u64,
    pub address: String,
    /// The ring that the node routes by; `None` until it has loaded one in this session.
    #[serde(default)]
    pub epoch: Option<Epoch>,
    /// The version of the users that the node has persisted and enforces; `None` until reported in this session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<u64>,
    #[serde(flatten)]
    pub rest: Rest,
}

impl Live {
    pub fn start(&self) -> Start {
        Start { store: self.store, number: self.start, nonce: self.nonce }
    }
}

/// `/kv/buckets/NAME`: a bucket with its own properties.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BucketRecord {
    /// Omitted properties take their built-in defaults. The ring record has the [others](super::Policies).
    pub(super) properties: BasicProperties,
    /// The ring epoch that introduced these properties.
    pub epoch: Epoch,
    #[serde(flatten)]
    pub rest: Rest,
}

/// `/kv/alarms/STORE`: the latest rejected copy of this store.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The node of the original store.
    pub node: NodeId,
    /// The address that the copy advertised.
    pub address: String,
    /// The start number that the copy presented.
    pub start: u64,
    pub nonce: u64,
    /// The latest registered start number.
    pub registered: u64,
    /// The Unix time of the copy's first attempt, by its own clock.
    pub since_ms: u64,
    #[serde(flatten)]
    pub rest: Rest,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlarmKind {
    /// It presented an outdated start.
    RolledBack,
    /// It is running at the same time as the original.
    Cloned,
    /// Its node has since started with a different store.
    Replaced,
}
