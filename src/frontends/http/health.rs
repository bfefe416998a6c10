//! Liveness and readiness probes, for supervisors and load balancers.

mod outage;
pub mod problems;

use actix_web::http::header::RETRY_AFTER;
use actix_web::{HttpResponse, web};
use kv_node::NodeHandle;
use kv_wire::sample::Sample;
use serde_json::json;

use super::backend::Backend;
use super::cluster_health::Verdict;
use super::error::{HttpError, HttpResult};
use super::readiness::{Condition, Readiness, Recovery};

/// 503 if an event loop or a request is stuck, otherwise 200. HTTP workers have their own threads to answer on.
pub async fn live(backend: web::Data<Backend>) -> HttpResponse {
    // A starting node may block its first event loop while it reads its data directory.
    if let Ok(env) = backend.with_node(|node| node.env.clone()) {
        let stuck = env.watchdog().stuck().await;
        if !stuck.is_empty() {
            return HttpResponse::ServiceUnavailable().json(json!({ "live": false, "stuck": stuck }));
        }
    }
    HttpResponse::Ok().json(json!({ "live": true }))
}

/// 200 if clients should use this node, with its faults as `warnings`; otherwise 503 with them as `troubles`.
pub async fn ready(backend: web::Data<Backend>, readiness: web::Data<Readiness>) -> HttpResponse {
    let (node, sample) = match own_sample(&backend).await {
        Ok(found) => found,
        Err(error) => return verdict(vec![error.reason().into()], vec![]),
    };
    let own = Condition::of(&sample, &node);
    let mut impaired = node.impaired_nodes();
    impaired.retain(|id, _| *id == sample.status.node);
    let mut faults = backend.certificate_problems();
    faults.extend(problems::for_probe(sample, impaired, backend.is_open()).into_iter().map(|problem| problem.summary));
    faults.extend(own.link_faults());
    let recovery = readiness.recovery(&node).await;
    if recovery != Recovery::Complete {
        faults.push("the node is copying its data from the other replicas".into());
    }
    if readiness.is_starting(&own) {
        verdict(vec!["the node is connecting to its peers".into()], faults)
    } else if recovery == Recovery::Running || readiness.should_be_avoided(&node, &own).await {
        verdict(faults, vec![])
    } else {
        verdict(vec![], faults)
    }
}

/// 200 if this node and its peers are connected, up to date and healthy, so that a rolling restart may continue.
pub async fn cluster(backend: web::Data<Backend>, readiness: web::Data<Readiness>) -> HttpResponse {
    match own_sample(&backend).await {
        Ok((node, own)) => {
            let Verdict { troubles, warnings, .. } = readiness.cluster.verdict(&node, own).await;
            verdict(troubles, warnings)
        }
        Err(error) => verdict(vec![error.reason().into()], vec![]),
    }
}

async fn own_sample(backend: &Backend) -> HttpResult<(NodeHandle, Sample)> {
    let node = backend.with_node(NodeHandle::clone)?;
    let sample = node.own_sample().await.ok_or_else(HttpError::stopping)?;
    Ok((node, sample))
}

fn verdict(troubles: Vec<String>, warnings: Vec<String>) -> HttpResponse {
    let mut answer = if troubles.is_empty() { HttpResponse::Ok() } else { HttpResponse::ServiceUnavailable() };
    if !troubles.is_empty() {
        answer.insert_header((RETRY_AFTER, "1"));
    }
    answer.json(json!({ "ready": troubles.is_empty(), "troubles": troubles, "warnings": warnings }))
}
