//! Merkle trees for anti-entropy: a summary of one partition's contents in a few kilobytes.
//!
//! Each replica keeps a fixed number of [`Leaves`] per partition. A hash of the stored key selects the leaf, and a leaf
//! is the *sum* modulo 2^128 of `hash(key, clock)` over its keys. Addition is commutative, so equal contents give equal
//! leaves regardless of write order. It is also invertible, so a write costs two additions and never reads the leaf's
//! other keys. This is Bellare and Micciancio's AdHash (*A New Paradigm for Collision-Free Hashing*, 1997), but with a
//! non-cryptographic hash: a client with write access could forge collisions that prevent the repair of its own writes.
//!
//! An inner node is the sum of [`FAN_OUT`] children, computed on demand by [`Leaves::level`]. Comparing from the
//! [root](Leaves::root) down costs O(k log n) bytes for k differences; comparing all leaves costs a few kilobytes.
//!
//! A version's clock covers its causal context and live dots but not its values, because a dot identifies one value
//! permanently. An unreadable record counts as [`UNREADABLE`], so its leaf differs from that of a healthy replica.
//!
//! The caller must apply every change of the stored data to the leaves.

use std::ops::Range;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_128;

use super::version::Clock;

/// Children per inner node. The lowest level has fewer if the leaf count is not a power of this.
pub const FAN_OUT: usize = 16;

/// The clock that represents an unreadable record.
pub const UNREADABLE: Clock = Clock(0);

/// The target number of leaves over all partitions.
const LEAVES_IN_ALL: usize = 1 << 18;
const LEAVES_MIN: usize = 64;
const LEAVES_MAX: usize = 4096;
const LEAF_BYTES: usize = size_of::<u128>();

/// The leaves per partition: 2^18 divided by `partitions`, clamped to 64..=4,096.
///
/// A store that holds every partition keeps 4 MiB of leaves with 64 to 4,096 partitions, less with fewer, and 64 MiB
/// with the maximum of 65,536. With the default of 256, a partition has 1,024 leaves (16 KiB), and a store of ten
/// million keys has about 40 keys per leaf.
pub fn leaf_count(partitions: u32) -> usize {
    (LEAVES_IN_ALL / partitions.max(1) as usize).clamp(LEAVES_MIN, LEAVES_MAX)
}

/// The leaves of one partition. Serialized as one byte string, 16 bytes per leaf.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leaves {
    sums: Box<[u128]>,
}

/// The hashes of some tree nodes. Serialized as one byte string, 16 bytes per node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sums(pub Vec<u128>);

/// What a change of a key's version adds to the key's leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeafDelta {
    /// The low bits of the key's hash, which select the leaf.
    pub selector: u16,
    pub sum: u128,
}

impl Leaves {
    /// The leaves of an empty partition.
    ///
    /// # Panics
    /// If [`leaf_count`] cannot return `count`.
    pub fn new(count: usize) -> Leaves {
        assert!(is_a_count(count), "invalid Merkle leaf count {count}");
        Leaves { sums: vec![0; count].into() }
    }

    pub fn count(&self) -> usize {
        self.sums.len()
    }

    /// The leaf index of a key in stored form. Independent of the bits that select the key's partition.
    pub fn leaf_of(&self, stored: &[u8]) -> u32 {
        LeafDelta::new(stored, None, None).leaf(self.count())
    }

    pub fn add(&mut self, stored: &[u8], clock: Clock) {
        self.replace(stored, None, Some(clock));
    }

    pub fn remove(&mut self, stored: &[u8], clock: Clock) {
        self.replace(stored, Some(clock), None);
    }

    /// Records a change of a key's version. `None` means that the key is absent.
    pub fn replace(&mut self, stored: &[u8], before: Option<Clock>, after: Option<Clock>) {
        LeafDelta::new(stored, before, after).apply(self);
    }

    /// The indices of the leaves that differ, in order. If the leaf counts differ, all leaves do.
    pub fn differing(&self, other: &Leaves) -> Vec<u32> {
        let most = self.count().max(other.count());
        let all_differ = self.count() != other.count();
        (0..most).filter(|&i| all_differ || self.sums[i] != other.sums[i]).map(|i| i as u32).collect()
    }

