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

use super::problems::{self, Problem};
use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;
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
    let Inspection::Cluster(mut report) = node.show(&caller, Inspect::Cluster).await? else {
        return Err(unexpected_answer());
    };
    let mut document = json!(report);
    document["epoch"] = report.epoch.to_string().into();
    let options = problems::cli_options(&node);
    let links = node.broken_links();
    kv_diagnostics::advice::drop_findings_of_running_nodes(&mut report, &links);
    let mut problems = Vec::from_iter(problems::of_outage(&node, &report, &links, &options));
    problems.extend(problems::of_cluster(&report, &options));
    if report.session.is_some_and(|session| session.connected) || links.is_running(report.asked) {
        problems.extend(problems::of_recovery(&node, &options).await);
    }
    let (backup, places) = tokio::join!(node.gateway.backup_age(), node.gateway.backup_places());
    let places = places.unwrap_or_default();
    problems.extend(problems::of_backups(&places, node.env.wall_ms(), &options));
    document["problems"] = json!(problems);
    document["backup"] = json!(backup);
    document["archives"] = json!(places.archives(node.env.wall_ms()));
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
    problems: Vec<Problem>,
}

pub async fn nodes(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    caller.may(Need::All(Right::Watch))?;
    let (nodes, shards) = tokio::join!(node.samples(&caller), node.shard_reports());
    let transactional_buckets = GroupReport::totals(&shards);
    let (nodes, options) = (nodes?, problems::cli_options(&node));
    let behind_bad_links = node.ranking().get(node.start.store).map_or(0, |own| own.bad_links.len());
    let are_all_up = nodes.len() + behind_bad_links >= node.ring.load().ring.members().len();
    let problems = nodes
        .iter()
        .flat_map(|sample| problems::of_node(sample, &options))
        .chain(problems::of_impairments(&node, &options))
        .chain(
            transactional_buckets.iter().filter_map(|group| problems::of_group(group, &shards, are_all_up, &options)),
        )
        .chain(problems::of_shards(&shards, &options))
        .chain(problems::of_resharding(&node, &shards, &options).await)
        .chain(problems::of_redundancy(&node, &nodes, &transactional_buckets, &shards, &options).await)
        .chain(problems::of_non_atomic_transactions(&node, &options))
        .chain(problems::of_internal_errors(&node))
        .collect();
    Ok(HttpResponse::Ok().json(Nodes {
        latency_bounds_us: &LATENCY_BOUNDS_US,
        nodes,
        transactional_buckets,
        shards,
        cordoned: node.impaired_nodes().into_iter().filter(|(_, state)| state.cordoned).map(|(id, _)| id).collect(),
        problems,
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
