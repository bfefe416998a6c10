//! Assigns the replicas of a bucket's shards to stores, by the same rules as partitions.

use std::collections::BTreeSet;

use super::{ShardSpec, SlotRange};
use crate::bucket::BucketSettings;
use crate::group::{GroupSpec, home_partition, target_voters};
use crate::id::{Epoch, StoreId};
use crate::ring::assign::reassign;
use crate::ring::{Member, Slice};
use crate::sort::ColdSort;

/// The stores that can hold shards, which are those that have partitions.
pub struct Placement {
    partitions: Vec<Vec<StoreId>>,
    /// Sorted by store.
    members: Vec<Member>,
}

impl Placement {
    /// `partitions` has the primaries of each one. `members` have their configured weights.
    pub fn new(partitions: Vec<Vec<StoreId>>, members: impl Iterator<Item = Member>) -> Placement {
        let primaries = BTreeSet::from_iter(partitions.iter().flatten());
        let holders = members.filter(|member| primaries.contains(&member.store));
        let mut members = Vec::from_iter(holders.map(|member| Member { weight: member.weight.max(1), ..member }));
        members.cold_sort_by_key(|member| member.store);
        Placement { partitions, members }
    }

    /// The shards of a bucket that has none, with their founders.
    pub fn create(&self, name: &str, bucket: &BucketSettings, epoch: Epoch) -> Vec<ShardSpec> {
        let first = GroupSpec::new(name, epoch);
        // Each bucket starts at another partition, so that small ones do not all use the same stores.
        let home = home_partition(name.as_bytes(), self.partitions.len() as u32);
        let primaries = self.partitions.iter().cycle().skip(home.0.into()).take(bucket.shards.into());
        let mut start = Vec::from_iter(primaries.cloned());
        if bucket.shards == 1 {
            let founders = target_voters(&Slice::at_rest(start.remove(0)), bucket);
            return vec![ShardSpec::only(GroupSpec { founders, ..first })];
        }
        let places = self.balance(start, bucket).into_iter().zip(SlotRange::divide(bucket.shards.into()));
        Vec::from_iter(places.zip(first.id..).map(|((stores, slots), id)| ShardSpec {
            group: GroupSpec { id, founders: stores.clone(), ..first },
            slots,
            place: Some(Slice::at_rest(stores)),
        }))
    }

    /// The balanced replicas of each shard that differ least from `previous`.
    pub fn balance(&self, mut previous: Vec<Vec<StoreId>>, bucket: &BucketSettings) -> Vec<Vec<StoreId>> {
        if self.members.is_empty() {
            return previous;
        }
        let n = bucket.n.unwrap_or(u8::MAX);
        for stores in &mut previous {
            stores.truncate(n.into());
        }
        reassign(n.min(self.partitions[0].len() as u8), &self.members, &previous)
    }
}
