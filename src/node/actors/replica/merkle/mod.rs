//! A replica's Merkle trees, which anti-entropy and transfers compare with those of other stores.

mod key_counts;
mod saved;
mod trees;

use std::sync::Arc;

use bytes::Bytes;

pub(super) use self::key_counts::{KeyCounts, count_of};
pub use self::saved::SavedTrees;
pub(super) use self::trees::{Trees, version};
use super::cache::CachedRecord;
use crate::stats::{Gauge, Stats};

/// Wraps [`Trees`] to keep the node's gauges up to date.
pub(super) struct MerkleIndex {
    trees: Trees,
    stats: Arc<Stats>,
}

impl MerkleIndex {
    pub fn new(stats: Arc<Stats>) -> MerkleIndex {
        MerkleIndex { trees: Trees::default(), stats }
    }

    pub fn trees(&self) -> &Trees {
        &self.trees
    }

    /// Runs an operation that may add, complete or drop trees.
    pub fn update<T>(&mut self, change: impl FnOnce(&mut Trees) -> T) -> T {
        let before = self.gauges();
        let result = change(&mut self.trees);
        for ((gauge, after), (_, before)) in self.gauges().into_iter().zip(before) {
            self.stats.shift(gauge, after as i64 - before as i64);
        }
        result
    }

    /// Applies a durable change. It affects no gauge, so the write path skips [`MerkleIndex::update`].
    pub fn on_flushed(&mut self, key: &Bytes, before: &CachedRecord, after: &CachedRecord) {
        self.trees.flushed(key, before, after);
    }

    fn gauges(&self) -> [(Gauge, usize); 3] {
        let (complete, building) = self.trees.count();
        [
            (Gauge::MerkleBytes, self.trees.bytes()),
            (Gauge::MerkleTrees, complete),
            (Gauge::MerkleTreesBuilding, building),
        ]
    }
}
