//! Bucket properties in messages.
//!
//! From version 10 a report names each property that is set, so a new property needs no change here. Earlier versions
//! have only the [`BasicProperties`], and their clients read the others from [`POLICIES_PATH`].

use std::collections::BTreeMap;
use std::ops::Deref;

use kv_core::bucket::{
    BlindWrite, BucketMap, BucketSettings, CollectionMode, Conflict, OnSiblings, Property, QuorumSize,
};
use kv_core::msgpack::SelfDescribing;
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Not a znode: a read of this path returns, as JSON, the properties that are not basic. Any user may read it, and sees
/// the same buckets as in a report.
pub const POLICIES_PATH: &str = "/kv/policies";

const VERSION_OF_ALL_PROPERTIES: u16 = 10;

/// In both `pr` and `pw`, this stands for `transactions = true`. No quorum can meet it.
const TRANSACTIONAL: QuorumSize = QuorumSize::Count(u8::MAX);

/// The buckets that have their own properties.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedBuckets {
    pub settings: BucketMap,
    /// False on a connection before version 10. Only the [basic](BasicProperties) properties are valid then.
    pub is_complete: bool,
}

impl ReportedBuckets {
    /// Selects the encoding for a connection.
    pub fn limit_to(&mut self, version: u16) {
        self.is_complete &= version >= VERSION_OF_ALL_PROPERTIES;
    }
}

impl From<BucketMap> for ReportedBuckets {
    fn from(settings: BucketMap) -> ReportedBuckets {
        ReportedBuckets { settings, is_complete: true }
    }
}

impl Deref for ReportedBuckets {
    type Target = BucketMap;

    fn deref(&self) -> &BucketMap {
        &self.settings
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum EncodedBuckets {
    /// By bucket and property, the values that differ from the built-in default, as on the command line.
    Complete(BTreeMap<String, BTreeMap<String, String>>),
    Basic(Vec<(String, BasicProperties)>),
}

impl Serialize for ReportedBuckets {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let encoded = if self.is_complete {
            EncodedBuckets::Complete(self.iter().map(|(name, bucket)| (name.clone(), format(bucket))).collect())
        } else {
            EncodedBuckets::Basic(self.iter().map(|(name, bucket)| (name.clone(), bucket.into())).collect())
        };
        encoded.serialize(to)
    }
}

impl<'de> Deserialize<'de> for ReportedBuckets {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<ReportedBuckets, D::Error> {
        Ok(match EncodedBuckets::deserialize(from)? {
            EncodedBuckets::Complete(buckets) => {
                BucketMap::from_iter(buckets.into_iter().map(|(name, values)| (name, parse(&values)))).into()
            }
            EncodedBuckets::Basic(buckets) => {
                let settings = buckets.into_iter().map(|(name, basic)| (name, basic.settings())).collect();
                ReportedBuckets { settings, is_complete: false }
            }
        })
    }
}

fn format(settings: &BucketSettings) -> BTreeMap<String, String> {
    let set = settings.differences(&BucketSettings::default());
    set.into_iter().map(|(property, value, _)| (property.name.into(), value)).collect()
}

/// Skips the properties and values that only a later release knows.
fn parse(values: &BTreeMap<String, String>) -> BucketSettings {
    let mut settings = BucketSettings::default();
    for (name, value) in values {
        _ = Property::named(name).and_then(|property| property.set(&mut settings, value));
    }
    settings
}

macro_rules! basic_properties {
    ($($field:ident: $type:ty,)*) => {
        /// The fixed set of properties that has fields of its own in messages before version 10, in the registry and
        /// in backups.
        #[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
        #[serde(default, remote = "Self")]
        pub struct BasicProperties {
            $($field: $type,)*
            collections: CollectionMode,
        }

        impl BasicProperties {
            pub fn include(property: &Property) -> bool {
                [$(stringify!($field),)* "collections", "transactions"].contains(&property.name)
            }

            /// The other properties get their built-in defaults.
            pub fn settings(&self) -> BucketSettings {
                let collections = self.collections;
                let settings = BucketSettings { $($field: self.$field,)* collections, ..BucketSettings::default() };
                if self.pr == TRANSACTIONAL && self.pw == TRANSACTIONAL {
                    return BucketSettings { transactions: true, pr: 0.into(), pw: 0.into(), ..settings };
                }
                settings
            }
        }

        impl From<&BucketSettings> for BasicProperties {
            fn from(settings: &BucketSettings) -> BasicProperties {
                let basic = BasicProperties { $($field: settings.$field,)* collections: settings.collections };
                if settings.transactions {
                    BasicProperties { pr: TRANSACTIONAL, pw: TRANSACTIONAL, ..basic }
                } else if basic.pr == TRANSACTIONAL && basic.pw == TRANSACTIONAL {
                    // These sizes are valid only with 255 replicas, where they mean all.
                    BasicProperties { pr: QuorumSize::All, pw: QuorumSize::All, ..basic }
                } else {
                    basic
                }
            }
        }

        /// A message has an array without `collections`, unless the bucket needs that. Otherwise it is a map.
        impl Serialize for BasicProperties {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if self.collections == CollectionMode::Atomic && !to.is_human_readable() {
                    return ($(&self.$field),*).serialize(to);
                }
                let mut map = to.serialize_map(Some([$(stringify!($field)),*].len() + 1))?;
                $(map.serialize_entry(stringify!($field), &self.$field)?;)*
                map.serialize_entry("collections", &self.collections)?;
                map.end()
            }
        }
    };
}

