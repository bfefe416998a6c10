//! Applies `max_bytes` to a bucket with several shards. Each node keeps asking the leaders for their sizes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kv_core::bucket::Eviction;
use kv_core::shard::byte_limits;
use kv_core::sync::lock;
use tokio::time::sleep;

use crate::group::Group;
use crate::host::Host;
use crate::message::{Envelope, decode, encode};
use crate::service::siblings;

const INTERVAL: Duration = Duration::from_millis(100);
/// Limits a node to 100 requests per second.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_millis(500);

/// The `limit` of one shard, which is valid only while the bucket has these properties.
#[derive(Clone, Copy)]
pub struct Quota {
    pub max_bytes: u64,
    pub eviction: Eviction,
    pub limit: u64,
}

/// By group ID.
type Sizes = BTreeMap<u64, u64>;

/// See [`Envelope::ShardSizes`].
pub fn led_sizes(groups: &[Arc<Group>]) -> Sizes {
    groups.iter().filter(|group| group.leader().is_some()).filter_map(|group| local_size(group)).collect()
}

fn local_size(group: &Group) -> Option<(u64, u64)> {
    Some((group.id(), group.replica()?.machine.header().totals.bytes))
}

pub async fn divide(host: Arc<Host>) {
    let Some(groups) = siblings(&host).filter(|groups| groups.len() > 1) else { return };
    // A shard without a leader keeps its last size.
    let mut sizes = Sizes::new();
    let mut peers = BTreeSet::new();
    loop {
        sleep(INTERVAL.max(INTERVAL_PER_PEER * peers.len() as u32)).await;
        let bucket = host.node().ring.load().buckets.settings(&host.bucket).clone();
        let Some(max_bytes) = bucket.max_bytes else { continue };
        peers = host.node().ring.load().ring.members().iter().map(|member| member.store).collect();
        peers.retain(|store| *store != host.store() && host.is_reachable(*store));
        let request = encode(&Envelope::ShardSizes(host.bucket.clone()));
        let responses = peers.iter().map(|peer| host.services.call(host.arbiter, *peer, request.clone(), TIMEOUT));
        for response in join_all(responses).await.into_iter().flatten() {
            sizes.extend(decode::<Sizes>(&response).unwrap_or_default());
        }
        sizes.extend(led_sizes(&groups));
        let in_order = Vec::from_iter(groups.iter().map(|group| sizes.get(&group.id()).copied().unwrap_or(0)));
        let limits = byte_limits(&in_order, max_bytes, bucket.eviction != Eviction::None);
        for ((group, size), limit) in groups.iter().zip(in_order).zip(limits) {
            *lock(&group.host.quota) = Some(Quota { max_bytes, eviction: bucket.eviction, limit });
            if let Some(leader) = group.leader().filter(|_| size > limit) {
                leader.wake();
            }
        }
    }
}
