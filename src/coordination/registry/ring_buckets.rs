//! The part of the ring record that describes buckets, and its stored form.

use std::collections::BTreeMap;

use kv_core::group::GroupSpec;
use kv_core::id::Epoch;
use kv_core::shard::{HeldShards, Resharding, ShardMap, ShardSpec};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;

use super::held::{self, StoredHolds};
use super::policies::Policies;
use super::records::Rest;
use super::resharding::{self, StoredReshardings};
use super::shards::ShardList;

/// What must change in one write with the ring. The maps have an entry for each bucket, unless they say otherwise.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(from = "StoredBuckets")]
pub struct RingBuckets {
    pub policies: Policies,
    pub(super) groups: ShardMap,
    /// The fields of a bucket's groups that only a later release knows.
    pub(super) unknown_group_fields: BTreeMap<String, Rest>,
    /// The IDs of the latest groups that were closed while empty, dropped or replaced by others, oldest first.
    pub(super) closed_groups: Vec<u64>,
    /// The first ID of each set of closed groups that was to replace others, but never did.
    pub(super) cancelled_groups: Vec<u64>,
    /// By group ID, the generation whose loss an operator has accepted.
    pub(super) accepted_groups: BTreeMap<u64, u32>,
    pub(super) reshardings: BTreeMap<String, Resharding>,
    pub(super) held: BTreeMap<String, HeldShards>,
    /// The epoch of the held shards that the bucket has adopted. Those of an earlier epoch are their predecessors.
    pub(super) adopted: BTreeMap<String, Epoch>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredBuckets {
    #[serde(skip_serializing_if = "Policies::is_empty")]
    policies: Policies,
    /// The buckets with one shard.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    groups: BTreeMap<String, Entry<GroupSpec>>,
    /// Those with several.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    shards: BTreeMap<String, Entry<ShardList>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    closed_groups: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cancelled_groups: Vec<u64>,
    /// Serde cannot read numeric keys in a flattened struct.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    accepted_groups: BTreeMap<String, u32>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    reshardings: StoredReshardings,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    held_buckets: StoredHolds,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    adopted_shards: BTreeMap<String, Epoch>,
}

#[derive(Serialize, Deserialize)]
struct Entry<T> {
    #[serde(flatten)]
    known: T,
    #[serde(flatten)]
    rest: Rest,
}

impl From<StoredBuckets> for RingBuckets {
    fn from(stored: StoredBuckets) -> RingBuckets {
        let accepted = stored.accepted_groups.into_iter();
        let mut buckets = RingBuckets {
            policies: stored.policies,
            groups: ShardMap::new(),
            unknown_group_fields: BTreeMap::new(),
            closed_groups: stored.closed_groups,
            cancelled_groups: stored.cancelled_groups,
            accepted_groups: accepted.filter_map(|(id, generation)| Some((id.parse().ok()?, generation))).collect(),
            reshardings: resharding::decode_all(stored.reshardings),
            held: held::decode_all(stored.held_buckets),
            adopted: stored.adopted_shards,
        };
        let single = stored.groups.into_iter().map(|(name, one)| (name, vec![ShardSpec::only(one.known)], one.rest));
        let sharded = stored.shards.into_iter().map(|(name, list)| (name, list.known.0, list.rest));
        for (name, specs, rest) in single.chain(sharded) {
            if !rest.is_empty() {
                buckets.unknown_group_fields.insert(name.clone(), rest);
            }
            buckets.groups.insert(name, specs);
        }
        buckets
    }
}

impl Serialize for RingBuckets {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut stored = StoredBuckets {
            policies: self.policies.clone(),
            groups: BTreeMap::new(),
            shards: BTreeMap::new(),
            closed_groups: self.closed_groups.clone(),
            cancelled_groups: self.cancelled_groups.clone(),
            accepted_groups: self
                .accepted_groups
                .iter()
                .map(|(id, generation)| (id.to_string(), *generation))
                .collect(),
            reshardings: resharding::encode_all(&self.reshardings),
            held_buckets: held::encode_all(&self.held),
            adopted_shards: self.adopted.clone(),
        };
        for (name, specs) in &self.groups {
            let rest = self.unknown_group_fields.get(name).cloned().unwrap_or_default();
            if let [only] = &specs[..] {
                stored.groups.insert(name.clone(), Entry { known: only.group.clone(), rest });
            } else {
                stored.shards.insert(name.clone(), Entry { known: ShardList(specs.clone()), rest });
            }
        }
        // Every release writes these keys in alphabetical order, which a `Value` has.
        json!(stored).serialize(to)
    }
}
