//! Lists the search indexes, and runs a query.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use futures_util::future::join_all;
use kv_core::key::Key;
use kv_core::request::Options;
use kv_node::NodeHandle;
use kv_redis::browse::Response;
use kv_wire::client::{ClientRequest, ClientResponse};
use serde_json::json;
use tokio::time::timeout;

use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;
use crate::object::unexpected_answer;
use crate::target::escape;

const ROWS: usize = 20;
const FIELDS_MAX: usize = 12;
const VALUE_BYTES_MAX: usize = 200;
const DEFINITIONS_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn indexes(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    let response = node.serve_request(&caller, ClientRequest::IndexReports, kv_redis::capabilities).await?;
    let ClientResponse::IndexReports(reports) = response else { return Err(unexpected_answer()) };
    // A bucket that does not answer has no report either, so only its own answer shows that it has no index.
    let view = node.ring.load_full();
    let groups = node.redis.groups.get()?;
    let unreported = view.buckets.groups().keys().filter(|name| reports.iter().all(|report| report.bucket != **name));
    let answers = join_all(unreported.map(async |name| {
        let definitions = timeout(DEFINITIONS_TIMEOUT, groups.indexes(name.as_bytes())).await;
        (name, matches!(definitions, Ok(Ok(definitions)) if definitions.is_empty()))
    }));
    let unanswered = answers.await.into_iter().filter(|(_, has_none)| !has_none).map(|(name, _)| name);
    Ok(HttpResponse::Ok().json(json!({ "indexes": reports, "unanswered": Vec::from_iter(unanswered) })))
}

pub async fn run(backend: web::Data<Backend>, Authenticated(caller): Authenticated, query: Query) -> HttpResult {
    let index = Key::new(query.require("bucket")?, query.require("index")?);
    let found = backend.key_client(&caller, index, Options::default())?.search(query.require("query")?, ROWS).await?;
    let (total, rows) = found.items().split_first().ok_or_else(unexpected_answer)?;
    let total: Option<u64> = String::from_utf8_lossy(&total.text()).parse().ok();
    let rows = rows.as_chunks().0.iter().map(|[name, fields]| {
        let (fields, _) = fields.items().as_chunks::<2>();
        let shown = Vec::from_iter(fields.iter().take(FIELDS_MAX).map(|pair| pair.each_ref().map(excerpt)));
        json!({ "name": escape(&name.text()), "fields": shown, "field_count": fields.len() })
    });
    Ok(HttpResponse::Ok().json(json!({ "total": total, "rows": Vec::from_iter(rows) })))
}

fn excerpt(value: &Response) -> String {
    let bytes = value.text();
    match str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0')) {
        Some(text) if text.len() > VALUE_BYTES_MAX => {
            format!("{}…", &text[..text.floor_char_boundary(VALUE_BYTES_MAX)])
        }
        Some(text) => text.into(),
        None => format!("({} bytes)", bytes.len()),
    }
}
