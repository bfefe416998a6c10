//! The properties that a [`Bucket`] cannot hold. The ring record, the cached membership and a backup's manifest all
//! store them under the key `policies`.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::bucket::{BucketMap, BucketSettings, Property};
use kv_core::compat::{Bucket, is_extension};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::registry::records::POLICIES;
use crate::registry::{Error, RingRecord, View};

/// Not a znode: reading this path returns the [`Extensions`] that belong to a report of the buckets. Any user may read
/// it, and sees the same buckets as in that report.
pub const EXTENSIONS_PATH: &str = "/kv/policies";

/// The ring record must fit in one write, also while a rebalance enlarges it.
const BYTES_MAX: usize = 128 << 10;
/// Likewise, for all buckets with several shards together.
const ALL_SHARDS_MAX: u64 = 1024;

/// By bucket and property, the values that differ from the built-in default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Extensions(BTreeMap<String, Map<String, Value>>);

impl Extensions {
    pub fn of(buckets: &BucketMap) -> Extensions {
        let mut extensions = Extensions::default();
        buckets.iter().for_each(|(name, settings)| extensions.set(name, settings));
        extensions
    }

    /// Touches only the properties that change, and so keeps those that [`Extensions::join`] skips.
    fn set(&mut self, name: &str, settings: &BucketSettings) {
        let changes = self.join(name, &Bucket::default()).differences(settings);
        let mut values = self.0.remove(name).unwrap_or_default();
        for (property, ..) in changes.into_iter().filter(|(property, ..)| is_extension(property)) {
            match property.is_set(settings) {
                true => values.insert(property.name.into(), json!(settings)[property.name].take()),
                false => values.remove(property.name),
            };
        }
        if !values.is_empty() {
            self.0.insert(name.into(), values);
        }
    }

    /// All settings of a bucket. Skips the properties and values that only a later release knows.
    pub fn join(&self, name: &str, bucket: &Bucket) -> BucketSettings {
        let mut settings = BucketSettings::default();
        for (property, value) in self.0.get(name).into_iter().flatten() {
            let text = value.as_str().map_or_else(|| value.to_string(), String::from);
            _ = Property::named(property).and_then(|property| property.set(&mut settings, &text));
        }
        bucket.decode_with(settings)
    }

    pub fn join_all(&self, buckets: &BTreeMap<String, Bucket>) -> BucketMap {
        buckets.iter().map(|(name, bucket)| (name.clone(), self.join(name, bucket))).collect()
    }

    pub fn join_report(&self, buckets: &[(String, Bucket)]) -> BucketMap {
        buckets.iter().map(|(name, bucket)| (name.clone(), self.join(name, bucket))).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| keeps(name));
    }

    pub fn encode(&self) -> Bytes {
        json!(self).to_string().into()
    }

    pub fn decode(data: &[u8]) -> Option<Extensions> {
        serde_json::from_slice(data).ok()
    }
}

impl RingRecord {
    pub fn extensions(&self) -> Extensions {
        self.checked_field(POLICIES)
    }

    /// Stores a bucket's extensions, and returns the properties that belong in its own record.
    pub(in crate::registry) fn store_bucket(&mut self, name: &str, settings: &BucketSettings) -> Result<Bucket, Error> {
        let mut extensions = self.extensions();
        extensions.set(name, settings);
        if extensions.encode().len() > BYTES_MAX {
            let names = Property::names(is_extension);
            let reason = format!("bucket '{name}': too many buckets set one of {names}; reset those of unused buckets");
            return Err(Error::Invalid { reason });
        }
        let shards: u64 = extensions.0.values().filter_map(|values| values.get("shards")?.as_u64()).sum();
        // A refused change must be able to restore the earlier number.
        if shards > ALL_SHARDS_MAX && usize::from(settings.shards) > self.groups().get(name).map_or(1, Vec::len) {
            let reason = format!("bucket '{name}': all buckets together may have {ALL_SHARDS_MAX} shards; use fewer");
            return Err(Error::Invalid { reason });
        }
        if !extensions.is_empty() || self.rest.contains_key(POLICIES) {
            self.rest.insert(POLICIES.into(), json!(extensions));
        }
        Ok(Bucket::encode(settings))
    }
}

impl View {
    pub(in crate::registry) fn bucket_settings(&self) -> BucketMap {
        self.ring.extensions().join_all(&self.buckets)
    }
}
