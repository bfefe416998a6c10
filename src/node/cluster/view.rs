//! Shared snapshots of the ring, the buckets, the users and the reachable peers.
//!
//! The [`crate::actors::ring_manager`] publishes the ring, and each [`crate::actors::connection_pool`] the health of
//! its links. Each snapshot is immutable and swapped atomically, so the request path reads it without a lock or a
//! message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use kv_core::access::Users;
use kv_core::bucket::{BucketSettings, Buckets, Locality};
use kv_core::group::target_voters;
use kv_core::id::{Partition, StoreId};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::path::zone_route;
use kv_core::ring::{Ring, Route};
use kv_core::shard::{ShardSpec, preferred_leaders};

#[derive(Debug)]
pub struct RingView {
    pub ring: Ring,
    pub buckets: Buckets,
    /// Each partition's route, computed on first use.
    routes: Vec<OnceLock<Arc<Route>>>,
    /// Likewise within the zone of the node that has this view. Empty if all members are in one zone.
    zone_routes: Vec<OnceLock<Option<Arc<Route>>>>,
    /// Whether any bucket uses local quorums.
    has_zoned_buckets: bool,
    /// By group ID, for the buckets with several shards. Computed on first use.
    leaders: OnceLock<BTreeMap<u64, StoreId>>,
}

impl RingView {
    pub fn new(ring: Ring, buckets: Buckets) -> RingView {
        let routes = (0..ring.partitions()).map(|_| OnceLock::new()).collect();
        let has_zones = ring.members().windows(2).any(|pair| pair[0].zone != pair[1].zone);
        let zone_routes = vec![OnceLock::new(); if has_zones { ring.partitions() as usize } else { 0 }];
        let has_zoned_buckets =
            has_zones && buckets.configured().values().any(|bucket| bucket.locality == Locality::Zone);
        RingView { ring, buckets, routes, zone_routes, has_zoned_buckets, leaders: OnceLock::new() }
    }

    /// Whether the bucket uses local quorums by default.
    #[inline]
    pub fn is_zoned(&self, bucket: &[u8]) -> bool {
        self.has_zoned_buckets && self.buckets.settings(bucket).locality == Locality::Zone
    }

    /// Whether the bucket's leader answers reads under a lease. A single node needs no promise of another, so its lease
    /// assumes nothing about clocks.
    #[inline]
    pub fn has_read_lease(&self, bucket: &BucketSettings) -> bool {
        bucket.read_lease || self.ring.members().len() == 1
    }

