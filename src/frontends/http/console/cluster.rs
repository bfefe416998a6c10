//! The reports of `kv-cli`, as the JSON of its `--json`.

use actix_web::{HttpResponse, web};
use kv_core::access::{Need, Right};
use kv_core::id::NodeId;
use kv_core::shard::{Shard, hash_slot};
use kv_diagnostics::groups::relocate;
use kv_diagnostics::rebalance::remaining;
use kv_diagnostics::zones::{has_zones, pairs};
use kv_node::NodeHandle;
use kv_wire::group::{GroupReport, ShardReport};
use kv_wire::report::{Inspect, Inspection};
use kv_wire::sample::{LATENCY_BOUNDS_US, Sample};
use serde::Serialize;
use serde_json::json;

use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;
use crate::health::problems;
use crate::object::unexpected_answer;

/// The page polls this to learn whether its node is alive, and whether the costlier reports have changed.
pub async fn session(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    let unreachable = node.unreachable_nodes(&caller).await;
    Ok(HttpResponse::Ok().json(json!({
        "cluster": node.config.cluster.name,
        "node": node.config.node.id,
        "user": caller.name(),
        "epoch": node.ring.load().ring.epoch.to_string(),
        "has_zones": has_zones(&node.ring.load().ring),
        "databases": node.config.node.resp.databases,
        "database_zero": node.ring.load().buckets.database_zero().bucket(),
        "can_watch": caller.could(Need::All(Right::Watch)),
        "unreachable": unreachable,
    })))
}

pub async fn cluster(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    let (facts, backup) =
        tokio::join!(problems::gather(&node, &caller, problems::Asked::AllNodes), node.gateway.backup_age());
    let facts = facts?;
    let report = facts.cluster.as_ref().ok_or_else(unexpected_answer)?;
    let mut document = json!(report);
    document["epoch"] = report.epoch.to_string().into();
    document["problems"] = json!(problems::of_cluster(&node, &facts));
    document["backup"] = json!(backup);
    document["archives"] = json!(facts.archives());
    if let Some(change) = &report.change {
        document["change"]["descriptions"] = change.actions.iter().map(ToString::to_string).collect();
        let left = remaining(&change.stores, &node.cluster_stats().await);
        document["change"]["bytes_left"] = json!(left.map(|left| left.bytes));
        document["change"]["left_ms"] = json!(left.and_then(|left| left.millis));
    }
    Ok(HttpResponse::Ok().json(document))
}

#[derive(Serialize)]
struct Nodes {
    latency_bounds_us: &'static [u64],
    nodes: Vec<Sample>,
    transactional_buckets: Vec<GroupReport>,
    shards: Vec<ShardReport>,
    cordoned: Vec<NodeId>,
}

pub async fn nodes(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    caller.may(Need::All(Right::Watch))?;
    let (nodes, shards) = tokio::join!(node.samples(&caller), node.shard_reports());
    Ok(HttpResponse::Ok().json(Nodes {
        latency_bounds_us: &LATENCY_BOUNDS_US,
        nodes: nodes?,
        transactional_buckets: GroupReport::totals(&shards),
        shards,
        cordoned: node.impaired_nodes().into_iter().filter(|(_, state)| state.cordoned).map(|(id, _)| id).collect(),
    }))
}

pub async fn zones(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    caller.may(Need::All(Right::Watch))?;
    let reports = node.cluster_stats().await;
    Ok(HttpResponse::Ok().json(pairs(&node.ring.load().ring, &reports)))
}

pub async fn ring(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    let Inspection::Ring(report) = node.show(&caller, Inspect::Ring).await? else { return Err(unexpected_answer()) };
    let mut document = json!(report.ring);
    document["epoch"] = report.ring.epoch.to_string().into();
    Ok(HttpResponse::Ok().json(document))
}

pub async fn locate(backend: web::Data<Backend>, Authenticated(caller): Authenticated, query: Query) -> HttpResult {
    let (node, key) = (backend.with_node(NodeHandle::clone)?, query.key()?);
    node.config.node.limits.object.check_key(&key)?;
    let Inspection::Located(mut report) = node.show(&caller, Inspect::Locate(key.clone())).await? else {
        return Err(unexpected_answer());
    };
    let view = node.ring.load();
    let bucket = view.buckets.settings(&key.bucket);
    if bucket.transactions {
        relocate(&mut report, &view.ring, &key, bucket, &node.shard_routes(&key.bucket));
    }
    let mut document = json!(report);
    if view.buckets.is_sharded(&key.bucket) {
        document["slot"] = hash_slot(&key.name).into();
        document["shard"] = Shard::of_key(view.buckets.shards(&key.bucket), &key.name).index.into();
    }
    document["transactions"] = bucket.transactions.into();
    document["epoch"] = report.epoch.to_string().into();
    document["since"] = report.since.to_string().into();
    Ok(HttpResponse::Ok().json(document))
}
