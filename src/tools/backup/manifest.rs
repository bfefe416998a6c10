//! The manifest of a backup.

use std::collections::BTreeSet;

use kv_cli_runtime::count;
use kv_client::Backup;
use kv_core::bucket::BucketMap;
use kv_core::database::DatabaseZero;
use kv_core::id::{ClusterId, NodeId, StoreId};
use kv_core::key::DEFAULT_BUCKET;
use kv_wire::report::SnapshotReport;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::gap::Gap;
use crate::legacy::{self, ManifestBuckets};
use crate::objects::Entry;

pub const MANIFEST: &str = "manifest.json";

/// The format of every new backup, and the newest that this version reads.
pub const FORMAT: u32 = 6;

/// The contents of `manifest.json`, which is written last.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// Set when the backup is written.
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
    /// Members that did not respond.
    pub missing: Vec<NodeId>,
    /// Whether it was taken with `--node`, and so may lack the keys of other nodes. `None` if that was not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_chosen_nodes: Option<bool>,
    /// Buckets that had their own properties.
    #[serde(flatten, serialize_with = "ManifestBuckets::write", deserialize_with = "ManifestBuckets::read")]
    pub buckets: BucketMap,
    /// Number of keys, including tombstones.
    pub keys: u64,
    /// Uncompressed size of the keys and objects.
    pub bytes: u64,
    /// Hex-encoded xxh3-64 checksum of the `objects` file, or of the list of its parts.
    pub checksum: String,
    /// Records and ranges that a node could not read.
    pub unreadable: u64,
    /// Empty if the backup is complete.
    #[serde(default)]
    pub gaps: Vec<Gap>,
    /// The possible data losses that the cluster had reported before the backup began.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub losses: BTreeSet<String>,
    /// `None` if an earlier release wrote the backup.
    #[serde(default)]
    pub longest_names: Option<NameLengths>,
    /// `None` if an earlier release wrote the backup, or if the coordination service was unreachable.
    #[serde(default)]
    pub metadata: Option<MetadataSummary>,
    /// `None` for a plain directory with one uncompressed `objects` file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Layout>,
}

/// Lets a restore check the target's limits without reading the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NameLengths {
    pub bucket_bytes: usize,
    pub key_bytes: usize,
}

impl NameLengths {
    pub fn include(&mut self, entries: &[Entry]) {
        for (key, _) in entries {
            self.bucket_bytes = self.bucket_bytes.max(key.bucket.len());
            self.key_bytes = self.key_bytes.max(key.name.len());
        }
    }
}

/// How a backup of a series is stored.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    pub encrypted: bool,
    /// `None` for a full backup.
    pub base: Option<Base>,
    pub parts: Vec<Part>,
}

/// The full backup that a differential one depends on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Base {
    pub name: String,
    /// The number and the stored size of the backups from that one until the previous one, including pruned ones.
    pub earlier_backups: u64,
    pub earlier_bytes: u64,
}

/// A file of objects as it is stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    pub bytes: u64,
    pub checksum: String,
}

pub fn checksum(content: &[u8]) -> String {
    format!("{:016x}", xxh3_64(content))
}

pub fn to_json(document: &impl Serialize) -> Vec<u8> {
    let mut text = serde_json::to_vec_pretty(document).expect("all map keys are strings");
    text.push(b'\n');
    text
}

impl Layout {
    pub fn checksum(&self) -> String {
        let names = self.base.iter().map(|base| &base.name).chain(self.parts.iter().map(|part| &part.checksum));
        checksum(String::from_iter(names.map(String::as_str)).as_bytes())
    }

    pub fn stored_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).fold(0, u64::saturating_add)
    }

    pub fn part_name(&self, number: usize) -> String {
        self.file_name(&format!("objects-{number:06}"))
    }

    pub fn file_name(&self, stem: &str) -> String {
        format!("{stem}.gz{}", if self.encrypted { ".age" } else { "" })
    }
}