    /// The sum of all leaves.
    pub fn root(&self) -> u128 {
        sum(&self.sums)
    }

    /// The nodes at `depth`, where the root has depth 0. Node `i` is the sum of the next level's [`FAN_OUT`] nodes from
    /// `i * FAN_OUT`. Any depth at or below the lowest level returns the leaves.
    pub fn level(&self, depth: u32) -> Vec<u128> {
        let nodes = FAN_OUT.saturating_pow(depth).min(self.count());
        self.sums.chunks(self.count() / nodes).map(sum).collect()
    }

    /// The hashes of `nodes` in a [level](Leaves::level), in the given order. An out-of-range node is zero, like an
    /// empty one.
    pub fn sums(&self, depth: u32, nodes: &[u32]) -> Sums {
        let level = self.level(depth);
        Sums(nodes.iter().map(|node| level.get(*node as usize).copied().unwrap_or_default()).collect())
    }

    /// The children of `node` at `depth`; empty for a leaf.
    pub fn under(&self, depth: u32, node: u32) -> Range<u32> {
        let width = |depth: u32| FAN_OUT.saturating_pow(depth).min(self.count()) as u32;
        let (nodes, under) = (width(depth), width(depth + 1));
        if under == nodes { 0..0 } else { node * (under / nodes)..(node + 1) * (under / nodes) }
    }

    /// The size in memory and on the wire.
    pub fn bytes(&self) -> usize {
        self.count() * LEAF_BYTES
    }
}

impl LeafDelta {
    /// `None` means that the key is absent.
    #[inline]
    pub fn new(stored: &[u8], before: Option<Clock>, after: Option<Clock>) -> LeafDelta {
        let key = xxh3_128(stored);
        let hash = |clock: Clock| {
            let mut bytes = [0; 2 * LEAF_BYTES];
            bytes[..LEAF_BYTES].copy_from_slice(&key.to_be_bytes());
            bytes[LEAF_BYTES..].copy_from_slice(&clock.0.to_be_bytes());
            xxh3_128(&bytes)
        };
        LeafDelta { selector: key as u16, sum: after.map_or(0, hash).wrapping_sub(before.map_or(0, hash)) }
    }

    /// `leaf_count` is a power of two.
    #[inline]
    pub fn leaf(self, leaf_count: usize) -> u32 {
        u32::from(self.selector) & (leaf_count as u32 - 1)
    }

    #[inline]
    pub fn apply(self, leaves: &mut Leaves) {
        let sum = &mut leaves.sums[self.leaf(leaves.count()) as usize];
        *sum = sum.wrapping_add(self.sum);
    }
}

fn sum(nodes: &[u128]) -> u128 {
    nodes.iter().fold(0, |sum, node| sum.wrapping_add(*node))
}

fn is_a_count(leaves: usize) -> bool {
    leaves.is_power_of_two() && (LEAVES_MIN..=LEAVES_MAX).contains(&leaves)
}

impl Serialize for Leaves {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        serialize(&self.sums, to)
    }
}

impl<'de> Deserialize<'de> for Leaves {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Leaves, D::Error> {
        let sums = deserialize(from)?;
        if !is_a_count(sums.len()) {
            return Err(D::Error::custom(format!("invalid Merkle leaf count {}", sums.len())));
        }
        Ok(Leaves { sums: sums.into() })
    }
}

impl Serialize for Sums {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        serialize(&self.0, to)
    }
}

impl<'de> Deserialize<'de> for Sums {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Sums, D::Error> {
        deserialize(from).map(Sums)
    }
}

fn serialize<S: Serializer>(sums: &[u128], to: S) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::with_capacity(sums.len() * LEAF_BYTES);
    sums.iter().for_each(|sum| bytes.extend_from_slice(&sum.to_be_bytes()));
    to.serialize_bytes(&bytes)
}

fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u128>, D::Error> {
    let bytes = super::blob::deserialize(from)?;
    let (sums, rest) = bytes.as_chunks::<LEAF_BYTES>();
    if !rest.is_empty() {
        return Err(D::Error::custom(format!("{} bytes is not a whole number of Merkle hashes", bytes.len())));
    }
    Ok(sums.iter().map(|sum| u128::from_be_bytes(*sum)).collect())
}

#[cfg(test)]
mod tests;
