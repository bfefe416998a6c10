//! The name and the options of fjall's keyspace for each [`Space`], which is an LSM tree with its own memtables.
//!
//! Fjall fixes a keyspace's options when it creates it, so a keyspace of an older store keeps those of its release.

use std::sync::Arc;

use ::fjall::compaction::Leveled;
use ::fjall::config::{CompressionPolicy, PartitioningPolicy};
use ::fjall::{CompressionType, KeyspaceCreateOptions};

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

/// The options of a new keyspace. The engine rotates its memtables and runs its compactions by limits that can change,
/// so fjall's own limits are out of reach.
pub(super) fn options() -> KeyspaceCreateOptions {
    let never = Leveled::default().with_l0_threshold(u8::MAX).with_table_target_size(1 << 50);
    // A table's whole filter or index takes up to a megabyte, which a cache miss would have to read. The filters
    // of level 0 stay in memory.
    KeyspaceCreateOptions::default()
        .max_memtable_size(1 << 30)
        .compaction_strategy(Arc::new(never))
        .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
        .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
}
