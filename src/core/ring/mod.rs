//! The ring: the assignment of partitions to members.
//!
//! The token space is divided into Q equal partitions (Dynamo's third strategy). Each partition has an ordered list of
//! distinct *primaries*, called `owners` in the code. All other members follow as *fallbacks*. A member is a *store*:
//! one data directory, with its own ID. A ring is immutable; every change produces a new ring with a higher epoch.
//!
//! - [`placement`] chooses the primaries of a new ring, from fair shares (`share`) and weighted rendezvous hashing
//!   (`rendezvous`).
//! - [`mod@assign`] computes the target of a rebalance, and [`change`] moves partitions to it through the phases in
//!   [`mod@slice`].
//! - [`preference`] and [`route`] give the order in which a request contacts replicas.

pub mod assign;
pub mod change;
pub mod placement;
pub mod preference;
mod rendezvous;
pub mod route;
mod share;
pub mod slice;

pub use assign::{AssignError, assign};
pub use preference::PreferenceList;
pub use route::Route;
use serde::{Deserialize, Serialize};
pub use slice::{Motion, Slice};

use super::id::{Epoch, NodeId, Partition, StoreId};
use super::key::Key;
use crate::sort::ColdSort;

pub const PARTITIONS_DEFAULT: u32 = 256;
pub const PARTITIONS_MAX: u32 = 1 << 16;
/// The default replication factor.
pub const REPLICATION_DEFAULT: u8 = 3;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The ID of the member's data directory.
    pub store: StoreId,
    pub node: NodeId,
    /// `host:port`, resolved again on each reconnect.
    pub address: String,
    /// The failure domain. A partition's primaries are spread across zones.
    pub zone: String,
    /// The relative share of partitions. Zero means none.
    pub weight: u32,
    #[serde(default)]
    pub stands_in: StandIn,
}

/// Whether a member serves as a fallback for primaries that are down.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandIn {
    /// In its normal rendezvous position.
    #[default]
    InTurn,
    /// Only as a last resort, because the member is leaving.
    Last,
    /// Never: the member is leaving, no partition lists it, and it must become and stay empty.
    Never,
}

/// The members and the partition assignment at one epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ring {
    pub epoch: Epoch,
    /// The replication factor. While a rebalance changes it, the lower of the old and the new one.
    pub replication: u8,
    /// Sorted by store.
    members: Vec<Member>,
    /// One per partition, with indices into `members`.
    slices: Vec<Slice<u16>>,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RingError {
    #[error("{0} partitions: must be a power of two from 1 to {PARTITIONS_MAX}")]
    Partitions(u32),
    #[error("replication is 0: must be at least 1")]
    Replication,
    #[error("no member has a weight above 0")]
    NoMembers,
    #[error("{0} members: the ring holds at most 65535")]
    TooManyMembers(usize),
    #[error("two members have store {0}")]
    DuplicateStore(StoreId),
    #[error("partition {0} has no primaries, or lists an unknown or duplicate member")]
    Owners(Partition),
}

impl Ring {
    /// Builds a new ring by initial placement. With fewer members than `replication`, each partition has one primary
    /// per member.
    pub fn new(epoch: Epoch, partitions: u32, replication: u8, members: Vec<Member>) -> Result<Ring, RingError> {
        let members = checked(partitions, replication, members)?;
        let slices = placement::place(partitions, replication, &members).into_iter().map(Slice::at_rest).collect();
        Ok(Ring { epoch, replication, members, slices })
    }

    /// Builds a ring from an existing assignment. `slices` holds indices into `members`.
    pub fn of(epoch: Epoch, replication: u8, members: Vec<Member>, slices: &[Slice<u16>]) -> Result<Ring, RingError> {
        let stores: Vec<StoreId> = members.iter().map(|member| member.store).collect();
        let members = sorted(slices.len() as u32, replication, members)?;
        let place = |store: &StoreId| members.binary_search_by_key(store, |m| m.store).ok().map(|i| i as u16);
        let renamed = slices.iter().enumerate().map(|(p, slice)| {
            let slice = slice.rename(|&number| stores.get(number as usize).and_then(place));
            let is_sound = |slice: &Slice<u16>| {
                !slice.owners.is_empty() && are_distinct(&slice.owners) && are_distinct(slice.others())
            };
            slice.filter(is_sound).ok_or(RingError::Owners(Partition(p as u16)))
        });
        let slices = renamed.collect::<Result<_, _>>()?;
        Ok(Ring { epoch, replication, members, slices })
    }

    pub fn partitions(&self) -> u32 {
        self.slices.len() as u32
    }

    pub fn partition_of(&self, key: &Key) -> Partition {
        key.token().partition(self.partitions())
    }

