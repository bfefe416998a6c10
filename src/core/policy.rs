//! The bucket properties that were added after [`Bucket`](crate::bucket::Bucket) was released.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::request::Failure;

/// By bucket name.
pub type Policies = BTreeMap<String, BucketPolicy>;

/// The value of a property that is not set.
const NONE: &str = "none";
const ZONE_BYTES_MAX: usize = 255;
const BINARY_UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
const DECIMAL_UNITS: [(&str, u64); 6] =
    [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1000), ("B", 1), ("", 1)];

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
        let wrong = || BadPolicy { property: property.into(), value: value.into() };
        match (property, value.to_ascii_lowercase().as_str()) {
            ("locality", _) => self.locality = value.parse().map_err(|_| wrong())?,
            ("leader_zone", _) if (1..=ZONE_BYTES_MAX).contains(&value.len()) => {
                self.leader_zone = (value != NONE).then(|| value.into());
            }
            ("max_bytes", NONE) => self.max_bytes = None,
            ("max_bytes", _) => self.max_bytes = Some(parse_size(value).ok_or_else(wrong)?),
            ("eviction", NONE) => self.eviction = Eviction::None,
            ("eviction", "lru") => self.eviction = Eviction::Lru,
            ("eviction", "ttl") => self.eviction = Eviction::Ttl,
            _ => return Err(wrong()),
        }
        Ok(())
    }

    /// The names and values, in the syntax that [`BucketPolicy::set`] accepts.
    pub fn properties(&self) -> Vec<(&'static str, String)> {
        let values = [
            self.locality.to_string(),
            self.leader_zone.as_deref().unwrap_or(NONE).into(),
            self.max_bytes.map_or(NONE.into(), format_size),
            self.eviction.to_string(),
        ];
        BucketPolicy::PROPERTIES.iter().copied().zip(values).collect()
    }

    /// The valid values of a property, for error messages.
    #[doc(hidden)]
    pub fn expected(property: &str) -> &'static str {
        match property {
            "locality" => "cluster or zone",
            "leader_zone" => "the name of a zone, or none",
            "max_bytes" => "a whole number above 0 with an optional unit, such as 100MiB or 2GB, or none",
            "eviction" => "lru, ttl or none",
            _ => "the property locality, leader_zone, max_bytes or eviction",
        }
    }

    /// Resets the properties that this kind of bucket cannot have.
    #[doc(hidden)]
    #[must_use]
    pub fn fitted(&self, is_transactional: bool) -> BucketPolicy {
        match is_transactional {
            true => BucketPolicy { locality: Locality::Cluster, ..self.clone() },
            false => BucketPolicy { leader_zone: None, eviction: Eviction::None, ..self.clone() },
        }
    }

    /// The properties that differ, each as its name, this value and the other value.
    #[doc(hidden)]
    pub fn differences(&self, other: &BucketPolicy) -> Vec<(&'static str, String, String)> {
        let both = self.properties().into_iter().zip(other.properties());
        both.filter(|(own, other)| own != other).map(|((name, own), (_, other))| (name, own, other)).collect()
    }
}

/// A value that its property cannot have.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid value '{value}' for {property}: expected {}", BucketPolicy::expected(property))]
pub struct BadPolicy {
    property: String,
    value: String,
}

/// [`Failure`] cannot gain a variant, so a full bucket is a [`Failure::Invalid`] with this prefix.
const FULL: &str = "OOM ";

/// The error of a write that would add data to a bucket that has exceeded `max_bytes`.
pub fn bucket_full(bucket: &[u8]) -> Failure {
    Failure::Invalid(format!(
        "{FULL}bucket {} has exceeded its max_bytes; nothing was written. Delete keys or raise the limit",
        bucket.escape_ascii()
    ))
}

impl Failure {
    /// Whether a write was refused because its bucket has exceeded `max_bytes`.
    pub fn is_bucket_full(&self) -> bool {
        matches!(self, Failure::Invalid(reason) if reason.starts_with(FULL))
    }
}

fn parse_size(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let mut units = BINARY_UNITS.into_iter().chain(DECIMAL_UNITS);
    let (_, factor) = units.find(|(name, _)| name.eq_ignore_ascii_case(unit.trim_start()))?;
    digits.parse::<u64>().ok()?.checked_mul(factor).filter(|bytes| *bytes > 0)
}

/// Exact, in the largest unit that divides the size.
fn format_size(bytes: u64) -> String {
    let units = BINARY_UNITS.into_iter().chain(DECIMAL_UNITS).filter(|(_, factor)| bytes.is_multiple_of(*factor));
    let (unit, factor) = units.max_by_key(|(_, factor)| *factor).unwrap_or(("", 1));
    format!("{}{unit}", bytes / factor)
}

/// Which keys a transactional bucket deletes to stay within `max_bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Eviction {
    /// Writes that add data fail instead.
    #[default]
    None,
    /// Approximately the least recently used.
    Lru,
    /// Those that expire soonest. Keys without a TTL stay.
    Ttl,
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Eviction::None => NONE,
            Eviction::Lru => "lru",
            Eviction::Ttl => "ttl",
        })
    }
}

/// Which replicas count towards R and W.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Locality {
    /// The replicas of all zones.
    #[default]
    Cluster,
    /// The replicas in the zone of the node that receives the request. Other zones get each write asynchronously.
    Zone,
}

impl fmt::Display for Locality {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Locality::Cluster => "cluster",
            Locality::Zone => "zone",
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a locality: use zone or cluster")]
pub struct BadLocality(String);

impl FromStr for Locality {
    type Err = BadLocality;

    fn from_str(text: &str) -> Result<Locality, BadLocality> {
        match text.to_ascii_lowercase().as_str() {
            "cluster" => Ok(Locality::Cluster),
            "zone" => Ok(Locality::Zone),
            _ => Err(BadLocality(text.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::{Bucket, Buckets};

    #[test]
    fn sizes_are_exact() {
        for (text, bytes) in [("100MiB", 100 << 20), ("2GB", 2_000_000_000), ("1025", 1025)] {
            assert_eq!((parse_size(&text.to_lowercase()), format_size(bytes)), (Some(bytes), text.into()));
        }
        for wrong in ["", "0", "-1", "1.5GiB", "MiB", "1M", "16777216TiB"] {
            assert_eq!(parse_size(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn only_locality_is_inherited() {
        let (zone, cluster) = (BucketPolicy::of(Locality::Zone), BucketPolicy::of(Locality::Cluster));
        let limited = BucketPolicy { max_bytes: Some(1), ..zone.clone() };
        let names = ["default", "own", "types/t", "types/t/own", "types/t/ordered"];
        let tables = names.map(|name| (name.into(), Bucket::default().with_transactions(name.ends_with("ordered"))));
        for (parent, heirs, others) in [
            ("default", ["other", "types/u/other"], ["own", "types/t/own"]),
            ("types/t", ["types/t/other", "types/t/own"], ["other", "types/t/ordered"]),
        ] {
            let policies = Policies::from([(parent.into(), limited.clone())]);
            let buckets = Buckets::from(BTreeMap::from(tables.clone())).with_policies(policies);
            let policy = |name: &str| buckets.policy(name.as_bytes());
            assert_eq!((policy(parent), heirs.map(policy), others.map(policy)), (&limited, [zone; 2], [cluster; 2]));
        }
    }
}
