//! Lists the search indexes, and runs a query.

use actix_web::{HttpResponse, web};
use kv_core::key::Key;
use kv_core::request::Options;
use kv_node::NodeHandle;
use kv_redis::browse::Response;
use kv_wire::client::{ClientRequest, ClientResponse};
use serde_json::json;

use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpResult;
use crate::object::unexpected_answer;
use crate::target::escape;

const ROWS: usize = 20;
const FIELDS_MAX: usize = 12;
const VALUE_BYTES_MAX: usize = 200;

pub async fn indexes(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
    let node = backend.with_node(NodeHandle::clone)?;
    match node.serve_request(&caller, ClientRequest::IndexReports, kv_redis::capabilities).await? {
        ClientResponse::IndexReports(reports) => Ok(HttpResponse::Ok().json(reports)),
        _ => Err(unexpected_answer()),
    }
}

pub async fn run(backend: web::Data<Backend>, Authenticated(caller): Authenticated, query: Query) -> HttpResult {
    let index = Key::new(query.require("bucket")?, query.require("index")?);
    let found = backend.key_client(&caller, index, Options::default())?.search(query.require("query")?, ROWS).await?;
    let (total, rows) = found.items().split_first().ok_or_else(unexpected_answer)?;
    let total: Option<u64> = String::from_utf8_lossy(&total.text()).parse().ok();
    let rows = rows.as_chunks().0.iter().map(|[name, fields]| {
        let fields = fields.items().chunks(2).take(FIELDS_MAX).map(|pair| Vec::from_iter(pair.iter().map(excerpt)));
        json!({ "name": escape(&name.text()), "fields": Vec::from_iter(fields) })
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
