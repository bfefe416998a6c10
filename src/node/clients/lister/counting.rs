//! Counts keys from the counters that replicas maintain.
//!
//! One primary of each partition is asked. If it has no count, because it is still counting or is down, the partition
//! is reported as unknown.

use std::collections::BTreeMap;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{Partition, StoreId};
use kv_wire::list::KeyCount;
use kv_wire::message::ToReplica;
use tokio::sync::oneshot;

use super::{Lister, near_set, reading_set};
use crate::runtime::env::{Moment, now};

/// Requests the number of keys in every bucket.
#[derive(Message)]
#[rtype(result = "BucketCounts")]
pub(super) struct CountBuckets {
    pub deadline: Moment,
}

#[derive(Default)]
pub(super) struct BucketCounts {
    pub buckets: BTreeMap<Bytes, KeyCount>,
    /// Partitions that `buckets` does not include.
    pub unknown: Vec<Partition>,
}

/// A count in progress. All its requests share one ID.
pub(super) struct PendingCount {
    counted: BucketCounts,
    /// The partitions still awaited, each with the store that was asked.
    missing: BTreeMap<Partition, StoreId>,
    alarm: SpawnHandle,
    answer: oneshot::Sender<BucketCounts>,
}

impl Lister {
    /// Counts one bucket, preferably on this node, or else all buckets on the first primaries, since only they hold the
    /// buckets with a smaller N.
    pub(super) fn count(
        &mut self,
        bucket: Option<&Bytes>,
        deadline: Moment,
        ctx: &mut Context<Self>,
    ) -> oneshot::Receiver<BucketCounts> {
        let (answer, answered) = oneshot::channel();
        let (view, reached) = (self.parts.ring.load_full(), self.parts.health.load_full());
        let id = self.stores.number();
        let n = bucket.and_then(|bucket| view.buckets.settings(bucket).n).unwrap_or(u8::MAX);
        let (mut missing, mut counted) = (BTreeMap::new(), BucketCounts::default());
        for partition in (0..view.ring.partitions()).map(|partition| Partition(partition as u16)) {
            let mut owners = bucket.map_or(vec![], |bucket| near_set(&view, partition, bucket, self.parts.store));
            owners.extend(reading_set(&view, partition, n));
            let reaches = |owner: &&StoreId| **owner == self.parts.store || reached.binary_search(owner).is_ok();
            let is_avoided = |owner: &&StoreId| self.parts.impairments.is_avoided(**owner);
            let own = owners.iter().find(|owner| bucket.is_some() && **owner == self.parts.store);
            if let Some(owner) = own.or_else(|| owners.iter().filter(reaches).min_by_key(is_avoided)) {
                let request = match bucket {
                    Some(bucket) => ToReplica::Count { id, partition, bucket: bucket.clone() },
                    None => ToReplica::CountBuckets { id, partition },
                };
                self.stores.ask(*owner, partition, request);
                missing.insert(partition, *owner);
            } else {
                counted.unknown.push(partition);
            }
        }
        self.stores.send();
        let alarm = ctx.run_later(deadline.saturating_duration_since(now()), move |this, ctx| {
            this.count_without(id, |_| true, ctx)
        });
        self.counting.insert(id, PendingCount { counted, missing, alarm, answer });
        self.end_count(id, ctx);
        answered
    }

    /// Records a partition's counts. `None` means that the primary does not know them.
    pub(super) fn on_counted(
        &mut self,
        id: u64,
        partition: Partition,
        buckets: Option<BTreeMap<Bytes, KeyCount>>,
        ctx: &mut Context<Self>,
    ) {
        let Some(counting) = self.counting.get_mut(&id) else { return };
        if counting.missing.remove(&partition).is_none() {
            return;
        }
        if buckets.is_none() {
            counting.counted.unknown.push(partition);
        }
        for (bucket, count) in buckets.into_iter().flatten() {
            let total = counting.counted.buckets.entry(bucket).or_default();
            total.keys += count.keys;
            total.expiring += count.expiring;
        }
        self.end_count(id, ctx);
    }

    /// Marks as unknown the partitions requested from stores that match `is_out`.
    pub(super) fn count_without(&mut self, id: u64, is_out: impl Fn(StoreId) -> bool, ctx: &mut Context<Self>) {
        let Some(counting) = self.counting.get_mut(&id) else { return };
        let out = counting.missing.extract_if(.., |_, store| is_out(*store));
        counting.counted.unknown.extend(out.map(|(partition, _)| partition));
        self.end_count(id, ctx);
    }

    fn end_count(&mut self, id: u64, ctx: &mut Context<Self>) {
        if self.counting.get(&id).is_some_and(|counting| counting.missing.is_empty())
            && let Some(PendingCount { counted, alarm, answer, .. }) = self.counting.remove(&id)
        {
            ctx.cancel_future(alarm);
            // The requester may have disconnected.
            drop(answer.send(counted));
        }
    }
}
