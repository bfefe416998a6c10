//! Liveness and readiness probes, for supervisors and load balancers.

use std::collections::BTreeSet;

use actix_web::http::header::RETRY_AFTER;
use actix_web::{HttpResponse, web};
use serde_json::json;

use super::backend::Backend;
use crate::core::id::NodeId;
use crate::core::ring::Ring;
use crate::node::NodeHandle;
use crate::wire::report::Inspection;

/// 503 if an event loop is stuck, otherwise 200. HTTP workers have their own threads, so they can still answer.
pub async fn live(backend: web::Data<Backend>) -> HttpResponse {
    // A starting node may block its first event loop while it reads its data directory.
    if let Ok(env) = backend.with_node(|node| node.env.clone()) {
        let stuck = env.watchdog().stuck_loops().await;
        if !stuck.is_empty() {
            return HttpResponse::ServiceUnavailable().json(json!({ "live": false, "stuck": stuck }));
        }
    }
    HttpResponse::Ok().json(json!({ "live": true }))
}

/// 200 if the node is ready, has valid certificates, accepts writes and reaches a majority of each partition's
/// primaries; otherwise 503 with the reasons.
pub async fn ready(backend: web::Data<Backend>) -> HttpResponse {
    let troubles = [backend.certificate_problems(), troubles(&backend).await].concat();
    let mut answer = if troubles.is_empty() { HttpResponse::Ok() } else { HttpResponse::ServiceUnavailable() };
    if !troubles.is_empty() {
        answer.insert_header((RETRY_AFTER, "1"));
    }
    answer.json(json!({ "ready": troubles.is_empty(), "troubles": troubles }))
}

async fn troubles(backend: &Backend) -> Vec<String> {
    let node = match backend.with_node(NodeHandle::clone) {
        Ok(node) => node,
        Err(error) => return vec![error.reason().into()],
    };
    let Some(Inspection::Status(status)) = node.own_status().await else {
        return vec!["the node is stopping".into()];
    };
    let up = status.peers.iter().filter(|peer| peer.up).map(|peer| peer.node);
    let lacking = without_majority(&node.ring.load().ring, &up.chain([status.node]).collect());
    let lacking = (lacking > 0).then(|| format!("{lacking} partitions lack a majority of their primaries"));
    // This endpoint is unauthenticated, and the reason can contain file paths.
    let why =
        status.read_only.map(|why| if backend.is_locked() { "run `kv-cli status` for the reason".into() } else { why });
    let read_only = why.map(|why| format!("some writes are refused: {why}"));
    read_only.into_iter().chain(lacking).collect()
}

/// Counts the partitions without a majority of their primaries in `reached`.
fn without_majority(ring: &Ring, reached: &BTreeSet<NodeId>) -> usize {
    let is_reached = |owner: &&u16| reached.contains(&ring.members()[**owner as usize].node);
    let lacks = |owners: &[u16]| 2 * owners.iter().filter(is_reached).count() <= owners.len();
    ring.slices().iter().filter(|slice| lacks(&slice.owners)).count()
}
