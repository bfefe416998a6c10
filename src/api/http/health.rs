//! Whether the node lives, and whether requests should be sent to it: for whoever starts nodes and shares out load among them.

use std::collections::BTreeSet;

use actix_web::http::header::RETRY_AFTER;
use actix_web::{HttpResponse, web};
use serde_json::json;

use super::desk::Desk;
use crate::core::id::NodeId;
use crate::core::ring::Ring;
use crate::node::NodeHandle;
use crate::wire::report::Inspection;

/// 503 if an event loop is stuck, otherwise 200. HTTP workers have their own threads, so they can still answer.
pub async fn live(desk: web::Data<Desk>) -> HttpResponse {
    // A node that is starting may block its first loop for as long as it takes to read its store.
    if let Ok(env) = desk.with(|node| node.env.clone()) {
        let stuck = env.watchdog().stuck_loops().await;
        if !stuck.is_empty() {
            return HttpResponse::ServiceUnavailable().json(json!({ "live": false, "stuck": stuck }));
        }
    }
    HttpResponse::Ok().json(json!({ "live": true }))
}

/// 200 while the node serves, its disk takes writes, and it reaches a majority of the owners of each partition; otherwise 503, and why.
pub async fn ready(desk: web::Data<Desk>) -> HttpResponse {
    let troubles = troubles(&desk).await;
    let mut answer = if troubles.is_empty() { HttpResponse::Ok() } else { HttpResponse::ServiceUnavailable() };
    if !troubles.is_empty() {
        answer.insert_header((RETRY_AFTER, "1"));
    }
    answer.json(json!({ "ready": troubles.is_empty(), "troubles": troubles }))
}

async fn troubles(desk: &Desk) -> Vec<String> {
    let node = match desk.with(NodeHandle::clone) {
        Ok(node) => node,
        Err(refusal) => return vec![refusal.reason().into()],
    };
    let Some(Inspection::Status(status)) = node.own_status().await else {
        return vec!["the node is stopping".into()];
    };
    let up = status.peers.iter().filter(|peer| peer.up).map(|peer| peer.node);
    let lacking = without_majority(&node.ring.load().ring, &up.chain([status.node]).collect());
    let lacking = (lacking > 0).then(|| format!("{lacking} partitions lack a majority of their owners"));
    // Anybody may ask, and a reason names files.
    let why = status.read_only.map(|why| if desk.is_locked() { "`kv-cli status` says why".into() } else { why });
    let read_only = why.map(|why| format!("not all writes are taken: {why}"));
    read_only.into_iter().chain(lacking).collect()
}

/// Partitions of which no majority of the owners is among `reached`.
fn without_majority(ring: &Ring, reached: &BTreeSet<NodeId>) -> usize {
    let is_reached = |owner: &&u16| reached.contains(&ring.members()[**owner as usize].node);
    let lacks = |owners: &[u16]| 2 * owners.iter().filter(is_reached).count() <= owners.len();
    ring.slices().iter().filter(|slice| lacks(&slice.owners)).count()
}
