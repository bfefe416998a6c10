//! The name and the options of the keyspace for each [`Space`], which is an LSM tree with its own memtables.

use std::sync::Arc;

use ::fjall::KeyspaceCreateOptions;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::{
    BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy,
    RestartIntervalPolicy,
};
use lsm_tree::{CompressionType, Config};

use crate::Space;

pub(super) fn name(space: Space) -> &'static str {
    match space {
        Space::Objects => "objects",
        Space::Hints => "hints",
        Space::Meta => "meta",
        Space::Pages => "pages",
        Space::Records => "records",
        Space::Queues => "queues",
    }
}

/// How new tables are written.
pub(super) fn configure(config: Config) -> Config {
    // Every read searches all runs of level 0, so those get the better filters.
    let filters = [BloomConstructionPolicy::FalsePositiveRate(0.0001), BloomConstructionPolicy::BitsPerKey(10.0)];
    // A table's whole filter or index takes up to a megabyte, which a cache miss would have to read. The filters
    // of level 0 stay in memory.
    config
        .data_block_restart_interval_policy(RestartIntervalPolicy::new([10, 16]))
        .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
        .filter_policy(FilterPolicy::new(filters.map(FilterPolicyEntry::Bloom)))
        .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
}

/// What fjall stores with a new keyspace. Only releases up to 0.1.7 read it, and need fjall's own limits out of reach.
pub(super) fn fjall_options() -> KeyspaceCreateOptions {
    let never = Leveled::default().with_l0_threshold(u8::MAX).with_table_target_size(1 << 50);
    let config = configure(Config::default());
    KeyspaceCreateOptions::default()
        .max_memtable_size(1 << 30)
        .compaction_strategy(Arc::new(never))
        .data_block_compression_policy(config.data_block_compression_policy)
        .filter_block_partitioning_policy(config.filter_block_partitioning_policy)
        .index_block_partitioning_policy(config.index_block_partitioning_policy)
}
