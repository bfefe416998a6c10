//! Identifiers of nodes, stores, clusters, partitions and ring epochs.

use std::fmt;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The node number from the configuration. It survives a disk replacement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u32);

impl NodeId {
    /// IDs start at 1. A replaced store has no node, and a joining node may have no ID yet.
    pub const NONE: NodeId = NodeId(0);
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// The random ID of one data directory. The ring refers to stores, not nodes, because a node with a new disk has none
/// of the writes that it acknowledged before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct StoreId(pub u128);

/// The random ID of a cluster. Stores record it and handshakes check it, so clusters with the same name cannot mix.
///
/// Without TLS, it also proves membership, so only nodes and administrators may learn it. Messages and logs use
/// `Debug`, which shows only the [public part](ClusterId::public_part).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// The first 32 bits, followed by zeros. They tell clusters apart, and prove nothing.
    pub fn public_part(self) -> ClusterId {
        ClusterId(self.0 >> 96 << 96)
    }
}

/// Implements a 128-bit ID: a number on the wire, and hexadecimal in JSON and TOML, whose numbers are too small.
macro_rules! random_id {
    ($name:ident, $letter:literal) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
                write!(f, "{}{:08x}", $letter, (self.0 >> 96) as u32)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                if to.is_human_readable() { to.collect_str(self) } else { to.serialize_u128(self.0) }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<$name, D::Error> {
                if !from.is_human_readable() {
                    return u128::deserialize(from).map($name);
                }
                String::deserialize(from)?.parse().map_err(D::Error::custom)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(hex: &str) -> Result<Self, Self::Err> {
                u128::from_str_radix(hex, 16).map($name)
            }
        }
    };
}

random_id!(StoreId, 's');
random_id!(ClusterId, 'c');

/// One start of a store, used to detect copies of a data directory. A lower number than one seen before means a
/// rollback. The same number with another nonce means a second process on a clone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Start {
    pub store: StoreId,
    /// The number of starts, including this one. Persisted before the node does anything else.
    pub number: u64,
    /// Random for each start.
    pub nonce: u64,
}

/// One of the equal ranges of the token space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Partition(pub u16);

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "p{}", self.0)
    }
}

/// The version of a ring. Epochs never decrease: a forced recovery of the coordination service raises the generation,
/// so that no earlier ring can appear newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Epoch {
    /// Raised only by a forced recovery.
    pub generation: u32,
    /// Raised by every change of the ring.
    pub counter: u64,
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.counter)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected an epoch as GENERATION.COUNTER, such as 0.7")]
pub struct BadEpoch;

impl FromStr for Epoch {
    type Err = BadEpoch;

    fn from_str(text: &str) -> Result<Epoch, BadEpoch> {
        let (generation, counter) = text.split_once('.').ok_or(BadEpoch)?;
        let counter = counter.parse().map_err(|_| BadEpoch)?;
        Ok(Epoch { generation: generation.parse().map_err(|_| BadEpoch)?, counter })
    }
}