basic_properties! {
    n: Option<u8>,
    r: QuorumSize,
    w: QuorumSize,
    pr: QuorumSize,
    pw: QuorumSize,
    sloppy: bool,
    notfound_ok: bool,
    basic_quorum: bool,
    conflict: Conflict,
    blind_write: BlindWrite,
    resp_siblings: OnSiblings,
}

impl<'de> Deserialize<'de> for BasicProperties {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<BasicProperties, D::Error> {
        BasicProperties::deserialize(SelfDescribing(from))
    }
}

impl Default for BasicProperties {
    fn default() -> BasicProperties {
        BasicProperties::from(&BucketSettings::default())
    }
}

#[cfg(test)]
mod tests {
    use kv_core::msgpack;

    use super::*;

    fn sent(settings: &BucketSettings, version: u16) -> (Vec<u8>, ReportedBuckets) {
        let mut buckets = ReportedBuckets::from(BucketMap::from([("b".into(), settings.clone())]));
        buckets.limit_to(version);
        let bytes = rmp_serde::to_vec(&buckets).unwrap();
        let received = msgpack::decode(&bytes).unwrap();
        (bytes, received)
    }

    fn limited() -> BucketSettings {
        BucketSettings { transactions: true, max_bytes: Some(1 << 20), ..BucketSettings::default() }
    }

    #[test]
    fn version_9_keeps_its_bytes() {
        let (bytes, received) = sent(&limited(), 9);
        let array = b"\x91\x92\xa1b\x9b\xc0\xa6quorum\xa6quorum\xcc\xff\xcc\xff\xc3\xc3\xc2\
                      \xa8siblings\xa9supersede\xa5error";
        assert_eq!(bytes, array);
        assert_eq!(received["b"], BucketSettings { max_bytes: None, ..limited() });
        assert!(!received.is_complete);

        let merging = BucketSettings { n: Some(2), collections: CollectionMode::Merge, ..BucketSettings::default() };
        let (bytes, received) = sent(&merging, 9);
        let map = b"\x91\x92\xa1b\x8c\xa1n\x02\xa1r\xa6quorum\xa1w\xa6quorum\xa2pr\x00\xa2pw\x00\xa6sloppy\xc3\
                    \xabnotfound_ok\xc3\xacbasic_quorum\xc2\xa8conflict\xa8siblings\xabblind_write\xa9supersede\
                    \xadresp_siblings\xa5error\xabcollections\xa5merge";
        assert_eq!(bytes, map);
        assert_eq!(received["b"], merging);
    }

    #[test]
    fn version_10_has_all_properties() {
        let (bytes, received) = sent(&limited(), 10);
        assert_eq!(bytes, b"\x81\xa1b\x82\xa9max_bytes\xa41MiB\xactransactions\xa4true");
        assert_eq!(received["b"], limited());
        assert!(received.is_complete);
        assert_eq!(sent(&BucketSettings::of_new_cluster(), 10).1["b"], BucketSettings::of_new_cluster());
    }

    #[test]
    fn no_quorum_makes_a_bucket_transactional() {
        let settings = BucketSettings { pr: TRANSACTIONAL, pw: TRANSACTIONAL, ..BucketSettings::default() };
        assert!(!sent(&settings, 9).1["b"].transactions);
    }
}
