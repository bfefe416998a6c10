//! [`BucketPolicy`], the released form of four properties of [`BucketSettings`]. Only applications use it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::bucket::{BucketSettings, Eviction, Locality, Property};

/// By bucket name.
pub type Policies = BTreeMap<String, BucketPolicy>;

/// Where a bucket's requests run, and how large it may grow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BucketPolicy {
    #[serde(skip_serializing_if = "is_default")]
    pub locality: Locality,
    /// The zone that the leader of a transactional bucket should be in.
    #[serde(skip_serializing_if = "is_default")]
    pub leader_zone: Option<String>,
    /// The limit on the size of the keys and values, counted once and not for each replica.
    #[serde(skip_serializing_if = "is_default")]
    pub max_bytes: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub eviction: Eviction,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl BucketPolicy {
    /// The names of the properties.
    pub const PROPERTIES: &[&str] = &["locality", "leader_zone", "max_bytes", "eviction"];

    /// The policy that sets nothing but `locality`, which is the only inherited property.
    #[inline]
    pub fn of(locality: Locality) -> &'static BucketPolicy {
        const fn only(locality: Locality) -> BucketPolicy {
            BucketPolicy { locality, leader_zone: None, max_bytes: None, eviction: Eviction::None }
        }
        static POLICIES: [BucketPolicy; 2] = [only(Locality::Cluster), only(Locality::Zone)];
        &POLICIES[usize::from(locality == Locality::Zone)]
    }

    /// Parses and sets one property, such as `max_bytes` and `100MiB`.
    pub fn set(&mut self, property: &str, value: &str) -> Result<(), BadPolicy> {
        let mut settings = self.decode();
        let set = find(property).and_then(|property| property.set(&mut settings, value).ok());
        set.ok_or_else(|| BadPolicy { property: property.into(), value: value.into() })?;
        *self = BucketPolicy::encode(settings);
        Ok(())
    }

    /// The names and values, in the syntax that [`BucketPolicy::set`] accepts.
    pub fn properties(&self) -> Vec<(&'static str, String)> {
        BucketPolicy::PROPERTIES.iter().filter_map(|name| Some((*name, find(name)?.get(&self.decode())))).collect()
    }

    pub(super) fn encode(BucketSettings { locality, leader_zone, max_bytes, eviction, .. }: BucketSettings) -> Self {
        BucketPolicy { locality, leader_zone, max_bytes, eviction }
    }

    pub(super) fn decode(&self) -> BucketSettings {
        let BucketPolicy { locality, leader_zone, max_bytes, eviction } = self.clone();
        BucketSettings { locality, leader_zone, max_bytes, eviction, ..BucketSettings::default() }
    }
}

fn find(name: &str) -> Option<&'static Property> {
    Property::named(name).ok().filter(|_| BucketPolicy::PROPERTIES.contains(&name))
}

fn expected(name: &str) -> String {
    find(name).map_or_else(|| "the property locality, leader_zone, max_bytes or eviction".into(), Property::syntax)
}

/// A value that its property cannot have.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid value '{value}' for {property}: expected {}", expected(property))]
pub struct BadPolicy {
    property: String,
    value: String,
}
