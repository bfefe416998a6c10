//! A replica's Merkle trees, which anti-entropy and transfers compare with those of other stores.

mod change;
mod key_counts;
mod log;
mod recent;
mod saved;
#[cfg(test)]
mod tests;
mod trees;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::merkle::LeafDelta;
use kv_core::transfer::log_search::DEPTH_MAX;
use kv_storage::Batch;

use self::change::TreeChange;
pub(super) use self::key_counts::{KeyCounts, count_of};
use self::log::{ChangeLog, LogId};
use self::recent::RecentKeys;
pub use self::saved::{Recovered, SavedTrees};
pub(super) use self::trees::Trees;
pub(crate) use self::trees::version;
use super::cache::CachedRecord;
use super::parts::ReplicaParts;
use super::placement::Placement;
use crate::stats::{Gauge, Stats};
use crate::store::disk::{RejectionMarker, Ticket};

/// A simulation writes too little to reach the usual distance between rounds of checkpoints.
const SIMULATED_ROUND_BYTES: u64 = 4 << 10;

/// Keeps the change log and the node's gauges up to date with the [`Trees`].
pub(super) struct MerkleIndex {
    trees: Trees,
    log: ChangeLog,
    recent: RecentKeys,
    stats: Arc<Stats>,
}

/// The part of a replica's record cache that holds its recently written keys instead.
pub(super) fn recent_keys_bytes(parts: &ReplicaParts) -> usize {
    parts.recent_bytes_max / 8
}

impl MerkleIndex {
    pub fn open(parts: &ReplicaParts, placement: &Placement, arbiter: usize) -> MerkleIndex {
        let id = LogId { start: parts.kept_trees.start, arbiter: arbiter as u16 };
        let log = ChangeLog::new(id, (!parts.env.has_threads()).then_some(SIMULATED_ROUND_BYTES));
        let mut found = parts.kept_trees.split_off(|partition| placement.is_pinned_here(partition));
        found.trees.retain(|_, tree| tree.leaves.count() == placement.leaf_count());
        let mut recent = RecentKeys::new(recent_keys_bytes(parts), placement.leaf_count());
        found.keys.iter().for_each(|key| recent.insert(key, LeafDelta::new(key, None, None)));
        let mut index = MerkleIndex { trees: Trees::default(), log, recent, stats: parts.stats.clone() };
        index.update(|trees| found.trees.into_iter().for_each(|(partition, tree)| trees.adopt(partition, tree)));
        index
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

    /// Logs a write of the next batch. `before` is the key's newest record. The keys that a rebalance moves would
    /// displace all recent ones.
    pub fn on_write(&mut self, key: &Bytes, before: &CachedRecord, after: &CachedRecord, is_moved: bool) {
        let change = TreeChange::new(key, before, after);
        self.log.append(key, &change);
        if !is_moved {
            self.recent.insert(key, change.leaf);
        }
    }

    /// The keys that a log query names for a leaf, and the leaf's `depth` newest ones.
    pub fn candidates(&self, partition: Partition, (leaf, keys): &(u32, Vec<Bytes>), depth: u32) -> BTreeSet<Bytes> {
        let newest = self.recent.newest(partition, *leaf, depth.min(DEPTH_MAX) as usize);
        keys.iter().take(2 * DEPTH_MAX as usize).cloned().chain(newest).collect()
    }

    /// See [`ChangeLog::complete_batch`].
    pub fn complete_batch(&mut self, ticket: Ticket, batch: &mut Batch, checkpoint_bytes: usize) -> RejectionMarker {
        self.log.complete_batch((ticket, batch), &mut self.trees, checkpoint_bytes)
    }

    /// Applies a durable change. It affects no gauge, so the write path skips [`MerkleIndex::update`].
    pub fn on_flushed(&mut self, key: &Bytes, before: &CachedRecord, after: &CachedRecord) {
        self.trees.flushed(key, before, after);
    }

    /// Returns how much of the log has become garbage since the last call.
    pub fn on_batch_flushed(&mut self, ticket: Ticket) -> usize {
        self.log.on_flushed(ticket);
        std::mem::take(&mut self.log.replaced_bytes)
    }

    /// Drops all trees, because the failed writes may or may not be on the disk.
    pub fn on_failed(&mut self) {
        self.log.on_failed();
        self.update(Trees::invalidate_all);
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
