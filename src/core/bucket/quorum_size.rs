//! Quorum sizes as users write them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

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
