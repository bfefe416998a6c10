//! The cluster-wide sizes of ordinary buckets, for `max_bytes` and for monitoring.
//!
//! Each node adds up the counters of every partition's first reachable primary. It does so periodically only while a
//! bucket has a limit, and no request waits for it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use kv_core::id::{Partition, StoreId};
use kv_core::sort::ColdSort;
use kv_wire::boxed;
use kv_wire::group::GroupReport;
use kv_wire::peer::{PeerRequest, PeerResponse};
use kv_wire::report::StatsReport;
use kv_wire::sizes::{BucketSize, BucketSizes, SizeRequest};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::keyspace::RECENT;
use crate::NodeHandle;
use crate::actors::replica::MeasureBuckets;
use crate::peers::stores::arbiter_of;
use crate::runtime::env::{Moment, now};

const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// For each partition of each limited bucket, so that counting takes a small share of the CPU however many there are.
const INTERVAL_PER_COUNTER: Duration = Duration::from_micros(5);
const LIMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node's statistics must not wait long for a peer that has just failed.
const REPORT_TIMEOUT: Duration = Duration::from_millis(300);
const REPORTED_BUCKETS_MAX: usize = 1024;
/// Bounds the work of one message to a replica.
const PARTITIONS_PER_MESSAGE: usize = 16;

#[derive(Default)]
pub(crate) struct KnownSizes {
    /// The buckets that exceeded their limit at the last count, with their sizes.
    full: ArcSwap<BTreeMap<Bytes, u64>>,
    /// The last count of the buckets that have a limit.
    limited: ArcSwap<BucketSizes>,
    /// Saves requests the lookup in `full`.
    is_any_full: AtomicBool,
    /// The last count of all buckets, and when it ended. Locked during a count.
    reported: Mutex<Option<(Moment, BucketSizes)>>,
}

impl NodeHandle {
    /// Whether an ordinary bucket has exceeded `max_bytes`. For a transactional one, its leader decides.
    #[inline]
    pub fn is_full(&self, bucket: &[u8]) -> bool {
        self.inner.sizes.is_any_full.load(Ordering::Relaxed) && self.is_still_full(bucket)
    }

    /// The size that a bucket's `max_bytes` applies to. Zero if it is unknown.
    pub async fn limited_bytes(&self, bucket: &[u8]) -> u64 {
        if self.ring.load().buckets.is_transactional(bucket) {
            let reports = self.group_reports().await;
            return reports.iter().find(|report| report.bucket.as_bytes() == bucket).map_or(0, |report| report.bytes);
        }
        let (sizes, partitions) = (self.inner.sizes.limited.load(), self.ring.load().ring.partitions());
        sizes.buckets.get(bucket).map_or(0, |size| sizes.estimate(size.bytes, partitions))
    }

    /// The size of each bucket relative to its `max_bytes`, unless it can make room by evicting keys.
    pub fn fill_ratios(&self, groups: &[GroupReport]) -> BTreeMap<Bytes, f64> {
        let view = self.ring.load();
        let can_evict = |group: &GroupReport| {
            view.buckets.size_limit(group.bucket.as_bytes()).is_some_and(|limit| limit.order.can_evict(group.expiring))
        };
        let shares_limit = |group: &&GroupReport| view.buckets.shares_limit(group.bucket.as_bytes());
        let shared_bytes = groups.iter().filter(shares_limit).map(|group| group.bytes).sum();
        let any_shared_can_evict = groups.iter().filter(shares_limit).any(can_evict);
        let transactional = groups.iter().filter(|group| group.leader.is_some()).filter_map(|group| {
            let (bytes, can_evict) = match shares_limit(&group) {
                true => (shared_bytes, any_shared_can_evict),
                false => (group.bytes, can_evict(group)),
            };
            (!can_evict).then(|| (Bytes::from(group.bucket.clone()), bytes))
        });
        let sizes = self.inner.sizes.limited.load();
        let partitions = view.ring.partitions();
        let ordinary =
            sizes.buckets.iter().map(|(bucket, size)| (bucket.clone(), sizes.estimate(size.bytes, partitions)));
        let ratios = ordinary.chain(transactional).filter_map(|(bucket, bytes)| {
            let max_bytes = view.buckets.size_limit(&bucket)?.max_bytes;
            Some((bucket, bytes as f64 / max_bytes as f64))
        });
        ratios.collect()
    }

    fn is_still_full(&self, bucket: &[u8]) -> bool {
        self.inner.sizes.full.load().get(bucket).is_some_and(|bytes| self.exceeds_limit(bucket, *bytes))
    }

