//! Asks all nodes which shards of a bucket they lead, and how large those are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::id::StoreId;
use kv_core::shard::Usage;
use kv_core::sync::lock;

use crate::group::Group;
use crate::message::{Envelope, decode, encode};

const TIMEOUT: Duration = Duration::from_millis(500);

/// The answer to [`Envelope::ShardUsage`] and [`Envelope::AllUsage`].
pub fn of_led(groups: &[Arc<Group>]) -> BTreeMap<u64, Usage> {
    let usage = |group: &Arc<Group>| {
        let next_rank_ms = *lock(&group.leader()?.next_rank_ms);
        Some((group.id(), Usage { bytes: group.replica()?.machine.header().totals.bytes, next_rank_ms }))
    };
    groups.iter().filter_map(usage).collect()
}

/// One entry for each group. `None` unless exactly one node claims to lead it.
pub async fn ask_leaders(groups: &[Arc<Group>]) -> Vec<Option<(StoreId, Usage)>> {
    let Some(host) = groups.first().map(|group| &group.host) else { return vec![] };
    ask(groups, encode(&Envelope::ShardUsage(host.bucket.clone()))).await
}

/// Like [`ask_leaders`], for the groups of several buckets.
pub async fn ask_database_leaders(groups: &[Arc<Group>]) -> Vec<Option<(StoreId, Usage)>> {
    ask(groups, encode(&Envelope::AllUsage)).await
}

async fn ask(groups: &[Arc<Group>], request: Bytes) -> Vec<Option<(StoreId, Usage)>> {
    let Some(host) = groups.first().map(|group| &group.host) else { return vec![] };
    let mut peers = Vec::from_iter(host.node().ring.load().ring.members().iter().map(|member| member.store));
    peers.retain(|store| *store != host.store() && host.is_reachable(*store));
    let calls =
        Vec::from_iter(peers.iter().map(|peer| host.services.call(host.arbiter, *peer, request.clone(), TIMEOUT)));
    let responses = join_all(calls).await;

    let mut answers = vec![(host.store(), of_led(groups))];
    for (peer, response) in peers.into_iter().zip(responses) {
        let Some(response) = response else { continue };
        answers.push((peer, decode(&response).unwrap_or_default()));
    }
    let leader = |group: &Arc<Group>| {
        let mut claims = answers.iter().filter_map(|(store, led)| Some((*store, *led.get(&group.id())?)));
        claims.next().filter(|_| claims.next().is_none())
    };
    groups.iter().map(leader).collect()
}
