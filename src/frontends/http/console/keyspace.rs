//! The kind, key count and size of each bucket that has keys or properties.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use actix_web::{HttpResponse, web};
use bytes::Bytes;
use kv_core::bucket::Eviction;
use kv_core::key::DEFAULT_BUCKET;
use kv_node::NodeHandle;
use kv_node::clients::lister::keyspace::RECENT;
use kv_wire::report::{Inspect, Inspection};
use serde_json::json;

use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;
use crate::object::unexpected_answer;
use crate::target::escape;

const BUCKETS_MAX: usize = 1000;

pub async fn buckets(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    // This also checks the `watch` permission.
    let Inspection::Stats(stats) = node.show(&caller, Inspect::Stats).await? else { return Err(unexpected_answer()) };
    let (counts, groups) = tokio::join!(node.keyspace(RECENT), node.group_reports());
    let view = node.ring.load();
    let sizes = BTreeMap::from_iter(stats.bucket_sizes);
    let count_of = |name: &Bytes| Some(counts.as_ref()?.get(name).copied().unwrap_or_default());

    let always = [DEFAULT_BUCKET, view.buckets.database_zero().bucket()].map(String::from);
    let configured = view.buckets.configured().keys().cloned().chain(always).map(Bytes::from);
    let counted = counts.iter().flat_map(|counts| counts.keys().cloned());
    let mut names = Vec::from_iter(BTreeSet::from_iter(configured.chain(counted)));
    names.sort_by_cached_key(|name| Reverse(count_of(name).map(|count| count.keys)));

    let summary = |name: &Bytes| {
        let (bucket, replication) = (view.buckets.settings(name), view.ring.replication);
        let (count, bytes) = match groups.iter().find(|group| group.bucket == *name) {
            Some(group) => (group.leader.and(count_of(name)), group.leader.map(|_| group.bytes)),
            None => {
                let bytes = sizes.get(&*String::from_utf8_lossy(name)).map(|size| size.bytes);
                let count = count_of(name);
                (count, bytes.or(count.is_some_and(|count| count.keys == 0).then_some(0)))
            }
        };
        json!({
            "name": escape(name),
            "kind": bucket.kind(),
            "shards": view.buckets.shards(name).len(),
            "locality": bucket.locality,
            "replicas": bucket.n.unwrap_or(replication).min(replication),
            "keys": count.map(|count| count.keys),
            "expiring": count.map(|count| count.expiring),
            "bytes": bytes,
            "max_bytes": bucket.max_bytes,
            "eviction": (bucket.eviction != Eviction::None).then_some(bucket.eviction),
        })
    };
    let buckets = Vec::from_iter(names.iter().take(BUCKETS_MAX).map(summary));
    Ok(HttpResponse::Ok().json(json!({ "buckets": buckets, "total": names.len() })))
}
