//! What the node has counted, by Riak's names where Riak means the same, and all of it by the names that `kv-cli stats` shows.

use actix_web::http::header::ACCEPT;
use actix_web::{HttpRequest, HttpResponse, web};
use serde_json::{Map, Value, json};

use super::desk::Desk;
use super::refusal::Refusal;
use crate::core::access::{Need, Right};
use crate::node::NodeHandle;
use crate::node::access::Caller;
use crate::wire::report::{Inspect, Inspection, StatsReport, StatusReport};

/// The version of Riak KV whose interface this is. Clients look at it to know what they may ask.
const RIAK_VERSION: &str = "2.2.3";

/// Riak's name for what is counted here under another.
const SAME: [(&str, &str); 5] = [
    ("node_gets_total", "reads"),
    ("node_puts_total", "writes"),
    ("vnode_gets_total", "replica_fetches"),
    ("vnode_puts_total", "replica_stores"),
    ("read_repairs_total", "read_repairs"),
];

/// Answers with one JSON object; with line breaks for who accepts plain text.
pub async fn stats(desk: web::Data<Desk>, caller: Caller, request: HttpRequest) -> Result<HttpResponse, Refusal> {
    let accepts = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    // So Riak's clients ask on each new connection. Refused, they take the node for one without bucket types and streams.
    if accepts == "application/json" && !caller.could(Need::All(Right::Watch)) {
        return Ok(HttpResponse::Ok()
            .json(json!({ "riak_kv_version": RIAK_VERSION, "error": "figures take a grant of watch" })));
    }
    let node = desk.with(NodeHandle::clone)?;
    let (stats, status) = (node.show(&caller, Inspect::Stats).await?, node.show(&caller, Inspect::Status).await?);
    let (Inspection::Stats(stats), Inspection::Status(status)) = (stats, status) else {
        return Err(Refusal::stopping());
    };
    let figures = Value::Object(figures(stats, &status, node.ring.load().ring.partitions()));
    Ok(match accepts.starts_with("text/plain") {
        true => HttpResponse::Ok().content_type("text/plain").body(format!("{figures:#}\n")),
        false => HttpResponse::Ok().json(figures),
    })
}

fn figures(stats: StatsReport, status: &StatusReport, partitions: u32) -> Map<String, Value> {
    let name = |node| format!("node{node}");
    let others = |up: bool| status.peers.iter().filter(move |peer| peer.up || !up).map(|peer| name(peer.node));
    let members: Vec<String> = [name(status.node)].into_iter().chain(others(false)).collect();
    let mut figures: Map<String, Value> =
        stats.counters.into_iter().map(|(name, count)| (name, count.into())).collect();
    for (latency, report) in stats.latencies {
        for (quantile, us) in
            [("p50", report.p50_us), ("p95", report.p95_us), ("p99", report.p99_us), ("max", report.max_us)]
        {
            figures.insert(format!("{latency}_{quantile}_us"), us.into());
        }
    }
    for (riaks, own) in SAME {
        if let Some(count) = figures.get(own).cloned() {
            figures.insert(riaks.into(), count);
        }
    }
    figures.extend([
        ("riak_kv_version".into(), RIAK_VERSION.into()),
        ("kv_version".into(), status.version.clone().into()),
        ("nodename".into(), name(status.node).into()),
        ("connected_nodes".into(), json!(others(true).collect::<Vec<_>>())),
        ("ring_members".into(), json!(members)),
        ("ring_num_partitions".into(), partitions.into()),
        ("storage_backend".into(), status.engine.clone().into()),
        ("uptime_s".into(), status.uptime_s.into()),
    ]);
    figures
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::stats::Stats;

    #[test]
    fn riaks_names_stand_for_figures_that_there_are() {
        let counters = Stats::default().counters();
        for (riaks, own) in SAME {
            assert!(counters.iter().any(|(name, _)| name == own), "{riaks}: {own}");
        }
    }
}
