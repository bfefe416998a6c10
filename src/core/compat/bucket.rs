//! [`Bucket`], the released form of [`BucketSettings`] in the Rust API, on the wire and in the registry.

use std::collections::BTreeMap;

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::bucket::{
    BlindWrite, BucketKind, BucketMap, BucketSettings, Buckets, CollectionMode, Conflict, OnSiblings, Property,
    QuorumSize,
};
use crate::msgpack::SelfDescribing;
use crate::quorum::read::NotFound;
use crate::quorum::size::{self, QuorumSizes};
use crate::request::{Failure, Options};

/// Properties of a bucket: the defaults of its requests, and how it treats conflicts.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Bucket {
    /// Replicas of each key. The default and maximum is the cluster's replication factor.
    pub n: Option<u8>,
    /// Replicas that must answer a read.
    pub r: QuorumSize,
    /// Replicas, including fallbacks, that must persist a write.
    pub w: QuorumSize,
    /// How many of `r` must be primaries.
    pub pr: QuorumSize,
    /// How many of `w` must be primaries.
    pub pw: QuorumSize,
    /// Whether fallbacks replace primaries that are down.
    pub sloppy: bool,
    /// Whether a "not found" reply counts towards `r`. If not, a read continues until `r` replicas have the key or all
    /// have replied, so it does not miss a key that only some primaries have.
    pub notfound_ok: bool,
    /// If `notfound_ok` is false: whether a majority of "not found" replies ends the read.
    pub basic_quorum: bool,
    pub conflict: Conflict,
    pub blind_write: BlindWrite,
    /// How Redis commands treat siblings.
    pub resp_siblings: OnSiblings,
    pub collections: CollectionMode,
}

/// `Bucket` is released and cannot gain a field. A transactional bucket has no use for `pr` and `pw`, so this value in
/// both marks it. No quorum can meet it, which also makes an older node refuse the bucket's requests.
const TRANSACTIONAL: QuorumSize = QuorumSize::Count(u8::MAX);

impl Bucket {
    /// Whether the bucket has `transactions = true`.
    pub fn is_transactional(&self) -> bool {
        self.pr == TRANSACTIONAL && self.pw == TRANSACTIONAL
    }

    /// Sets the property `transactions`, which takes the place of `pr` and `pw`. Clearing it sets both to zero.
    #[must_use]
    pub fn with_transactions(&self, is_enabled: bool) -> Bucket {
        match (is_enabled, self.is_transactional()) {
            (true, _) => Bucket { pr: TRANSACTIONAL, pw: TRANSACTIONAL, ..self.clone() },
            (false, true) => Bucket { pr: QuorumSize::Count(0), pw: QuorumSize::Count(0), ..self.clone() },
            (false, false) => self.clone(),
        }
    }
}

/// Released clients reject an array that is longer than their `Bucket`, but skip the unknown keys of a map. So a bucket
/// is a map on the wire if it needs `collections`, and otherwise the array that every release has sent.
impl Serialize for Bucket {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        macro_rules! encode {
            ($($field:ident),*) => {{
                if self.collections == CollectionMode::Atomic && !to.is_human_readable() {
                    return ($(&self.$field),*).serialize(to);
                }
                let mut map = to.serialize_map(Some([$(stringify!($field)),*].len() + 1))?;
                $(map.serialize_entry(stringify!($field), &self.$field)?;)*
                map.serialize_entry("collections", &self.collections)?;
                map.end()
            }};
        }
        encode!(n, r, w, pr, pw, sloppy, notfound_ok, basic_quorum, conflict, blind_write, resp_siblings)
    }
}

impl<'de> Deserialize<'de> for Bucket {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Bucket::deserialize(SelfDescribing(from))
    }
}

impl Default for Bucket {
    fn default() -> Self {
        Bucket::encode(&BucketSettings::default())
    }
}

macro_rules! shared_fields {
    ($($field:ident),*) => {
        /// Whether a [`Bucket`] cannot hold the property, so that it is stored and sent separately.
        pub fn is_extension(property: &Property) -> bool {
            ![$(stringify!($field),)* "transactions"].contains(&property.name)
        }

        impl Bucket {
            fn from_fields(settings: &BucketSettings) -> Bucket {
                Bucket { $($field: settings.$field,)* }
            }

            /// Copies the fields into `base`, without interpreting reserved values.
            pub fn to_fields(&self, base: BucketSettings) -> BucketSettings {
                BucketSettings { $($field: self.$field,)* ..base }
            }
        }
    };
}

