//! `GET /stats`: the counters of `kv-cli stats`, plus Riak's names for those that Riak also has.

use actix_web::http::header::ACCEPT;
use actix_web::{HttpRequest, HttpResponse, web};
use kv_core::access::{Need, Right};
use kv_node::NodeHandle;
use kv_wire::report::{FlatStats, Inspect, Inspection, StatusReport};
use serde_json::{Map, Value, json};

use super::backend::Backend;
use super::error::{HttpError, HttpResult};
use crate::auth::Authenticated;

/// The Riak KV version to report. Clients use it for feature detection.
const RIAK_VERSION: &str = "2.2.3";

/// Riak's name for a counter, and ours.
const RIAK_ALIASES: [(&str, &str); 5] = [
    ("node_gets_total", "reads"),
    ("node_puts_total", "writes"),
    ("vnode_gets_total", "replica_fetches"),
    ("vnode_puts_total", "replica_stores"),
    ("read_repairs_total", "read_repairs"),
];

/// Returns one JSON object, pretty-printed if the client asks for plain text.
pub async fn stats(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    request: HttpRequest,
) -> HttpResult {
    let accepts = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    // Riak clients probe this on each connection. On an error they disable bucket types and streaming.
    if accepts == "application/json" && !caller.could(Need::All(Right::Watch)) {
        return Ok(HttpResponse::Ok()
            .json(json!({ "riak_kv_version": RIAK_VERSION, "error": "statistics require the watch permission" })));
    }
    let node = backend.with_node(NodeHandle::clone)?;
    let (stats, status) = (node.show(&caller, Inspect::Stats).await?, node.show(&caller, Inspect::Status).await?);
    let (Inspection::Stats(stats), Inspection::Status(status)) = (stats, status) else {
        return Err(HttpError::stopping());
    };
    let fields = Value::Object(fields(stats.into(), &status, node.ring.load().ring.partitions()));
    Ok(match accepts.starts_with("text/plain") {
        true => HttpResponse::Ok().content_type("text/plain").body(format!("{fields:#}\n")),
        false => HttpResponse::Ok().json(fields),
    })
}

fn fields(stats: FlatStats, status: &StatusReport, partitions: u32) -> Map<String, Value> {
    let name = |node| format!("node{node}");
    let others = |up: bool| status.peers.iter().filter(move |peer| peer.up || !up).map(|peer| name(peer.node));
    let members: Vec<String> = [name(status.node)].into_iter().chain(others(false)).collect();
    let mut fields: Map<String, Value> = stats.counters.into_iter().map(|(name, count)| (name, count.into())).collect();
    for (latency, report) in stats.latencies {
        for (quantile, us) in
            [("p50", report.p50_us), ("p95", report.p95_us), ("p99", report.p99_us), ("max", report.max_us)]
        {
            fields.insert(format!("{latency}_{quantile}_us"), us.into());
        }
    }
    for (alias, own) in RIAK_ALIASES {
        if let Some(count) = fields.get(own).cloned() {
            fields.insert(alias.into(), count);
        }
    }
    fields.extend([
        ("riak_kv_version".into(), RIAK_VERSION.into()),
        ("kv_version".into(), status.version.clone().into()),
        ("nodename".into(), name(status.node).into()),
        ("connected_nodes".into(), json!(others(true).collect::<Vec<_>>())),
        ("ring_members".into(), json!(members)),
        ("ring_num_partitions".into(), partitions.into()),
        ("storage_backend".into(), status.engine.clone().into()),
        ("uptime_s".into(), status.uptime_s.into()),
    ]);
    fields
}

#[cfg(test)]
mod tests {
    use kv_node::stats::Stats;

    use super::*;

    #[test]
    fn every_alias_names_a_counter() {
        let counters = Stats::default().counters();
        for (alias, own) in RIAK_ALIASES {
            assert!(counters.iter().any(|(name, _)| name == own), "{alias}: {own}");
        }
    }
}