    /// The replication factor that a partition's quorums refer to. It changes when reads switch to new primaries.
    #[inline]
    pub fn replication_of(&self, partition: Partition) -> u8 {
        self.replication.max(self.numbered(partition).owners.len() as u8)
    }

    /// The primaries that serve reads, in preference order.
    pub fn owners(&self, partition: Partition) -> impl ExactSizeIterator<Item = &Member> + Clone {
        self.members_of(&self.numbered(partition).owners)
    }

    /// During a transfer, the second set of primaries that writes must reach, in preference order.
    pub fn others(&self, partition: Partition) -> impl ExactSizeIterator<Item = &Member> + Clone {
        self.members_of(self.numbered(partition).others())
    }

    /// Whether `store` is among a partition's first `n` primaries, in either set during a transfer.
    pub fn owns(&self, store: StoreId, partition: Partition, n: u8) -> bool {
        let mut places = self.owners(partition).take(n as usize).chain(self.others(partition).take(n as usize));
        places.any(|m| m.store == store)
    }

    pub fn slice(&self, partition: Partition) -> Slice {
        let store = |&number: &u16| Some(self.members[number as usize].store);
        self.numbered(partition).rename(store).expect("slices refer only to ring members")
    }

    /// The epoch in which the partition's primaries or transfer phase last changed.
    pub fn since(&self, partition: Partition) -> Epoch {
        self.numbered(partition).since
    }

    /// Every partition's slice, with indices into [`Ring::members`].
    pub fn slices(&self) -> &[Slice<u16>] {
        &self.slices
    }

    fn numbered(&self, partition: Partition) -> &Slice<u16> {
        &self.slices[partition.0 as usize]
    }

    fn members_of<'a>(&'a self, numbers: &'a [u16]) -> impl ExactSizeIterator<Item = &'a Member> + Clone {
        numbers.iter().map(|&number| &self.members[number as usize])
    }

    /// All members, sorted by store.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn member(&self, store: StoreId) -> Option<&Member> {
        self.members.binary_search_by_key(&store, |m| m.store).ok().map(|i| &self.members[i])
    }

    /// A store's fallback status; the default for a store that is not a member.
    pub fn stands_in(&self, store: StoreId) -> StandIn {
        self.member(store).map_or(StandIn::InTurn, |member| member.stands_in)
    }

    pub fn node(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|m| m.node == node)
    }

    /// The node that serves `store`, or that has replaced it. The reserved node ID 0 if there is none.
    pub fn node_of(&self, store: StoreId) -> NodeId {
        let Some(member) = self.member(store) else { return NodeId::NONE };
        if member.node != NodeId::NONE {
            return member.node;
        }
        // A replaced store has no node, but keeps its address.
        let successor = self.members.iter().find(|other| other.address == member.address && other.node != NodeId::NONE);
        successor.map_or(NodeId::NONE, |successor| successor.node)
    }

    /// Counts the partitions for which at most half of the primaries are reached. A store without a node never is.
    pub fn partitions_without_majority(&self, is_reached: impl Fn(NodeId) -> bool) -> usize {
        let reached: Vec<_> = self.members().iter().map(|m| m.node != NodeId::NONE && is_reached(m.node)).collect();
        let lacks =
            |owners: &[u16]| 2 * owners.iter().filter(|owner| reached[**owner as usize]).count() <= owners.len();
        self.slices().iter().filter(|slice| lacks(&slice.owners)).count()
    }
}

/// Like [`sorted`], for members that are to receive partitions.
fn checked(partitions: u32, replication: u8, members: Vec<Member>) -> Result<Vec<Member>, RingError> {
    let members = sorted(partitions, replication, members)?;
    if members.iter().all(|m| m.weight == 0) { Err(RingError::NoMembers) } else { Ok(members) }
}

/// Validates the ring's parameters and sorts the members by store.
fn sorted(partitions: u32, replication: u8, mut members: Vec<Member>) -> Result<Vec<Member>, RingError> {
    if !partitions.is_power_of_two() || partitions > PARTITIONS_MAX {
        return Err(RingError::Partitions(partitions));
    }
    if replication == 0 {
        return Err(RingError::Replication);
    }
    if members.len() > u16::MAX as usize {
        return Err(RingError::TooManyMembers(members.len()));
    }
    members.cold_sort_by_key(|m| m.store);
    match members.windows(2).find(|pair| pair[0].store == pair[1].store) {
        Some(pair) => Err(RingError::DuplicateStore(pair[0].store)),
        None => Ok(members),
    }
}

fn are_distinct(numbers: &[u16]) -> bool {
    numbers.iter().enumerate().all(|(i, number)| !numbers[..i].contains(number))
}