shared_fields!(n, r, w, pr, pw, sloppy, notfound_ok, basic_quorum, conflict, blind_write, resp_siblings, collections);

impl Bucket {
    /// Drops the [extensions](is_extension).
    pub fn encode(settings: &BucketSettings) -> Bucket {
        match Bucket::from_fields(settings) {
            bucket if settings.transactions => bucket.with_transactions(true),
            // The reserved sizes are valid only with 255 replicas, where they mean all.
            bucket if bucket.is_transactional() => Bucket { pr: QuorumSize::All, pw: QuorumSize::All, ..bucket },
            bucket => bucket,
        }
    }

    pub fn decode(&self) -> BucketSettings {
        self.decode_with(BucketSettings::default())
    }

    /// Takes the [extensions](is_extension) from `base`.
    pub fn decode_with(&self, base: BucketSettings) -> BucketSettings {
        BucketSettings { transactions: self.is_transactional(), ..self.with_transactions(false).to_fields(base) }
    }
}

/// The buckets of a report, without their [extensions](is_extension).
pub fn decode_buckets(buckets: &[(String, Bucket)]) -> BucketMap {
    buckets.iter().map(|(name, bucket)| (name.clone(), bucket.decode())).collect()
}

pub fn encode_buckets<C: FromIterator<(String, Bucket)>>(buckets: &BucketMap) -> C {
    buckets.iter().map(|(name, settings)| (name.clone(), Bucket::encode(settings))).collect()
}

/// The values to which [`Buckets::get`] returns references.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReleasedBuckets {
    configured: BTreeMap<String, Bucket>,
    inherited: Bucket,
}

impl ReleasedBuckets {
    pub fn new(configured: &BucketMap, inherited: &BucketSettings) -> ReleasedBuckets {
        ReleasedBuckets { configured: encode_buckets(configured), inherited: Bucket::encode(inherited) }
    }
}

impl Buckets {
    /// The table named `default` applies to bare keys and to every bucket without a table, except that
    /// `transactions` is not inherited.
    pub fn new<'a>(tables: impl IntoIterator<Item = (&'a String, &'a Bucket)>) -> Buckets {
        Buckets::resolve(tables.into_iter().map(|(name, bucket)| (name.clone(), bucket.decode())).collect())
    }

    pub fn get(&self, name: &[u8]) -> &Bucket {
        let ReleasedBuckets { configured, inherited } = &self.released;
        str::from_utf8(name).ok().and_then(|name| configured.get(name)).unwrap_or(inherited)
    }

    /// Whether the bucket has `collections = merge`. For the bucket `types/TYPE/NAME`, `types/TYPE` can also set that.
    pub fn merges(&self, name: &[u8]) -> bool {
        self.settings(name).kind() == BucketKind::Merging
    }
}

impl From<BTreeMap<String, Bucket>> for Buckets {
    fn from(tables: BTreeMap<String, Bucket>) -> Buckets {
        Buckets::new(&tables)
    }
}

impl From<Buckets> for BTreeMap<String, Bucket> {
    fn from(buckets: Buckets) -> BTreeMap<String, Bucket> {
        buckets.released.configured
    }
}

/// A map with the [`Bucket`] of each configured name.
impl Serialize for Buckets {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.released.configured.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Buckets {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(from).map(Buckets::from)
    }
}

/// Fails if the sizes are impossible with this replication factor.
pub fn read_sizes(options: &Options, bucket: &Bucket, replication: u8) -> Result<QuorumSizes, Failure> {
    size::read_sizes(options, &bucket.to_fields(BucketSettings::default()), replication)
}

/// Fails if the sizes are impossible with this replication factor.
pub fn write_sizes(options: &Options, bucket: &Bucket, replication: u8) -> Result<QuorumSizes, Failure> {
    size::write_sizes(options, &bucket.to_fields(BucketSettings::default()), replication)
}

impl NotFound {
    /// The request's setting, or else the bucket's.
    pub fn of(options: &Options, bucket: &Bucket) -> NotFound {
        NotFound::resolve(options, &bucket.decode())
    }
}
