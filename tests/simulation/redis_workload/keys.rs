//! The keys in use. Checking a key takes time exponential in its writes of unknown outcome, so after a few of them a new
//! key takes over its slot. The retired key is still read.

use kv_core::key::Key;
use rand::{Rng, RngExt};

use super::KEY_PREFIX;

const UNKNOWN_WRITES_MAX: u32 = 4;

pub struct Keys {
    /// Part of each name, so that the keys' primaries differ between runs.
    seed: u64,
    /// For each slot, the writes of unknown outcome so far.
    unknown_writes: Vec<u32>,
}

impl Keys {
    pub fn new(seed: u64, slots: usize) -> Keys {
        Keys { seed, unknown_writes: vec![0; slots] }
    }

    pub fn for_write(&self, slot: usize) -> Key {
        self.key(slot, 0)
    }

    /// The slot's current key or, sometimes, the previous one.
    pub fn for_read(&self, slot: usize, rng: &mut impl Rng) -> Key {
        self.key(slot, rng.random_ratio(1, 3).into())
    }

    pub fn count_unknown_write(&mut self, key: &Key) {
        if let Some(slot) = (0..self.unknown_writes.len()).find(|slot| self.for_write(*slot) == *key) {
            self.unknown_writes[slot] += 1;
        }
    }

    fn key(&self, slot: usize, generations_back: u32) -> Key {
        let generation = (self.unknown_writes[slot] / UNKNOWN_WRITES_MAX).saturating_sub(generations_back);
        Key::bare(format!("{KEY_PREFIX}{}-{slot}-{generation}", self.seed))
    }
}
