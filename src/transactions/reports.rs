//! What operators and clients learn about a shard.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_core::sort::ColdSort;
use kv_core::sync::lock;
use kv_node::groups::SearchUsage;
use kv_node::runtime::env::{Moment, now};
use kv_wire::group::{GroupReport, ShardReport, ShardRoute};
use kv_wire::index::PausedIndex;
use tokio::time::timeout;

use crate::group::Group;
use crate::message::Leading;
use crate::state::native::NativeStep;

/// Monitoring must also work while the cluster is impaired.
const TIMEOUT: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES: usize = 6;

impl Group {
    /// Asks the leader.
    pub(crate) async fn report(self: Arc<Group>) -> ShardReport {
        let host = &self.host;
        let leading = timeout(TIMEOUT, self.find_leader(self.client.tracker.known().route)).await.ok().flatten();
        let targets = host.targets();
        let has_moved = |leading: &Leading| {
            leading.report.voters == targets.len() as u64
                && leading.members.iter().all(|id| targets.contains(&id.store))
        };
        let leaderless = || GroupReport { bucket: host.bucket_name(), ..GroupReport::default() };
        ShardReport {
            shard: host.shard.index,
            slots: self.settings.slots,
            nodes: targets.iter().map(|store| host.node_of(*store)).collect(),
            is_moving: host.slice().motion.is_some() && !leading.as_ref().is_some_and(has_moved),
            commands_per_s: leading.as_ref().and_then(|leading| leading.commands_per_s).unwrap_or(0),
            group: leading.map_or_else(leaderless, |leading| leading.report),
        }
    }

    /// The latest version in this node's replica, and the digest of its records. Every write changes one of them.
    pub fn applied_version(&self) -> Option<(u64, u64)> {
        let header = self.replica()?.machine.header();
        Some((header.version, header.totals.digest))
    }

    /// The latest version when this node first led the group since its start, and so before it served any write.
    pub fn initial_version(&self) -> Option<u64> {
        lock(&self.local).initial_version
    }

    /// Returns whether this node's replica has applied every write that was acknowledged before the call.
    pub async fn catch_up(self: &Arc<Group>) -> bool {
        if self.run_step::<()>(&NativeStep::Barrier, None).await.is_err() {
            return false;
        }
        let Some(replica) = self.replica() else { return false };
        let patience = self.host.request_timeout();
        timeout(patience, replica.machine.await_applied(self.client.seen_index())).await.is_ok()
    }

    /// Only the leader runs the tasks, which keep the catalog in its cache.
    pub(crate) fn paused_indexes(&self) -> Vec<PausedIndex> {
        let (Some(monitor), Some(replica), Some(_)) = (&self.settings.task_monitor, self.replica(), self.leader())
        else {
            return vec![];
        };
        let indexes = replica.machine.header().totals.indexes;
        if indexes.tasks == 0 {
            return vec![];
        }
        let cache = replica.machine.layers.lock().search.clone();
        let names = monitor.paused().into_iter().filter_map(|id| cache.name_of(id, indexes.catalog));
        names.map(|name| PausedIndex { bucket: self.host.bucket_name(), name }).collect()
    }

    pub(crate) fn add_search_usage(&self, usage: &mut SearchUsage) {
        let counters = &self.settings.counters;
        usage.searches += counters.searches.load(Ordering::Relaxed);
        usage.long_searches += counters.long_searches.load(Ordering::Relaxed);
        usage.searches_at_limit += counters.searches_at_limit.load(Ordering::Relaxed);
        if let Some(replica) = self.replica() {
            usage.index_tasks += replica.machine.header().totals.indexes.tasks;
            let cache = replica.machine.layers.lock().search.clone();
            usage.vector_cache_bytes += cache.vectors.bytes() as u64;
        }
    }

    /// A node without a replica relies on the [rule](crate::succession) that leaders follow.
    pub(crate) fn route(&self) -> ShardRoute {
        let host = &self.host;
        let last_used = self.client.tracker.known().route.leader;
        let mut stores = host.targets();
        stores.cold_sort_by_key(|store| (!host.is_reachable(*store), host.rank(*store), *store != last_used));
        if let Some(leader) = self.heard_leader() {
            stores.retain(|store| *store != leader);
            stores.insert(0, leader);
        }
        ShardRoute { slots: self.settings.slots, nodes: stores.into_iter().map(|store| host.node_of(store)).collect() }
    }
}

/// How fast a counter has grown over the last seconds.
pub struct RateMeter {
    /// Never empty. The newest is first.
    samples: VecDeque<(Moment, u64)>,
}

impl RateMeter {
    pub fn new(counter: &AtomicU64) -> RateMeter {
        RateMeter { samples: [(now(), counter.load(Ordering::Relaxed))].into() }
    }

    pub fn update(&mut self, counter: &AtomicU64) {
        if self.samples[0].0.elapsed() >= SAMPLE_INTERVAL {
            self.samples.push_front((now(), counter.load(Ordering::Relaxed)));
            self.samples.truncate(SAMPLES);
        }
    }

    pub fn per_second(&self) -> u64 {
        let (end, after) = self.samples[0];
        let (start, before) = self.samples[self.samples.len() - 1];
        (1000 * (after - before)).checked_div((end - start).as_millis() as u64).unwrap_or(0)
    }
}
