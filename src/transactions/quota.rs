//! Divides a size limit among several groups: `max_bytes` among the shards of a bucket, and `maxmemory` among the Redis
//! databases. Each node keeps asking the leaders for their usage.
//!
//! Between two rounds, the leaders of databases also add their own changes to a total that their node keeps. So a
//! single node refuses a write in one database as soon as another has used up `maxmemory`. A database that grows
//! faster than the others evict waits for them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kv_core::bucket::{EvictionOrder, SizeLimit};
use kv_core::mutant;
use kv_core::shard::{Quota, Usage, quotas};
use kv_core::sync::lock;
use kv_node::NodeHandle;
use kv_node::runtime::env::{Moment, now};
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::host::Host;
use crate::service::{Transactions, siblings};
use crate::usage::{ask_database_leaders, ask_leaders};

const INTERVAL: Duration = Duration::from_millis(100);
/// Limits a node to 100 requests per second.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(10);
/// While a leader waits for other databases to evict.
const WAITING_INTERVAL: Duration = Duration::from_millis(3);
/// A database may grow by this part of `maxmemory` before it waits.
const OVERDRAFT_DIVISOR: u64 = 64;

/// The `quota` of one shard, which is valid only while the bucket has this `limit`.
#[derive(Clone, Copy)]
pub struct SharedLimit {
    limit: SizeLimit,
    quota: Quota,
    bytes: u64,
    asked_at: Moment,
}

impl Host {
    /// The order applies even without a limit, so that the leader knows the recent reads once one is set.
    #[inline]
    pub fn limit(&self) -> (Option<SizeLimit>, EvictionOrder) {
        let view = self.node().ring.load();
        let bucket = view.buckets.settings(&self.bucket);
        let policy = view.buckets.databases().maxmemory_policy.order();
        let limit = view.buckets.size_limit_with(&self.bucket, bucket);
        let order = match limit {
            Some(limit) => limit.order,
            None if policy != EvictionOrder::None && view.buckets.database_of(&self.bucket).is_some() => policy,
            None => bucket.eviction.into(),
        };
        (limit, order)
    }

    /// This shard's part of a limit.
    pub fn quota_of(&self, limit: SizeLimit) -> Quota {
        let divided = lock(&self.quota).filter(|last| last.limit == limit).map(|last| last.quota);
        if !limit.is_shared {
            return divided.unwrap_or(Quota::whole(limit.max_bytes));
        }
        if mutant!(LimitEachDatabase) {
            return Quota::whole(limit.max_bytes);
        }
        let total = self.shared.database_bytes.load(Ordering::Relaxed);
        let others = total.saturating_sub(self.counted_bytes.load(Ordering::Relaxed));
        let room = Quota::whole(limit.max_bytes.saturating_sub(others));
        match divided {
            Some(quota) if quota.others_evict => quota,
            // No other database has keys to evict, so this one need not wait for its turn.
            Some(quota) if quota.rank_ms_max > 0 => room,
            // Another database may have older keys.
            _ => Quota { rank_ms_max: 0, ..room },
        }
    }

    /// Updates this group's part of the size of all databases.
    pub fn count_bytes(&self, bytes: u64) {
        // The lock keeps the group's changes in order, so that the total never drops below zero.
        let _ordered = lock(&self.quota);
        let change = bytes.wrapping_sub(self.counted_bytes.swap(bytes, Ordering::Relaxed));
        let total = self.shared.database_bytes.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        self.shared.database_bytes_peak.fetch_max(total, Ordering::Relaxed);
    }
}

pub fn overdraft(limit: SizeLimit) -> u64 {
    limit.max_bytes / OVERDRAFT_DIVISOR
}

fn interval(node: &NodeHandle) -> Duration {
    let peers = node.ring.load().ring.members().len() as u32 - 1;
    INTERVAL.max(INTERVAL_PER_PEER * peers)
}

pub async fn divide(host: Arc<Host>) {
    if host.shard.count == 1 {
        return;
    }
    loop {
        sleep(interval(host.node())).await;
        update_shards(&host).await;
    }
}

