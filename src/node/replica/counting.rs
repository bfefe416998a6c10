//! Counts a partition's keys that have an unexpired value.
//!
//! The Merkle tree counts the durable records that store a value. Writes in flight are added, so that a client sees its
//! own, and the values that have expired but are not stripped yet are subtracted.

use std::collections::BTreeMap;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::Partition;
use kv_wire::list::KeyCount;
use kv_wire::message::ReplicaError;

use super::Replica;
use super::expiry::CHUNK;
use super::merkle::count_of;
use super::turn::{Turn, unreadable};

/// The reap queue entries that a count of all partitions may read. Any more expired keys count until they are stripped.
const ENTRIES_MAX: usize = 32 << 10;

impl Replica {
    /// The counts by bucket; `None` until the partition's tree is built, and if it has too many buckets.
    pub(super) fn count_keys(
        &mut self,
        turn: &Turn,
        partition: Partition,
        ctx: &mut Context<Self>,
    ) -> Result<Option<BTreeMap<Bytes, KeyCount>>, ReplicaError> {
        self.placement.check_partition(partition)?;
        self.placement.check_primary(partition)?;
        let leaf_count = self.placement.leaf_count();
        let Some(mut counts) = self.records.merkle().update(|trees| trees.key_counts(partition, leaf_count)) else {
            self.start_building_trees(ctx);
            return Ok(None);
        };
        let cache = self.records.cache();
        for (stored, durable, newest) in cache.all_unsettled(&partition.0.to_be_bytes()) {
            let newest = newest.summary().filter(|summary| !summary.fades || summary.since_ms > turn.wall_ms);
            counts.update(stored, count_of(durable.summary()), count_of(newest));
        }
        let mut cursor = self.records.expiry.get(partition).cloned();
        for _ in 0..ENTRIES_MAX.div_ceil(CHUNK * self.parts.ring.load().ring.partitions() as usize) {
            let Some(from) = cursor.take_if(|cursor| cursor.since_ms <= turn.wall_ms) else { break };
            let (expired, next) = from.read(self.records.engine(), partition, turn.wall_ms).map_err(unreadable)?;
            for entry in expired.iter().filter(|entry| cache.unsettled(&entry.stored).is_none()) {
                counts.update(&entry.stored, KeyCount { keys: 1, expiring: 1 }, KeyCount::default());
            }
            cursor = Some(next);
        }
        Ok(counts.into_buckets())
    }
}
