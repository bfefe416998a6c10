//! The cluster's key counts by bucket, for monitoring.
//!
//! Client libraries send `INFO` on every connection, so callers share a recent count. Monitoring must also work while
//! the cluster is impaired: keys are spread evenly, so partitions that cannot be counted are estimated from the rest.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_wire::boxed;
use kv_wire::group::GroupReport;
use kv_wire::list::KeyCount;
use tokio::sync::Mutex;

use super::Lister;
use super::counting::{BucketCounts, CountBuckets};
use crate::NodeHandle;
use crate::runtime::env::{Moment, now};

/// The age of a count that is good enough for monitoring.
pub const RECENT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(1);
/// The wait for replicas that are building their Merkle trees.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// `None` if no partition could be counted.
pub type Keyspace = Option<Arc<BTreeMap<Bytes, KeyCount>>>;

/// The last count and when it began. Locked during a count.
pub(super) type LastCount = Rc<Mutex<Option<(Moment, Keyspace)>>>;

#[derive(Message)]
#[rtype(result = "Keyspace")]
struct CountKeyspace {
    age_max: Duration,
}

impl NodeHandle {
    /// The caller must have checked the `watch` permission.
    #[boxed]
    pub async fn keyspace(&self, age_max: Duration) -> Keyspace {
        let mut keyspace = self.inner.lister.send(CountKeyspace { age_max }).await.ok()??;
        for GroupReport { bucket, keys, expiring, .. } in self.group_reports().await {
            if keys > 0 {
                Arc::make_mut(&mut keyspace).insert(bucket.into(), KeyCount { keys, expiring });
            }
        }
        Some(keyspace)
    }
}

impl Handler<CountKeyspace> for Lister {
    type Result = ResponseFuture<Keyspace>;

    fn handle(&mut self, CountKeyspace { age_max }: CountKeyspace, ctx: &mut Context<Self>) -> Self::Result {
        let (last, lister, arrived) = (self.last_count.clone(), ctx.address(), now());
        let partitions = self.parts.ring.load().ring.partitions();
        Box::pin(async move {
            let mut last = last.lock().await;
            if let Some((_, keyspace)) = last.as_ref().filter(|(began, _)| *began + age_max >= arrived) {
                return keyspace.clone();
            }
            let began = now();
            let keyspace = count(&lister, began + TIMEOUT).await.and_then(|counts| estimate(counts, partitions));
            *last = Some((began, keyspace.clone()));
            keyspace
        })
    }
}

/// Repeats the count for as long as that makes it more complete.
async fn count(lister: &Addr<Lister>, deadline: Moment) -> Option<BucketCounts> {
    let mut best = lister.send(CountBuckets { deadline }).await.ok()?;
    while !best.unknown.is_empty() && now() + RETRY_DELAY < deadline {
        tokio::time::sleep(RETRY_DELAY).await;
        let next = lister.send(CountBuckets { deadline }).await.ok()?;
        if next.unknown.len() >= best.unknown.len() {
            break;
        }
        best = next;
    }
    Some(best)
}

fn estimate(BucketCounts { mut buckets, unknown }: BucketCounts, partitions: u32) -> Keyspace {
    let (all, known) = (u64::from(partitions), u64::from(partitions) - unknown.len() as u64);
    if known == 0 {
        return None;
    }
    for count in buckets.values_mut() {
        *count = KeyCount { keys: count.keys * all / known, expiring: count.expiring * all / known };
    }
    Some(Arc::new(buckets))
}

#[cfg(test)]
mod tests {
    use kv_core::id::Partition;

    use super::*;

    #[test]
    fn unknown_partitions_are_estimated_from_the_others() {
        let estimated = |unknown: u16| {
            let buckets = BTreeMap::from([("b".into(), KeyCount { keys: 30, expiring: 3 })]);
            let counts = BucketCounts { buckets, unknown: (0..unknown).map(Partition).collect() };
            estimate(counts, 4).map(|keyspace| keyspace[&b"b"[..]]).map(|count| (count.keys, count.expiring))
        };
        assert_eq!([0, 1, 4].map(estimated), [Some((30, 3)), Some((40, 4)), None]);
    }
}