    /// The name of the bucket that is Redis database 0.
    #[inline]
    pub fn database_zero(&self) -> &'static [u8] {
        self.buckets.database_zero().bucket().as_bytes()
    }

    /// The route of a local quorum. `own` is the local store.
    pub(crate) fn zone_route(&self, partition: Partition, bucket: &[u8], own: StoreId) -> Option<Arc<Route>> {
        let cached = self.zone_routes.get(usize::from(partition.0))?;
        let compute = |n| zone_route(&self.ring, self.route(partition), n, own).map(Arc::new);
        self.buckets.settings(bucket).n.map_or_else(|| cached.get_or_init(|| compute(u8::MAX)).clone(), compute)
    }

    /// The fewest primaries that a local quorum of `own` may refer to, in a bucket with `n` replicas.
    pub fn fewest_zone_primaries(&self, own: StoreId, n: u8) -> u8 {
        let zone = self.ring.member(own).map(|member| &member.zone);
        let is_near = Vec::from_iter(self.ring.members().iter().map(|member| Some(&member.zone) == zone));
        let count = |owners: &[u16]| owners.iter().take(n.into()).filter(|at| is_near[usize::from(**at)]).count() as u8;
        self.ring.slices().iter().map(|slice| count(&slice.owners)).filter(|count| *count > 0).min().unwrap_or(n)
    }

    /// The nodes that the default bucket's reads and writes need. A quorum above a majority does not count, because the
    /// loss of one node would then make all others unready.
    pub fn default_quorum(&self) -> usize {
        let bucket = self.buckets.settings(DEFAULT_BUCKET.as_bytes());
        let primaries = self.ring.slices().first().map_or(1, |slice| slice.owners.len() as u8);
        let mut n = bucket.n.unwrap_or(primaries).min(primaries);
        // An isolated zone still serves the buckets with local quorums.
        if self.has_zoned_buckets {
            let zones = BTreeSet::from_iter(self.ring.owners(Partition(0)).map(|member| &member.zone));
            n = n.min(primaries / zones.len() as u8);
        }
        bucket.r.of(n).max(bucket.w.of(n)).min(n / 2 + 1).into()
    }

    /// The stores that should be a shard's voters, starting with its preferred leader.
    pub fn shard_voters(&self, bucket: &[u8], spec: &ShardSpec) -> Vec<StoreId> {
        let mut voters = target_voters(&spec.slice(bucket, &self.ring), self.buckets.settings(bucket));
        let leader = self.leaders.get_or_init(|| self.spread_leaders()).get(&spec.group.id);
        if let Some(position) = voters.iter().position(|store| Some(store) == leader) {
            voters.rotate_left(position);
        }
        voters
    }

    fn spread_leaders(&self) -> BTreeMap<u64, StoreId> {
        let mut leaders = BTreeMap::new();
        let serving = self.buckets.groups().iter().map(|(name, specs)| (name, &specs[..]));
        let others = self.buckets.reshardings().iter().map(|(name, plan)| (name, plan.other_shards()));
        for (name, specs) in serving.chain(others).filter(|(_, specs)| specs.len() > 1) {
            let bucket = self.buckets.settings(name.as_bytes());
            let is_in_zone = |store: &StoreId| {
                self.ring.member(*store).is_some_and(|member| bucket.leader_zone.as_ref() == Some(&member.zone))
            };
            let candidates = Vec::from_iter(specs.iter().map(|spec| {
                let mut voters = target_voters(&spec.slice(name.as_bytes(), &self.ring), bucket);
                if voters.iter().any(is_in_zone) {
                    voters.retain(is_in_zone);
                }
                voters
            }));
            let weight = |store| self.ring.member(store).map_or(0, |member| member.weight);
            leaders.extend(specs.iter().map(|spec| spec.group.id).zip(preferred_leaders(&candidates, &weight)));
        }
        leaders
    }

    /// Whether a node that reaches only these stores, including its own, should serve database 0.
    pub(crate) fn can_serve_default(&self, reaches: impl Fn(&StoreId) -> bool) -> bool {
        let name = self.database_zero();
        let members = self.ring.members();
        let has_majority = |spec: &&ShardSpec| {
            let slice = spec.slice(name, &self.ring);
            let targets = target_voters(&slice, self.buckets.settings(name));
            // During a rebalance, the voters may still be the former ones.
            let former = &slice.owners[..targets.len().min(slice.owners.len())];
            let is_majority =
                |voters: &[StoreId]| 2 * voters.iter().filter(|store| reaches(store)).count() > voters.len();
            is_majority(&targets) || is_majority(former)
        };
        let holders = || members.iter().filter(|member| member.weight > 0);
        let is_minority = 2 * holders().filter(|member| reaches(&member.store)).count() < holders().count();
        if let shards @ [_, ..] = self.buckets.shards(name) {
            let served = shards.iter().filter(has_majority).count();
            return 2 * served > shards.len() || served > 0 && !is_minority;
        }
        let works_in_minority = self.has_zoned_buckets || self.buckets.merges(name) || self.default_quorum() == 1;
        members.iter().filter(|member| reaches(&member.store)).count() >= self.default_quorum()
            && (works_in_minority || !is_minority)
    }

    pub fn route(&self, partition: Partition) -> &Arc<Route> {
        self.routes[partition.0 as usize].get_or_init(|| Arc::new(self.ring.route(partition)))
    }
}

pub type SharedRing = Arc<ArcSwap<RingView>>;

/// Published by the membership watcher.
pub type SharedUsers = Arc<ArcSwap<Users>>;

/// The stores that one arbiter's links currently reach, sorted.
pub type SharedHealth = Arc<ArcSwap<Vec<StoreId>>>;

/// The initial health, with no reachable peer.
pub fn no_health() -> SharedHealth {
    Arc::new(ArcSwap::from_pointee(vec![]))
}
