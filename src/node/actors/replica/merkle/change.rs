//! What one write changes in its partition's Merkle tree, and how the change log encodes that.

use bytes::{Bytes, BytesMut};
use kv_core::form::{Encode, Reader};
use kv_core::merkle::LeafDelta;
use kv_core::version::Summary;
use kv_wire::list::KeyCount;

use super::key_counts::count_of;
use crate::actors::replica::cache::CachedRecord;
use crate::actors::replica::page_bytes;

/// Five MessagePack integers.
const NUMBERS_BYTES_MAX: usize = 5 * 9;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TreeChange {
    pub leaf: LeafDelta,
    /// What the key's record counted as before, and counts as after. `None` without a record.
    pub counts: [Option<KeyCount>; 2],
    /// The growth of the key and its record.
    pub stored_bytes: i64,
    /// The same with the pages of a collection, and without tombstones.
    pub value_bytes: i64,
}

impl TreeChange {
    pub fn new(key: &[u8], before: &CachedRecord, after: &CachedRecord) -> TreeChange {
        let (then, now) = (before.summary(), after.summary());
        let sizes = |cached: &CachedRecord, summary: Option<Summary>| {
            let Some((record, summary)) = cached.record.as_ref().zip(summary) else { return (0, 0) };
            let stored = (key.len() + record.len()) as i64;
            (stored, if summary.has_value { stored + page_bytes(record) as i64 } else { 0 })
        };
        let (old, new) = (sizes(before, then), sizes(after, now));
        TreeChange {
            leaf: LeafDelta::new(key, then.map(|then| then.clock), now.map(|now| now.clock)),
            counts: [then.map(|_| count_of(then)), now.map(|_| count_of(now))],
            stored_bytes: new.0 - old.0,
            value_bytes: new.1 - old.1,
        }
    }

    pub fn encode(&self, key: &Bytes, to: &mut BytesMut) {
        let code = |count: Option<KeyCount>| count.map_or(0, |count| 1 + count.keys + count.expiring);
        let zigzag = |number: i64| (number << 1 ^ number >> 63) as u64;
        let mut numbers = [0; NUMBERS_BYTES_MAX];
        let room = &mut &mut numbers[..];
        ((self.leaf.sum >> 64) as u64).write(room);
        (self.leaf.sum as u64).write(room);
        (code(self.counts[0]) << 2 | code(self.counts[1])).write(room);
        zigzag(self.stored_bytes).write(room);
        zigzag(self.value_bytes).write(room);
        let length = NUMBERS_BYTES_MAX - room.len();
        key.write(to);
        to.extend_from_slice(&numbers[..length]);
    }

    /// Also returns the stored key.
    pub fn decode(from: &mut Reader) -> Option<(Bytes, TreeChange)> {
        let count = |code: u64| (code > 0).then(|| KeyCount { keys: (code > 1).into(), expiring: (code > 2).into() });
        let signed = |zigzag: u64| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
        let (key, high, low, codes): (Bytes, u64, u64, u64) = (from.read()?, from.read()?, from.read()?, from.read()?);
        let leaf = LeafDelta { sum: u128::from(high) << 64 | u128::from(low), ..LeafDelta::new(&key, None, None) };
        let (stored_bytes, value_bytes) = (signed(from.read()?), signed(from.read()?));
        Some((key, TreeChange { leaf, counts: [count(codes >> 2), count(codes & 3)], stored_bytes, value_bytes }))
    }
}
