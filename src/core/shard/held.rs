//! Shards that a recovered ring does not know.
//!
//! A forced recovery or volume snapshots can return the coordination service to a state from before a bucket got its
//! shards. A node whose last ring had them reports that before it uses the recovered one. The bucket is then *held*: it
//! serves no request and its groups stand still, until an operator adopts those shards or discards them.

use std::collections::BTreeSet;

use super::{ShardSpec, SlotRange};
use crate::id::{Epoch, StoreId};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeldShards {
    /// The last ring in which they are known to have served the bucket.
    pub epoch: Epoch,
    pub shards: Vec<ShardSpec>,
    /// The stores that have reported them.
    pub witnesses: BTreeSet<StoreId>,
}

impl HeldShards {
    /// Whether `shards` are these groups, in whatever phase or place.
    pub fn are(&self, shards: &[ShardSpec]) -> bool {
        self.shards.iter().map(|spec| spec.group.id).eq(shards.iter().map(|spec| spec.group.id))
    }

    /// The slots of the shards whose stores have not reported them, and so may have lost them.
    pub fn unconfirmed_slots(&self) -> Vec<SlotRange> {
        let is_confirmed = |spec: &ShardSpec| {
            let stores = spec.place.as_ref().map_or(&spec.group.founders, |place| &place.owners);
            stores.iter().any(|store| self.witnesses.contains(store))
        };
        self.shards.iter().filter(|spec| !is_confirmed(spec)).map(|spec| spec.slots).collect()
    }
}
