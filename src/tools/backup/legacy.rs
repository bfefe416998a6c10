//! The released form of the bucket properties in a manifest.

use std::collections::BTreeMap;

use kv_coordination::registry::compat::Extensions;
use kv_core::bucket::{BucketMap, BucketSettings};
use kv_core::compat::Bucket;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The keys of `manifest.json` that describe the buckets.
#[derive(Serialize, Deserialize)]
pub struct ManifestBuckets {
    buckets: BTreeMap<String, Bucket>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    transactional_buckets: Vec<String>,
    #[serde(default, skip_serializing_if = "Extensions::is_empty")]
    policies: Extensions,
}

impl ManifestBuckets {
    pub fn write<S: Serializer>(all: &BucketMap, to: S) -> Result<S::Ok, S::Error> {
        let ordinary = |settings: &BucketSettings| Bucket::encode(settings).with_transactions(false);
        let buckets = all.iter().map(|(name, settings)| (name.clone(), ordinary(settings))).collect();
        let transactional_buckets = all.keys().filter(|name| all[*name].transactions).cloned().collect();
        ManifestBuckets { buckets, transactional_buckets, policies: Extensions::of(all) }.serialize(to)
    }

    pub fn read<'de, D: Deserializer<'de>>(from: D) -> Result<BucketMap, D::Error> {
        let ManifestBuckets { mut buckets, transactional_buckets, policies } = Self::deserialize(from)?;
        for (_, bucket) in buckets.iter_mut().filter(|(name, _)| transactional_buckets.contains(name)) {
            *bucket = bucket.with_transactions(true);
        }
        Ok(policies.join_all(&buckets))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_manifest_keeps_its_released_keys() {
        let released = json!({
            "buckets": { "cache": Bucket::default(), "default": Bucket { n: Some(2), ..Bucket::default() } },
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
