//! What a manifest owes to the formats 1 to 5.
//!
//! Up to format 5, a backup had the lowest format that could hold it: 2 with collections, 3 with streams, field TTLs or
//! segments, 4 in a series, and 5 if it was incomplete. Their objects need no other reader. New manifests keep their
//! form of the bucket properties, because archives and the JSON output of `kv-cli` contain manifests too.

use std::collections::BTreeMap;

use kv_coordination::registry::Policies;
use kv_core::bucket::{BucketMap, BucketSettings};
use kv_core::key::DEFAULT_BUCKET;
use kv_wire::bucket::BasicProperties;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::gap::{Gap, Scope};

const FORMAT_OF_SERIES: u32 = 4;
const FORMAT_OF_GAPS: u32 = 5;

/// Whether the format shows that the backup belongs to a series.
pub fn needs_layout(format: u32, is_complete: bool) -> bool {
    format == FORMAT_OF_SERIES || format == FORMAT_OF_GAPS && is_complete
}

/// What release 0.1.4 and earlier ones recorded in place of gaps.
#[derive(Deserialize)]
struct GapCauses {
    format: u32,
    nodes: Vec<IgnoredAny>,
    missing: Vec<IgnoredAny>,
    unreadable: u64,
    layout: Option<IgnoredAny>,
    metadata: Option<IgnoredAny>,
}

/// The gaps of the manifest `text`, which lists none. `None` if its format must list them.
pub fn infer_gaps(text: &[u8], buckets: &BucketMap) -> Option<Vec<Gap>> {
    let manifest: GapCauses = serde_json::from_slice(text).ok()?;
    if manifest.format >= FORMAT_OF_GAPS {
        return None;
    }
    let members = manifest.nodes.len() + manifest.missing.len();
    let faulty = manifest.missing.len() + usize::from(manifest.unreadable > 0);
    let inherited = buckets.get(DEFAULT_BUCKET).map(BucketSettings::inherited).unwrap_or_default();
    let named = buckets.iter().map(|(name, settings)| (Scope::Bucket { bucket: name.clone() }, settings));
    let mut gaps = vec![];
    for (scope, settings) in named.chain([(Scope::OtherBuckets, &inherited)]) {
        let replicas = settings.n.map_or(members, usize::from).min(members);
        if !settings.transactions && faulty >= replicas.max(1) {
            gaps.push(Gap { scope, reason: "their replicas were skipped or unreadable".into() });
        }
    }
    if manifest.layout.is_some() && manifest.metadata.is_none() {
        gaps.push(Gap::in_metadata("they could not be read"));
    }
    Some(gaps)
}

/// The keys of `manifest.json` that describe the buckets.
#[derive(Serialize, Deserialize)]
pub struct ManifestBuckets {
    buckets: BTreeMap<String, BasicProperties>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    transactional_buckets: Vec<String>,
    #[serde(default, skip_serializing_if = "Policies::is_empty")]
    policies: Policies,
}

impl ManifestBuckets {
    pub fn write<S: Serializer>(all: &BucketMap, to: S) -> Result<S::Ok, S::Error> {
        let ordinary = |settings: &BucketSettings| BasicProperties::from(&settings.with_transactions(false));
        let buckets = all.iter().map(|(name, settings)| (name.clone(), ordinary(settings))).collect();
        let transactional_buckets = all.keys().filter(|name| all[*name].transactions).cloned().collect();
        ManifestBuckets { buckets, transactional_buckets, policies: Policies::of(all) }.serialize(to)
    }

    pub fn read<'de, D: Deserializer<'de>>(from: D) -> Result<BucketMap, D::Error> {
        let ManifestBuckets { buckets, transactional_buckets, policies } = Self::deserialize(from)?;
        let mut buckets = policies.join(&buckets);
        for (name, bucket) in &mut buckets {
            bucket.transactions |= transactional_buckets.contains(name);
        }
        Ok(buckets)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_manifest_keeps_its_released_keys() {
        let small = BucketSettings { n: Some(2), ..BucketSettings::default() };
        let released = json!({
            "buckets": { "cache": BasicProperties::default(), "default": BasicProperties::from(&small) },
            "transactional_buckets": ["cache"],
            "policies": { "cache": { "max_bytes": 1000, "eviction": "lru" }, "default": { "locality": "zone" } },
        });
        let read = ManifestBuckets::read(&released).unwrap();
        assert_eq!(
            (read["cache"].transactions, read["cache"].max_bytes, read["default"].n),
            (true, Some(1000), Some(2))
        );
        assert_eq!(ManifestBuckets::write(&read, serde_json::value::Serializer).unwrap(), released);
    }
}
