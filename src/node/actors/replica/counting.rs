//! Counts a partition's keys that have an unexpired value.
//!
//! The Merkle tree counts the durable records that store a value. Writes in flight are added, so that a client sees its
//! own, and the values that have expired but are not stripped yet are subtracted.

use actix::prelude::*;
use kv_core::id::Partition;
use kv_wire::list::KeyCount;
use kv_wire::sizes::{BucketSizes, SizeRequest};

use super::expiry::CHUNK;
use super::merkle::{KeyCounts, count_of};
use super::records::RecordStore;
use super::turn::{Check, Turn, unreadable};

/// The reap queue entries that a count of all partitions may read. Any more expired keys count until they are stripped.
const ENTRIES_MAX: usize = 32 << 10;

/// Corrects the `counts` of a partition's Merkle tree.
pub(super) fn correct(counts: &mut KeyCounts, records: &RecordStore, turn: &Turn, partition: Partition) -> Check {
    let cache = records.cache();
    for (stored, durable, newest) in cache.all_unsettled(&partition.0.to_be_bytes()) {
        let newest = newest.summary().filter(|summary| !summary.fades || summary.since_ms > turn.wall_ms);
        counts.update(stored, count_of(durable.summary()), count_of(newest));
    }
    let mut cursor = records.expiry.get(partition).cloned();
    for _ in 0..ENTRIES_MAX.div_ceil(CHUNK * turn.ring.view.ring.partitions() as usize) {
        let Some(from) = cursor.take_if(|cursor| cursor.since_ms <= turn.wall_ms) else { break };
        let (expired, next) = from.read(records.engine(), partition, turn.wall_ms).map_err(unreadable)?;
        for entry in expired.iter().filter(|entry| cache.unsettled(&entry.stored).is_none()) {
            counts.update(&entry.stored, KeyCount { keys: 1, expiring: 1 }, KeyCount::default());
        }
        cursor = Some(next);
    }
    Ok(())
}

/// Requests the sizes of the durable records. An expired value counts until it is stripped.
#[derive(Message)]
#[rtype(result = "BucketSizes")]
pub(crate) struct MeasureBuckets(pub SizeRequest);
