//! Bucket properties: default quorums and conflict handling.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::msgpack::SelfDescribing;
use crate::group::{GroupSpec, GroupSpecs};
use crate::policy::{BucketPolicy, Locality, Policies};

/// A quorum size as configured: a number, or a name whose value depends on N.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuorumSize {
    Count(u8),
    One,
    /// A majority of N.
    Quorum,
    All,
}

impl QuorumSize {
    /// The number of replicas out of `n`.
    pub fn of(self, n: u8) -> u8 {
        match self {
            QuorumSize::Count(count) => count,
            QuorumSize::One => 1,
            QuorumSize::Quorum => n / 2 + 1,
            QuorumSize::All => n,
        }
    }
}

impl From<u8> for QuorumSize {
    fn from(count: u8) -> QuorumSize {
        QuorumSize::Count(count)
    }
}

impl fmt::Display for QuorumSize {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            QuorumSize::Count(count) => write!(f, "{count}"),
            QuorumSize::One => f.write_str("one"),
            QuorumSize::Quorum => f.write_str("quorum"),
            QuorumSize::All => f.write_str("all"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a quorum size: use a number from 0 to 255, or one, quorum or all")]
pub struct BadQuorumSize(pub String);

impl FromStr for QuorumSize {
    type Err = BadQuorumSize;

    fn from_str(text: &str) -> Result<Self, BadQuorumSize> {
        match text.to_ascii_lowercase().as_str() {
            "one" => Ok(QuorumSize::One),
            "quorum" => Ok(QuorumSize::Quorum),
            "all" => Ok(QuorumSize::All),
            number => number.parse().map(QuorumSize::Count).map_err(|_| BadQuorumSize(text.into())),
        }
    }
}

/// A number or a name, both on the wire and in TOML.
impl Serialize for QuorumSize {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            QuorumSize::Count(count) => to.serialize_u8(*count),
            word => to.collect_str(word),
        }
    }
}

impl<'de> Deserialize<'de> for QuorumSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct SizeVisitor;
        impl de::Visitor<'_> for SizeVisitor {
            type Value = QuorumSize;
            fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
                f.write_str("a number from 0 to 255, or one, quorum or all")
            }
            fn visit_u64<E: de::Error>(self, count: u64) -> Result<QuorumSize, E> {
                u8::try_from(count).map(QuorumSize::Count).map_err(|_| E::custom(BadQuorumSize(count.to_string())))
            }
            fn visit_i64<E: de::Error>(self, count: i64) -> Result<QuorumSize, E> {
                u8::try_from(count).map(QuorumSize::Count).map_err(|_| E::custom(BadQuorumSize(count.to_string())))
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<QuorumSize, E> {
                text.parse().map_err(E::custom)
            }
        }
        from.deserialize_any(SizeVisitor)
    }
}

/// What happens to concurrent writes of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Conflict {
    /// Keep all of them for the reader to resolve.
    #[default]
    Siblings,
    /// Last write wins, by hybrid logical clock and then by dot. The other writes are lost.
    Lww,
}

/// What a write without a causal context replaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlindWrite {
    /// The coordinating replica's values and all older writes without a context, like Redis `SET`.
    #[default]
    Supersede,
    /// Nothing: the write becomes a sibling of the existing values.
    Sibling,
}

/// What a command that expects a single value does if the key has siblings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnSiblings {
    /// Fail with an error that explains how to resolve them.
    #[default]
    Error,
    Newest,
}

/// How a bucket's new hashes, sets, sorted sets and counters treat concurrent writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CollectionMode {
    /// Writes have one order, and need a majority of the key's primaries.
    #[default]
    Atomic,
    /// The values are CRDTs: writes continue on a sloppy quorum, and concurrent ones are merged.
    Merge,
}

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
        Bucket {
            n: None,
            r: QuorumSize::Quorum,
            w: QuorumSize::Quorum,
            pr: QuorumSize::Count(0),
            pw: QuorumSize::Count(0),
            sloppy: true,
            notfound_ok: true,
            basic_quorum: false,
            conflict: Conflict::default(),
            blind_write: BlindWrite::default(),
            resp_siblings: OnSiblings::default(),
            collections: CollectionMode::default(),
        }
    }
}

/// The configured buckets and the defaults for all others. Serialized as a map of the configured ones.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, Bucket>", into = "BTreeMap<String, Bucket>")]
pub struct Buckets {
    default: Bucket,
    named: BTreeMap<Vec<u8>, Bucket>,
    groups: GroupSpecs,
    policies: Policies,
    /// The policy of each configured bucket, with what its type adds. Empty if `policies` is.
    effective: BTreeMap<Vec<u8>, BucketPolicy>,
}

