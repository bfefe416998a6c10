//! The stored form of the bucket properties that are not [basic](BasicProperties).
//!
//! The ring record, the cached membership and a backup's manifest all have them under the key `policies`. They are
//! stored by name, so a new property needs no change here.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::bucket::{BucketMap, BucketSettings, Property};
use kv_wire::bucket::BasicProperties;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::error::Error;
use super::records::{BucketRecord, RingRecord};

/// The ring record must fit in one write, also while a rebalance enlarges it.
const BYTES_MAX: usize = 128 << 10;
/// Likewise, for all buckets with several shards together.
const ALL_SHARDS_MAX: u64 = 1024;

/// By bucket and property, the values that differ from the built-in default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Policies(BTreeMap<String, Map<String, Value>>);

impl Policies {
    pub fn of(buckets: &BucketMap) -> Policies {
        let mut policies = Policies::default();
        for (name, settings) in buckets {
            policies.set(name, settings);
        }
        policies
    }

    /// The names of the properties, for messages.
    pub fn names() -> String {
        Property::names(|property| !BasicProperties::include(property))
    }

    /// Touches only the properties that change, and so keeps those that [`Policies::complete`] skips.
    fn set(&mut self, name: &str, settings: &BucketSettings) {
        let changes = self.complete(name, BucketSettings::default()).differences(settings);
        let mut values = self.0.remove(name).unwrap_or_default();
        for (property, ..) in changes.into_iter().filter(|(property, ..)| !BasicProperties::include(property)) {
            match property.is_set(settings) {
                true => values.insert(property.name.into(), json!(settings)[property.name].take()),
                false => values.remove(property.name),
            };
        }
        if !values.is_empty() {
            self.0.insert(name.into(), values);
        }
        debug_assert!(
            (self.complete(name, BucketSettings::default()).differences(settings).into_iter())
                .all(|(property, ..)| BasicProperties::include(property)),
            "a stored property must parse to the value that was set"
        );
    }

    /// Adds a bucket's policies to its basic properties. Skips those that only a later release understands.
    pub fn complete(&self, name: &str, mut settings: BucketSettings) -> BucketSettings {
        for (property, value) in self.0.get(name).into_iter().flatten() {
            let text = value.as_str().map_or_else(|| value.to_string(), String::from);
            _ = Property::named(property).and_then(|property| property.set(&mut settings, &text));
        }
        settings
    }

    pub fn join(&self, buckets: &BTreeMap<String, BasicProperties>) -> BucketMap {
        buckets.iter().map(|(name, basic)| (name.clone(), self.complete(name, basic.settings()))).collect()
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

    pub fn decode(data: &[u8]) -> Option<Policies> {
        serde_json::from_slice(data).ok()
    }
}

impl RingRecord {
    /// All properties of the bucket with this record.
    pub(super) fn settings_of(&self, name: &str, record: &BucketRecord) -> BucketSettings {
        self.buckets.policies.complete(name, record.properties.settings())
    }

    /// Stores a bucket's policies, and returns the properties that belong in its own record. After an error, the ring
    /// must not be written.
    pub(super) fn store_bucket(&mut self, name: &str, settings: &BucketSettings) -> Result<BasicProperties, Error> {
        self.buckets.policies.set(name, settings);
        let policies = &self.buckets.policies;
        if policies.encode().len() > BYTES_MAX {
            let names = Policies::names();
            let reason = format!("bucket '{name}': too many buckets set one of {names}; reset those of unused buckets");
            return Err(Error::Invalid { reason });
        }
        let shards: u64 = policies.0.values().filter_map(|values| values.get("shards")?.as_u64()).sum();
        // A refused change must be able to restore the earlier number.
        if shards > ALL_SHARDS_MAX && usize::from(settings.shards) > self.shards(name).len().max(1) {
            let reason = format!("bucket '{name}': all buckets together may have {ALL_SHARDS_MAX} shards; use fewer");
            return Err(Error::Invalid { reason });
        }
        Ok(settings.into())
    }
}