    fn exceeds_limit(&self, bucket: &[u8], bytes: u64) -> bool {
        let view = self.ring.load();
        let bucket = view.buckets.settings(bucket);
        !bucket.transactions && bucket.max_bytes.is_some_and(|max_bytes| bytes > max_bytes)
    }

    pub(crate) async fn watch_size_limits(self) {
        loop {
            let view = self.ring.load_full();
            let (limited, partitions) = (view.buckets.limited().count() as u32, view.ring.partitions());
            let sizes = if limited > 0 { self.count_sizes(true, LIMIT_TIMEOUT).await } else { BucketSizes::default() };
            if limited == 0 || sizes.partitions > 0 {
                // A few large keys can distort an estimate, so it keeps a bucket full but does not make it so.
                let judged = sizes.buckets.iter().map(|(bucket, size)| match self.is_full(bucket) {
                    true => (bucket.clone(), sizes.estimate(size.bytes, partitions)),
                    false => (bucket.clone(), size.bytes),
                });
                let full = BTreeMap::from_iter(judged.filter(|(bucket, bytes)| self.exceeds_limit(bucket, *bytes)));
                self.inner.sizes.is_any_full.store(!full.is_empty(), Ordering::Relaxed);
                self.inner.sizes.full.store(Arc::new(full));
                self.inner.sizes.limited.store(Arc::new(sizes));
            }
            sleep(INTERVAL_MIN.max(INTERVAL_PER_COUNTER * limited * partitions)).await;
        }
    }

    /// Adds the largest buckets.
    pub(crate) async fn add_bucket_sizes(&self, report: &mut StatsReport) {
        let mut reported = self.inner.sizes.reported.lock().await;
        let (_, sizes) = match &mut *reported {
            Some(recent) if recent.0.elapsed() < RECENT => recent,
            outdated => {
                let sizes = self.count_sizes(false, REPORT_TIMEOUT).await;
                outdated.insert((now(), sizes))
            }
        };
        let (mut largest, partitions) = (Vec::from_iter(&sizes.buckets), self.ring.load().ring.partitions());
        largest.cold_sort_by_key(|(_, size)| Reverse(size.bytes));
        for (bucket, size) in largest.into_iter().take(REPORTED_BUCKETS_MAX) {
            let keys = sizes.estimate(size.keys, partitions);
            let bytes = sizes.estimate(size.bytes, partitions);
            report.bucket_sizes.push((String::from_utf8_lossy(bucket).into(), BucketSize { keys, bytes }));
        }
        report.uncounted_partitions = partitions.saturating_sub(sizes.partitions).into();
    }

    #[boxed]
    async fn count_sizes(&self, only_limited: bool, within: Duration) -> BucketSizes {
        let (view, reached, own) = (self.ring.load_full(), self.inner.health.load_full(), self.start.store);
        let mut shares = BTreeMap::<StoreId, Vec<Partition>>::new();
        for partition in (0..view.ring.partitions()).map(|partition| Partition(partition as u16)) {
            let owners = view.ring.owners(partition).map(|owner| owner.store);
            let reachable = owners.filter(|owner| *owner == own || reached.binary_search(owner).is_ok());
            if let Some(owner) = reachable.min_by_key(|owner| self.inner.impairments.is_avoided(*owner)) {
                shares.entry(owner).or_default().push(partition);
            }
        }
        let own_request = SizeRequest { partitions: shares.remove(&own).unwrap_or_default(), only_limited };
        let pending = Vec::from_iter(shares.into_iter().map(|(peer, partitions)| {
            self.request_peers(
                0,
                Some(vec![peer]),
                PeerRequest::Sizes(SizeRequest { partitions, only_limited }),
                within,
            )
        }));
        let mut total = timeout(within, self.own_sizes(own_request)).await.unwrap_or_default();
        for responses in pending {
            if let Some(PeerResponse::Sizes(sizes)) = responses.await.pop() {
                total.merge(&sizes);
            }
        }
        total
    }

    pub(crate) async fn own_sizes(&self, SizeRequest { partitions, only_limited }: SizeRequest) -> BucketSizes {
        let mut total = BucketSizes::default();
        for (arbiter, replica) in self.replicas.iter().enumerate() {
            let is_pinned = |partition: &Partition| arbiter_of(*partition, self.replicas.len()) == arbiter;
            let pinned = Vec::from_iter(partitions.iter().copied().filter(is_pinned));
            for some in pinned.chunks(PARTITIONS_PER_MESSAGE) {
                let request = MeasureBuckets(SizeRequest { partitions: some.to_vec(), only_limited });
                total.merge(&replica.send(request).await.unwrap_or_default());
            }
        }
        total
    }
}
