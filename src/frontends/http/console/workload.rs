//! The report of `kv-cli top`, with percent-encoded bucket names and keys.

use actix_web::{HttpResponse, web};
use futures_util::future::join_all;
use kv_core::access::{Need, Right};
use kv_core::key::Key;
use kv_diagnostics::workload::combine;
use kv_node::NodeHandle;
use serde_json::json;

use super::elements::cut;
use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;
use crate::target::escape;

const ROWS: usize = 10;
const SOURCE_BYTES_MAX: usize = 300;

pub async fn report(backend: web::Data<Backend>, Authenticated(caller): Authenticated, query: Query) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    let mut reports = node.workload(&caller).await?;
    if let Some(node) = query.number("node")? {
        reports.nodes.retain(|report| u64::from(report.node.0) == node);
    }
    for report in &mut reports.nodes {
        let hot = report.keys.iter_mut().map(|(key, _)| key);
        for key in hot.chain(report.slowest.iter_mut().map(|slow| &mut slow.key)).flatten() {
            *key = Key::new(escape(&key.bucket), escape(&key.name));
        }
    }
    let workload = combine(&reports, ROWS);
    let mut document = json!(workload);
    // `SCRIPT SHOW` needs the same permission.
    if caller.could(Need::All(Right::Admin)) {
        let sources =
            workload.slow_requests.iter().map(async |row| node.find_script(row.script.as_ref()?.as_bytes()).await);
        for (index, source) in join_all(sources).await.into_iter().enumerate() {
            document["slow_requests"][index]["source"] = source.map(|source| cut(&source, SOURCE_BYTES_MAX)).into();
        }
    }
    Ok(HttpResponse::Ok().json(document))
}
