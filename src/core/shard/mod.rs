//! The shards of transactional buckets.
//!
//! A shard is a Raft [group](crate::group) with a range of Redis Cluster's hash slots. The only shard of a bucket is on
//! the primaries of the partition that the bucket's name hashes to. Several shards each have a place of their own
//! (`placement`) and a preferred leader (`leaders`), and share the bucket's `max_bytes` (`quota`).

mod held;
mod leaders;
mod placement;
mod primaries;
mod quota;
mod resharding;
mod slots;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::held::HeldShards;
pub use self::leaders::preferred_leaders;
pub use self::placement::Placement;
pub use self::primaries::{SlotPrimaries, SlotPrimary};
pub use self::quota::{Quota, Usage, quotas};
pub use self::resharding::{ReshardStage, Resharding, check_growth};
pub use self::slots::{SLOTS, SlotRange, hash_slot};
use crate::group::{GroupSpec, home_partition};
use crate::id::{Epoch, StoreId};
use crate::ring::{Motion, Ring, Slice};

pub const SHARDS_MAX: u16 = 256;

/// The shards of each transactional bucket, in the order of their slots.
pub type ShardMap = BTreeMap<String, Vec<ShardSpec>>;

/// One shard of a bucket. It no longer exists once the bucket has another number of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Shard {
    pub index: u16,
    pub count: u16,
}

impl Shard {
    pub const ONLY: Shard = Shard { index: 0, count: 1 };

    pub fn all(specs: &[ShardSpec]) -> impl DoubleEndedIterator<Item = Shard> + use<> {
        let count = specs.len().max(1) as u16;
        (0..count).map(move |index| Shard { index, count })
    }

    pub fn of_slot(specs: &[ShardSpec], slot: u16) -> Shard {
        Shard { index: specs.partition_point(|spec| spec.slots.last < slot) as u16, count: specs.len().max(1) as u16 }
    }

    #[inline]
    pub fn of_key(specs: &[ShardSpec], name: &[u8]) -> Shard {
        if specs.len() > 1 { Shard::of_slot(specs, hash_slot(name)) } else { Shard::ONLY }
    }

    /// This shard's part of a budget for the whole bucket.
    #[inline]
    pub fn share_of(self, budget: usize) -> usize {
        budget / usize::from(self.count)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardSpec {
    pub group: GroupSpec,
    pub slots: SlotRange,
    /// `None` for the only shard of a bucket.
    pub place: Option<Slice>,
}

impl ShardSpec {
    pub fn only(group: GroupSpec) -> ShardSpec {
        ShardSpec { group, slots: SlotRange::ALL, place: None }
    }

    /// The stores that have the shard, or are getting it.
    pub fn slice(&self, bucket: &[u8], ring: &Ring) -> Slice {
        self.place.clone().unwrap_or_else(|| ring.slice(home_partition(bucket, ring.partitions())))
    }

    /// Whether a rebalance waits for this shard itself. It waits for the partition of an only shard instead.
    pub fn is_moving(&self) -> bool {
        self.place.as_ref().is_some_and(|place| place.motion.is_some())
    }

    /// Starts a move, or redirects one. The stores of an abandoned move stay named, because they may be voters by now.
    pub fn move_to(&mut self, goal: Vec<StoreId>, epoch: Epoch) {
        let Some(place) = &mut self.place else { return };
        let current = if let Some(Motion::Pending(target)) = &place.motion { target } else { &place.owners };
        if *current == goal {
            return;
        }
        let abandoned = place.others().to_vec();
        place.motion = Some(Motion::Pending(goal));
        place.since = epoch;
        for store in abandoned {
            if !place.named().any(|named| *named == store) {
                place.draining.push(store);
            }
        }
    }

    /// Takes the next step of a move. The group must have its [target voters](crate::group::target_voters).
    pub fn advance_move(&mut self, epoch: Epoch) {
        let Some(place) = &mut self.place else { return };
        let is_shrinking = place.is_shrinking();
        if let Some(Motion::Pending(target)) = place.motion.take() {
            let former = std::mem::replace(&mut place.owners, target);
            place.motion = is_shrinking.then_some(Motion::Switched(former));
            place.since = epoch;
        }
        place.draining.clear();
    }
}
