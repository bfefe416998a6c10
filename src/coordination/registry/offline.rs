//! Reads the registry from the znodes of a stopped node.

use kv_core::bucket::{BucketMap, Buckets};
use serde::de::DeserializeOwned;

use super::paths;
use super::records::{BucketRecord, ClusterRecord, RingRecord};
use crate::Membership;
use crate::tree::Tree;

/// `None` if the znode is absent.
pub fn record<T: DeserializeOwned>(tree: &Tree, path: &str) -> Result<Option<T>, serde_json::Error> {
    let content = path.parse().ok().and_then(|path| tree.get(&path).ok());
    content.map(|content| serde_json::from_slice(&content.data)).transpose()
}

/// `None` if a record is missing or malformed.
pub fn membership(tree: &Tree) -> Option<(ClusterRecord, Membership)> {
    let cluster: ClusterRecord = record(tree, paths::CLUSTER).ok()??;
    let ring: RingRecord = record(tree, paths::RING).ok()??;
    let mut buckets = BucketMap::new();
    for name in tree.children(&paths::BUCKETS.parse().ok()?).ok()?.names {
        let bucket: BucketRecord = record(tree, &format!("{}/{name}", paths::BUCKETS)).ok()??;
        let name = paths::unescape(&name)?;
        let settings = ring.settings_of(&name, &bucket);
        buckets.insert(name, settings);
    }
    let membership = Membership {
        epoch: ring.epoch,
        partitions: cluster.partitions,
        replication: cluster.replication,
        members: ring.placed(),
        buckets: Buckets::resolve(buckets).with_groups(ring.buckets.groups),
        slices: ring.slices,
    };
    Some((cluster, membership))
}
