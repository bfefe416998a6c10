//! Answers the questions of the [path decisions](kv_core::path) from the Coordinator's view.

use std::time::Duration;

use kv_core::bucket::{BucketKind, BucketSettings};
use kv_core::id::{NodeId, StoreId};
use kv_core::impairment::Ranking;
use kv_core::limits::Limits;
use kv_core::path::NodeState;
use kv_core::ring::Ring;
use kv_core::version::Timestamp;

use super::cluster::ClusterView;
use crate::runtime::env::now;

impl NodeState for ClusterView {
    fn store(&self) -> StoreId {
        ClusterView::store(self)
    }

    fn node(&self) -> NodeId {
        self.config().id
    }

    fn limits(&self) -> &Limits {
        &self.config().limits.object
    }

    fn request_timeout(&self) -> Duration {
        self.operation_timeout()
    }

    fn timestamp(&self) -> Timestamp {
        self.env().timestamp()
    }

    fn time_until(&self, timestamp: Timestamp) -> Duration {
        ClusterView::time_until(self, timestamp)
    }

    fn has_lease(&self) -> bool {
        ClusterView::has_lease(self)
    }

    fn accepts_writes(&self) -> bool {
        ClusterView::accepts_writes(self)
    }

    fn merges(&self, bucket: &BucketSettings) -> bool {
        bucket.kind() == BucketKind::Merging
    }

    fn live(&self) -> impl Fn(StoreId) -> bool {
        ClusterView::live(self)
    }

    fn reaches_all_members(&self, ring: &Ring) -> bool {
        ring.members().iter().filter(|member| member.node != NodeId::NONE).count() == self.reachable().len() + 1
    }

    fn latency_us(&self, store: StoreId) -> u32 {
        self.latencies.p50_us(store)
    }

    fn ranking(&self) -> &Ranking {
        &self.ranking
    }

    fn is_drained(&self, store: StoreId) -> bool {
        self.peers.is_drained(store)
    }

    fn is_starting(&self) -> bool {
        self.peers.is_starting()
    }

    fn are_links_stable(&self) -> bool {
        self.peers.is_stable_since(now())
    }
}
