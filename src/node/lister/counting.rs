//! Counts a bucket's keys from the counters that replicas maintain.
//!
//! One primary of each partition is asked, preferably this node. If it has no count, because it is still counting, is
//! down or runs an older release, the partition is reported as unknown and the caller has to list it.

use std::collections::BTreeMap;

use actix::prelude::*;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::messages::Counted;
use super::{Lister, reading_set};
use crate::core::id::{Partition, StoreId};
use crate::node::env::{Moment, now};
use crate::wire::message::ToReplica;

/// A count in progress. All its requests share one ID.
pub(super) struct PendingCount {
    counted: Counted,
    /// The partitions still awaited, each with the store that was asked.
    missing: BTreeMap<Partition, StoreId>,
    alarm: SpawnHandle,
    answer: oneshot::Sender<Counted>,
}

impl Lister {
    pub(super) fn count(
        &mut self,
        bucket: &Bytes,
        deadline: Moment,
        ctx: &mut Context<Self>,
    ) -> oneshot::Receiver<Counted> {
        let (answer, answered) = oneshot::channel();
        let (view, reached) = (self.parts.ring.load_full(), self.parts.health.load_full());
        let id = self.stores.number();
        let n = view.buckets.get(bucket).n.unwrap_or(view.ring.replication);
        let (mut missing, mut counted) = (BTreeMap::new(), Counted::default());
        for partition in (0..view.ring.partitions()).map(|partition| Partition(partition as u16)) {
            let owners: Vec<StoreId> = reading_set(&view, partition, n).collect();
            let reaches = |owner: &&StoreId| reached.binary_search(owner).is_ok();
            let own = owners.iter().find(|owner| **owner == self.parts.store);
            if let Some(owner) = own.or_else(|| owners.iter().find(reaches)) {
                self.stores.ask(*owner, partition, ToReplica::Count { id, partition, bucket: bucket.clone() });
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

    /// Records a partition's count. `None` means that the primary does not know it.
    pub(super) fn on_counted(&mut self, id: u64, partition: Partition, keys: Option<u64>, ctx: &mut Context<Self>) {
        let Some(counting) = self.counting.get_mut(&id) else { return };
        if counting.missing.remove(&partition).is_none() {
            return;
        }
        match keys {
            Some(keys) => counting.counted.keys += keys,
            None => counting.counted.unknown.push(partition),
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