/// Describes `metadata.json`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MetadataSummary {
    pub users: usize,
    pub znodes: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<usize>,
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
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: cluster.into(),
            cluster_id: snapshots.first().map_or(ClusterId::default(), |snapshot| snapshot.cluster),
            taken_ms: snapshots.iter().map(|snapshot| snapshot.taken_ms).min().unwrap_or(0),
            partitions: backup.partitions(),
            nodes: snapshots.iter().map(part).collect(),
            missing: backup.missing().iter().map(|(node, _)| *node).collect(),
            buckets,
            ..Manifest::default()
        }
    }

    pub fn parse(text: &[u8]) -> Result<Manifest, String> {
        #[derive(Deserialize)]
        struct Header {
            format: u64,
            gaps: Option<IgnoredAny>,
        }
        let corrupt = |error| format!("{MANIFEST} is corrupt: {error}");
        // Check the format first, because the rest of a newer manifest may not parse.
        let Header { format, gaps } = serde_json::from_slice(text).map_err(corrupt)?;
        if format > u64::from(FORMAT) {
            return Err(format!("the backup has format {format}; this kv-cli reads formats up to {FORMAT}"));
        }
        let mut manifest: Manifest = serde_json::from_slice(text).map_err(corrupt)?;
        if gaps.is_none() {
            // Without its gaps, an incomplete backup would pass for a complete one.
            let inferred = legacy::infer_gaps(text, &manifest.buckets);
            manifest.gaps = inferred.ok_or_else(|| format!("{MANIFEST} is corrupt"))?;
        }
        let is_consistent = match &manifest.layout {
            Some(layout) => layout.checksum() == manifest.checksum,
            None => !legacy::needs_layout(manifest.format, manifest.is_complete()),
        };
        if is_consistent && manifest.partitions > 0 { Ok(manifest) } else { Err(format!("{MANIFEST} is corrupt")) }
    }

    pub fn database_zero(&self) -> DatabaseZero {
        self.buckets.get(DEFAULT_BUCKET).map(|default| default.database_zero).unwrap_or_default()
    }

    pub fn is_complete(&self) -> bool {
        self.gaps.is_empty()
    }

    /// The name of the full backup, if this is a differential one.
    pub fn base(&self) -> Option<&str> {
        Some(&self.layout.as_ref()?.base.as_ref()?.name)
    }

    pub fn kind(&self) -> &'static str {
        if self.base().is_some() { "differential" } else { "full" }
    }

    pub fn is_encrypted(&self) -> bool {
        self.layout.as_ref().is_some_and(|layout| layout.encrypted)
    }

    pub fn stored_bytes(&self) -> u64 {
        self.layout.as_ref().map_or(self.bytes, Layout::stored_bytes)
    }

    pub fn describe_metadata(&self) -> String {
        let buckets = count(self.buckets.len(), "bucket");
        match &self.metadata {
            Some(metadata) => {
                let indexes = metadata
                    .indexes
                    .map(|indexes| format!(", {}", count(indexes, "index definition")))
                    .unwrap_or_default();
                format!("{buckets}, {}, {}{indexes}", count(metadata.users, "user"), count(metadata.znodes, "znode"))
            }
            None => format!("{buckets}; users and znodes are not included"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_old_manifest_may_lack_its_gaps() {
        let parse = |format: u32, has_gaps: bool| {
            let mut manifest = json!(Manifest { format, partitions: 1, unreadable: 1, ..Manifest::default() });
            if !has_gaps {
                manifest.as_object_mut().unwrap().remove("gaps");
            }
            Manifest::parse(&to_json(&manifest))
        };
        assert!(!parse(3, false).unwrap().is_complete());
        assert!(parse(FORMAT, true).unwrap().is_complete());
        for (format, has_gaps) in [(FORMAT, false), (5, false), (5, true), (4, true)] {
            assert!(parse(format, has_gaps).unwrap_err().contains("is corrupt"), "{format}, {has_gaps}");
        }
    }
}
