//! The report of `kv-cli top`, with percent-encoded bucket names and keys.

use actix_web::{HttpResponse, web};
use kv_core::key::Key;
use kv_diagnostics::workload::combine;
use kv_node::NodeHandle;

use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;
use crate::target::escape;

const ROWS: usize = 10;

pub async fn report(backend: web::Data<Backend>, Authenticated(caller): Authenticated, query: Query) -> HttpResult {
    let mut reports = backend.with_node(NodeHandle::clone)?.workload(&caller).await?;
    if let Some(node) = query.number("node")? {
        reports.nodes.retain(|report| u64::from(report.node.0) == node);
    }
    for report in &mut reports.nodes {
        let hot = report.keys.iter_mut().map(|(key, _)| key);
        for key in hot.chain(report.slowest.iter_mut().map(|slow| &mut slow.key)).flatten() {
            *key = Key::new(escape(&key.bucket), escape(&key.name));
        }
    }
    Ok(HttpResponse::Ok().json(combine(&reports, ROWS)))
}
