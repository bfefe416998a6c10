//! The manifest of a backup.

use bytes::Bytes;
use kv_client::Backup;
use kv_core::bucket::BucketMap;
use kv_core::collection::patch::Segment;
use kv_core::collection::{Collection, value_of};
use kv_core::id::{ClusterId, NodeId, StoreId};
use kv_core::version::Object;
use kv_wire::report::SnapshotReport;
use serde::{Deserialize, Serialize};

use crate::compat::ManifestBuckets;
use crate::text::count;

/// The newest format that this version reads. A backup gets the oldest one that has all its keys, so that earlier
/// releases refuse only what they would misread.
pub const FORMAT: u32 = 3;
const FORMAT_WITHOUT_STREAMS: u32 = 2;
const FORMAT_WITHOUT_COLLECTIONS: u32 = 1;

/// The oldest format that can hold an entry of the `objects` file.
pub fn format_of(entry: &Bytes) -> u32 {
    if Segment::is_segment(entry) {
        return FORMAT;
    }
    let format = |value| match Collection::decode(value, || None) {
        Ok(collection) if collection.is_extended() => FORMAT,
        _ => FORMAT_WITHOUT_STREAMS,
    };
    let object = Object::decode(entry).unwrap_or_default();
    object.siblings.iter().filter_map(value_of).map(format).max().unwrap_or(FORMAT_WITHOUT_COLLECTIONS)
}

/// The contents of `manifest.json`, which is written last.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// The version of `kv-cli` that wrote the backup.
    pub version: String,
    pub cluster: String,
    pub cluster_id: ClusterId,
    /// Unix time in milliseconds of the earliest snapshot, by that node's clock. The backup contains every write
    /// acknowledged before it.
    pub taken_ms: u64,
    pub partitions: u32,
    pub nodes: Vec<NodeSnapshot>,
    /// Members that did not respond. Other replicas covered their partitions.
    pub missing: Vec<NodeId>,
    /// Buckets that had their own properties.
    #[serde(flatten, serialize_with = "ManifestBuckets::write", deserialize_with = "ManifestBuckets::read")]
    pub buckets: BucketMap,
    /// Number of keys, including tombstones.
    pub keys: u64,
    /// Size of the `objects` file.
    pub bytes: u64,
    /// Hex-encoded xxh3-64 checksum of the `objects` file.
    pub checksum: String,
    /// Records that one node could not read. The backup has the other replicas' copies.
    pub unreadable: u64,
    /// `None` if an earlier release wrote the backup, or if the coordination service was unreachable.
    #[serde(default)]
    pub metadata: Option<MetadataSummary>,
}

/// Describes `metadata.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MetadataSummary {
    pub users: usize,
    pub znodes: usize,
    /// Hex-encoded xxh3-64 checksum of the file.
    pub checksum: String,
}

/// One node's snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeSnapshot {
    pub node: NodeId,
    pub store: StoreId,
    /// The store's start counter.
    pub start: u64,
    /// The ring epoch that the node was using.
    pub epoch: String,
    /// Unix time in milliseconds, by the node's clock.
    pub taken_ms: u64,
}

impl Manifest {
    /// Creates the manifest for a backup that has just started. The totals and the checksum are filled in at the end.
    pub fn begin(backup: &Backup, cluster: &str, buckets: BucketMap) -> Manifest {
        let snapshots = backup.snapshots();
        let part = |snapshot: &SnapshotReport| NodeSnapshot {
            node: snapshot.node,
            store: snapshot.store,
            start: snapshot.start,
            epoch: snapshot.epoch.to_string(),
            taken_ms: snapshot.taken_ms,
        };
        Manifest {
            format: FORMAT_WITHOUT_COLLECTIONS,
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: cluster.into(),
            cluster_id: snapshots.first().map_or(ClusterId::default(), |snapshot| snapshot.cluster),
            taken_ms: snapshots.iter().map(|snapshot| snapshot.taken_ms).min().unwrap_or(0),
            partitions: backup.partitions(),
            nodes: snapshots.iter().map(part).collect(),
            missing: backup.missing().iter().map(|(node, _)| *node).collect(),
            buckets,
            keys: 0,
            bytes: 0,
            checksum: String::new(),
            unreadable: 0,
            metadata: None,
        }
    }

    pub fn describe_metadata(&self) -> String {
        let buckets = count(self.buckets.len(), "bucket");
        match &self.metadata {
            Some(metadata) => {
                format!("{buckets}, {}, {}", count(metadata.users, "user"), count(metadata.znodes, "znode"))
            }
            None => format!("{buckets}; users and znodes are not included"),
        }
    }
}
