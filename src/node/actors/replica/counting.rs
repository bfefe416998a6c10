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
use kv_wire::sizes::{BucketSizes, SizeRequest};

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

/// Requests the sizes of the durable records. An expired value counts until it is stripped.
#[derive(Message)]
#[rtype(result = "BucketSizes")]
pub(crate) struct MeasureBuckets(pub SizeRequest);

impl Handler<MeasureBuckets> for Replica {
    type Result = MessageResult<MeasureBuckets>;

    fn handle(&mut self, MeasureBuckets(request): MeasureBuckets, ctx: &mut Context<Self>) -> Self::Result {
        let (view, leaf_count, mut sizes) =
            (self.parts.ring.load_full(), self.placement.leaf_count(), BucketSizes::default());
        let limited = request.only_limited.then(|| Vec::from_iter(view.buckets.limited()));
        let owned = request.partitions.into_iter().filter(|partition| self.placement.check_primary(*partition).is_ok());
        self.records.merkle().update(|trees| {
            owned.for_each(|partition| trees.measure(partition, leaf_count, limited.as_deref(), &mut sizes));
        });
        self.start_building_trees(ctx);
        MessageResult(sizes)
    }
}
