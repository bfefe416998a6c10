//! Reads the registry from the znodes of a stopped node.

use std::collections::BTreeMap;

use kv_core::bucket::Buckets;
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
    let mut buckets = BTreeMap::new();
    for name in tree.children(&paths::BUCKETS.parse().ok()?).ok()?.names {
        let bucket: BucketRecord = record(tree, &format!("{}/{name}", paths::BUCKETS)).ok()??;
        buckets.insert(paths::unescape(&name)?, bucket.properties);
    }
    let membership = Membership {
        epoch: ring.epoch,
        partitions: cluster.partitions,
        replication: cluster.replication,
        members: ring.placed(),
        buckets: Buckets::resolve(ring.extensions().join_all(&buckets)).with_groups(ring.groups()),
        slices: ring.slices,
    };
    Some((cluster, membership))
}
