//! The stored form of the buckets with several shards.
//!
//! They are apart from the other groups, because release 0.1.4 deletes its replicas if it cannot decode those.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::group::{GroupSpec, GroupSpecs, Phase};
use kv_core::id::{Epoch, StoreId};
use kv_core::ring::Slice;
use kv_core::shard::{ShardMap, ShardSpec, SlotRange};
use serde::{Deserialize, Serialize};

/// By name.
pub(super) type ShardedBuckets = BTreeMap<String, ShardList>;

#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "StoredList", into = "StoredList")]
pub(super) struct ShardList(pub Vec<ShardSpec>);

#[derive(Serialize, Deserialize)]
struct StoredList {
    /// The shards refer to these by index.
    stores: Vec<StoreId>,
    shards: Vec<StoredShard>,
}

#[derive(Serialize, Deserialize)]
struct StoredShard {
    id: u64,
    generation: u32,
    founders: Vec<u16>,
    phase: Phase,
    since: Epoch,
    slots: [u16; 2],
    place: Slice<u16>,
}

impl From<ShardList> for StoredList {
    fn from(ShardList(specs): ShardList) -> StoredList {
        let named = specs.iter().flat_map(|spec| spec.place.iter().flat_map(Slice::named).chain(&spec.group.founders));
        let stores = Vec::from_iter(BTreeSet::from_iter(named.copied()));
        let index = |store: &StoreId| stores.binary_search(store).ok().map(|index| index as u16);
        let shards = specs.into_iter().map(|ShardSpec { group, slots, place }| StoredShard {
            id: group.id,
            generation: group.generation,
            founders: group.founders.iter().filter_map(index).collect(),
            phase: group.phase,
            since: group.since,
            slots: [slots.first, slots.last],
            place: place.and_then(|place| place.rename(index)).unwrap_or_default(),
        });
        StoredList { shards: shards.collect(), stores }
    }
}

impl TryFrom<StoredList> for ShardList {
    type Error = &'static str;

    fn try_from(StoredList { stores, shards }: StoredList) -> Result<ShardList, &'static str> {
        let store = |index: &u16| stores.get(usize::from(*index)).copied();
        let decode = |StoredShard { id, generation, founders, phase, since, slots: [first, last], place }| {
            let founders = founders.iter().map(store).collect::<Option<_>>()?;
            let place = place.rename(store).filter(|place| !place.owners.is_empty())?;
            let group = GroupSpec { id, generation, founders, phase, since };
            Some(ShardSpec { group, slots: SlotRange { first, last }, place: Some(place) })
        };
        let specs: Vec<_> =
            shards.into_iter().map(decode).collect::<Option<_>>().ok_or("a shard has invalid stores")?;
        if !SlotRange::are_complete(specs.iter().map(|spec| spec.slots)) {
            return Err("the shards do not have each hash slot once");
        }
        Ok(ShardList(specs))
    }
}

pub(super) fn join(single: GroupSpecs, sharded: ShardedBuckets) -> ShardMap {
    let mut all = ShardMap::from_iter(single.into_iter().map(|(name, group)| (name, vec![ShardSpec::only(group)])));
    all.extend(sharded.into_iter().map(|(name, list)| (name, list.0)));
    all
}

pub(super) fn split(all: &ShardMap) -> (GroupSpecs, ShardedBuckets) {
    let mut single = GroupSpecs::new();
    let mut sharded = ShardedBuckets::new();
    for (name, specs) in all {
        match &specs[..] {
            [only] => _ = single.insert(name.clone(), only.group.clone()),
            _ => _ = sharded.insert(name.clone(), ShardList(specs.clone())),
        }
    }
    (single, sharded)
}