/// Runs only while `maxmemory` is set.
pub async fn divide_among_databases(all: Weak<Transactions>) {
    while let Some(all) = all.upgrade() {
        update_databases(&all).await;
        let delay = interval(all.node());
        drop(all);
        sleep(delay).await;
    }
}

/// For a leader whose requests wait meanwhile. If a peer is slow, the last quota stays.
pub async fn refresh(host: &Host) {
    if !host.node().ring.load().buckets.shares_limit(&host.bucket) {
        _ = timeout(INTERVAL, update_shards(host)).await;
    } else if let Ok(all) = Transactions::of(host.node()) {
        _ = timeout(INTERVAL, await_room(&all, host)).await;
    }
}

/// Returns once the databases are close to their limit, or once waiting for the others cannot bring them closer.
async fn await_room(all: &Transactions, host: &Host) {
    loop {
        update_databases(all).await;
        let Some(SharedLimit { limit, quota, bytes, .. }) = *lock(&host.quota) else { return };
        let excess = host.shared.database_bytes.load(Ordering::Relaxed).saturating_sub(limit.max_bytes);
        if excess <= overdraft(limit) || !quota.others_evict || bytes > quota.bytes_max {
            return;
        }
        sleep(WAITING_INTERVAL).await;
    }
}

async fn update_shards(host: &Host) {
    let limit = host.node().ring.load().buckets.size_limit(&host.bucket);
    let Some(limit) = limit.filter(|limit| !limit.is_shared) else { return };
    let Some(groups) = siblings(host) else { return };
    let asked_at = now();
    let mut usages = vec![];
    for (group, leader) in groups.iter().zip(ask_leaders(&groups).await) {
        usages.push(match leader {
            Some((_, usage)) => usage,
            None => Usage { bytes: lock(&group.host.quota).map_or(0, |last| last.bytes), next_rank_ms: None },
        });
    }
    let quotas = quotas(&usages, limit.max_bytes, host.node().env.wall_ms());
    for ((group, usage), quota) in groups.iter().zip(usages).zip(quotas) {
        assign(group, limit, quota, usage, asked_at);
    }
}

pub async fn update_databases(all: &Transactions) {
    let view = all.node().ring.load_full();
    let Some(limit) = view.buckets.shared_limit() else { return };
    let (groups, others): (Vec<_>, Vec<_>) =
        all.all().into_iter().partition(|group| view.buckets.shares_limit(&group.host.bucket));
    for group in others {
        group.host.count_bytes(0);
    }
    let asked_at = now();
    let mut usages = vec![];
    for (group, leader) in groups.iter().zip(ask_database_leaders(&groups).await) {
        let last_known = Usage { bytes: group.host.counted_bytes.load(Ordering::Relaxed), next_rank_ms: None };
        let usage = leader.map_or(last_known, |(_, usage)| usage);
        group.host.count_bytes(usage.bytes);
        usages.push(usage);
    }
    let quotas = quotas(&usages, limit.max_bytes, all.node().env.wall_ms());
    for ((group, usage), mut quota) in groups.iter().zip(usages).zip(quotas) {
        // The ranks may still be those of the previous policy.
        if lock(&group.host.quota).is_none_or(|earlier| earlier.limit.order != limit.order) {
            quota.rank_ms_max = 0;
        }
        assign(group, limit, quota, usage, asked_at);
    }
}

fn assign(group: &Group, limit: SizeLimit, mut quota: Quota, usage: Usage, asked_at: Moment) {
    // A leader that has not reported a rank yet must not evict for all shards.
    if usage.next_rank_ms.is_none() && quota.rank_ms_max == u64::MAX {
        quota.rank_ms_max = 0;
    }
    let mut stored = lock(&group.host.quota);
    if stored.is_some_and(|newer| newer.asked_at > asked_at) {
        return;
    }
    let earlier = stored.replace(SharedLimit { limit, quota, bytes: usage.bytes, asked_at });
    drop(stored);
    let is_new = earlier.is_none_or(|earlier| earlier.limit != limit);
    if (is_new || usage.bytes > quota.bytes_max)
        && let Some(leader) = group.leader()
    {
        leader.wake();
    }
}