impl Buckets {
    /// The table named `default` applies to bare keys and to every bucket without a table, except that
    /// `transactions` is not inherited.
    pub fn new<'a>(tables: impl IntoIterator<Item = (&'a String, &'a Bucket)>) -> Buckets {
        let named: BTreeMap<_, _> = tables.into_iter().map(|(n, b)| (n.clone().into_bytes(), b.clone())).collect();
        let default = named.get(super::key::DEFAULT_BUCKET.as_bytes()).cloned().unwrap_or_default();
        Buckets { default: default.with_transactions(false), named, ..Buckets::default() }
    }

    /// The groups are not part of the serialized form.
    #[doc(hidden)]
    #[must_use]
    pub fn with_groups(self, groups: GroupSpecs) -> Buckets {
        Buckets { groups, ..self }
    }

    #[doc(hidden)]
    #[inline]
    pub fn groups(&self) -> &GroupSpecs {
        &self.groups
    }

    /// The policies are not part of the serialized form. A bucket with a table but no entry has the built-in policy.
    #[doc(hidden)]
    #[must_use]
    pub fn with_policies(mut self, policies: Policies) -> Buckets {
        self.policies = policies;
        let tables = self.named.keys().map(|name| (name.clone(), BucketPolicy::default()));
        let own = self.policies.iter().map(|(name, policy)| (name.clone().into_bytes(), policy.clone()));
        let mut effective: BTreeMap<_, _> = tables.filter(|_| !self.policies.is_empty()).chain(own).collect();
        for (name, policy) in &mut effective {
            if self.has_local_type(name) && !self.get(name).is_transactional() {
                policy.locality = Locality::Zone;
            }
        }
        Buckets { effective, ..self }
    }

    fn has_local_type(&self, name: &[u8]) -> bool {
        let of_type = type_of(name).and_then(|of_type| self.policies.get(str::from_utf8(of_type).ok()?));
        of_type.is_some_and(|policy| policy.locality == Locality::Zone)
    }

    /// The policies as they were set, without inheritance.
    #[doc(hidden)]
    #[inline]
    pub fn policies(&self) -> &Policies {
        &self.policies
    }

    /// A bucket without a table has the `locality` of `default`. `types/TYPE` can also set that to `zone`.
    #[doc(hidden)]
    #[inline]
    pub fn policy(&self, name: &[u8]) -> &BucketPolicy {
        if self.effective.is_empty() { BucketPolicy::of(Locality::Cluster) } else { self.find_policy(name) }
    }

    fn find_policy(&self, name: &[u8]) -> &BucketPolicy {
        self.effective.get(name).unwrap_or_else(|| {
            let default = self.policies.get(super::key::DEFAULT_BUCKET).map(|default| default.locality);
            BucketPolicy::of(if self.has_local_type(name) { Locality::Zone } else { default.unwrap_or_default() })
        })
    }

    /// The ordinary buckets that have `max_bytes`.
    #[doc(hidden)]
    pub fn limited(&self) -> impl Iterator<Item = &[u8]> {
        let limited = self.policies.iter().filter(|(_, policy)| policy.max_bytes.is_some());
        limited.map(|(name, _)| name.as_bytes()).filter(|name| self.group(name).is_none())
    }

    /// The Raft group of a transactional bucket.
    #[doc(hidden)]
    #[inline]
    pub fn group(&self, name: &[u8]) -> Option<&GroupSpec> {
        if self.groups.is_empty() { None } else { self.groups.get(str::from_utf8(name).ok()?) }
    }

    #[inline]
    pub fn get(&self, name: &[u8]) -> &Bucket {
        self.named.get(name).unwrap_or(&self.default)
    }

    #[doc(hidden)]
    pub fn any_merges(&self) -> bool {
        self.named.values().any(|bucket| bucket.collections == CollectionMode::Merge)
    }

    /// Whether the bucket has `collections = merge`. For the bucket `types/TYPE/NAME`, `types/TYPE` can also set that.
    pub fn merges(&self, name: &[u8]) -> bool {
        let of_type = type_of(name).and_then(|of_type| self.named.get(of_type));
        of_type.into_iter().chain([self.get(name)]).any(|bucket| bucket.collections == CollectionMode::Merge)
    }
}

/// The start of the name of a bucket that has a Riak bucket type.
pub const TYPES: &[u8] = b"types/";

/// `types/TYPE` of the bucket `types/TYPE/NAME`.
pub fn type_of(bucket: &[u8]) -> Option<&[u8]> {
    let length = bucket.strip_prefix(TYPES)?.iter().position(|byte| *byte == b'/')?;
    Some(&bucket[..TYPES.len() + length])
}

impl From<BTreeMap<String, Bucket>> for Buckets {
    fn from(tables: BTreeMap<String, Bucket>) -> Buckets {
        Buckets::new(&tables)
    }
}

impl From<Buckets> for BTreeMap<String, Bucket> {
    /// Lossless, because the names came from strings.
    fn from(buckets: Buckets) -> BTreeMap<String, Bucket> {
        let text = |name: Vec<u8>| String::from_utf8_lossy(&name).into_owned();
        buckets.named.into_iter().map(|(name, bucket)| (text(name), bucket)).collect()
    }
}
