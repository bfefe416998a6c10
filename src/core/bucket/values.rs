//! The values of bucket properties, and their syntax.

use std::fmt;
use std::str::FromStr;

use bytesize::{ParseOptions, Unit};
use serde::{Deserialize, Serialize};

use super::QuorumSize;
use crate::shard::SHARDS_MAX;

/// The value of a property that is not set.
const NONE: &str = "none";
const ZONE_BYTES_MAX: usize = 255;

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
        f.write_str(&self.format())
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
        f.write_str(&self.format())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a locality: use zone or cluster")]
pub struct BadLocality(String);

impl FromStr for Locality {
    type Err = BadLocality;

    fn from_str(text: &str) -> Result<Locality, BadLocality> {
        Locality::parse(text).ok_or_else(|| BadLocality(text.into()))
    }
}

/// The registry stores a value as JSON and reads it with `parse`, which must therefore accept that text.
pub(super) trait PropertyValue: Sized {
    /// The valid values, quoted as in TOML.
    const EXPECTED: &str;

    fn parse(text: &str) -> Option<Self>;

    fn format(&self) -> String;
}

macro_rules! words {
    ($($type:ty { $first:literal = $first_value:expr $(, $word:literal = $value:expr)* })*) => {$(
        impl PropertyValue for $type {
            const EXPECTED: &str = concat!('"', $first, '"' $(, " or \"", $word, '"')*);

            fn parse(text: &str) -> Option<Self> {
                let mut words = [($first, $first_value) $(, ($word, $value))*].into_iter();
                words.find(|(word, _)| word.eq_ignore_ascii_case(text)).map(|(_, value)| value)
            }

            fn format(&self) -> String {
                [$(($word, $value)),*].iter().find(|(_, value)| value == self).map_or($first, |(word, _)| word).into()
            }
        }
    )*};
}

words! {
    Conflict { "siblings" = Self::Siblings, "lww" = Self::Lww }
    BlindWrite { "supersede" = Self::Supersede, "sibling" = Self::Sibling }
    OnSiblings { "error" = Self::Error, "newest" = Self::Newest }
    CollectionMode { "atomic" = Self::Atomic, "merge" = Self::Merge }
    Locality { "cluster" = Self::Cluster, "zone" = Self::Zone }
    Eviction { "lru" = Self::Lru, "ttl" = Self::Ttl, "none" = Self::None }
    crate::database::DatabaseZero { "default" = Self::Default, "db0" = Self::Db0 }
    super::MemoryPolicy {
        "noeviction" = Self::Noeviction,
        "allkeys-lru" = Self::AllkeysLru,
        "allkeys-lfu" = Self::AllkeysLfu,
        "allkeys-lrm" = Self::AllkeysLrm,
        "allkeys-random" = Self::AllkeysRandom,
        "volatile-ttl" = Self::VolatileTtl,
        "volatile-lru" = Self::VolatileLru,
        "volatile-lfu" = Self::VolatileLfu,
        "volatile-lrm" = Self::VolatileLrm,
        "volatile-random" = Self::VolatileRandom
    }
}

impl PropertyValue for bool {
    const EXPECTED: &str = "true or false";

    fn parse(text: &str) -> Option<Self> {
        text.to_ascii_lowercase().parse().ok()
    }

    fn format(&self) -> String {
        self.to_string()
    }
}

impl PropertyValue for QuorumSize {
    const EXPECTED: &str = r#"a number from 0 to 255, or "one", "quorum" or "all""#;

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn format(&self) -> String {
        self.to_string()
    }
}

/// `None` is the cluster's replication factor.
pub type Replicas = Option<u8>;

impl PropertyValue for Replicas {
    const EXPECTED: &str = r#"a number from 1 to 255, or "default""#;

    fn parse(text: &str) -> Option<Self> {
        if text.eq_ignore_ascii_case("default") { Some(None) } else { text.parse().ok().filter(|n| *n > 0).map(Some) }
    }

    fn format(&self) -> String {
        self.map_or("default".into(), |n| n.to_string())
    }
}

pub type ShardCount = u16;

impl PropertyValue for ShardCount {
    const EXPECTED: &str = "a number from 1 to 256";

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok().filter(|count| (1..=SHARDS_MAX).contains(count))
    }

    fn format(&self) -> String {
        self.to_string()
    }
}

pub type ZoneName = Option<String>;

impl PropertyValue for ZoneName {
    const EXPECTED: &str = r#"the name of a zone, or "none""#;

    fn parse(text: &str) -> Option<Self> {
        (1..=ZONE_BYTES_MAX).contains(&text.len()).then(|| (text != NONE).then(|| text.into()))
    }

    fn format(&self) -> String {
        self.as_deref().unwrap_or(NONE).into()
    }
}

/// Identifies one run of `kv-cli import --follow`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ImporterId(pub String);

impl PropertyValue for Option<ImporterId> {
    const EXPECTED: &str = r#"the ID of an import, or "none""#;

    fn parse(text: &str) -> Option<Self> {
        ZoneName::parse(text).map(|id| id.map(ImporterId))
    }

    fn format(&self) -> String {
        self.as_ref().map_or(NONE, |id| &id.0).into()
    }
}

pub type ByteLimit = Option<u64>;

impl PropertyValue for ByteLimit {
    const EXPECTED: &str = r#"a number above 0 with an optional unit, such as "100MiB" or "2GB", or "none""#;

    fn parse(text: &str) -> Option<Self> {
        if text.eq_ignore_ascii_case(NONE) { Some(None) } else { parse_size(text).map(Some) }
    }

    fn format(&self) -> String {
        self.map_or(NONE.into(), format_size)
    }
}

/// A positive number with an optional unit, such as `64MiB` or `1 GB`.
pub fn parse_size(text: &str) -> Option<u64> {
    // A fraction of bytes is a size whose unit was forgotten, and would be a tiny limit.
    if text.contains('.') && !text.contains(|letter: char| "kmgtpe".contains(letter.to_ascii_lowercase())) {
        return None;
    }
    // `1M` could be decimal or binary. The parser saturates where a size overflows.
    let size = ParseOptions::default().reject_short_units().parse(text).ok()?;
    Some(size.as_u64()).filter(|bytes| (1..u64::MAX).contains(bytes))
}

/// Exact, in the largest unit that divides the size, because the text is parsed again.
fn format_size(bytes: u64) -> String {
    use Unit::{GibiByte, GigaByte, KibiByte, KiloByte, MebiByte, MegaByte, TebiByte, TeraByte};
    let units = [TebiByte, TeraByte, GibiByte, GigaByte, MebiByte, MegaByte, KibiByte, KiloByte];
    match units.into_iter().find(|unit| bytes.is_multiple_of(unit.bytes())) {
        Some(unit) => format!("{}{}", bytes / unit.bytes(), unit.symbol()),
        None => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_exact() {
        for (text, bytes) in [("100MiB", 100 << 20), ("2GB", 2_000_000_000), ("1025", 1025)] {
            assert_eq!((parse_size(&text.to_lowercase()), format_size(bytes)), (Some(bytes), text.into()));
        }
        assert_eq!(parse_size("1.5 GiB"), Some(3 << 29));
        for wrong in ["", "0", "-1", "MiB", "1M", "1.5", "1.5B", "16777216TiB"] {
            assert_eq!(parse_size(wrong), None, "{wrong}");
        }
    }
}
