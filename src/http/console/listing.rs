//! Lists buckets and keys for a limited time per request. Names and cursors are percent-encoded.

use std::collections::BTreeSet;
use std::time::Duration;

use actix_web::{HttpResponse, web};
use kv_node::env::now;
use kv_wire::list::ListRequest;
use serde_json::json;

use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::HttpError;
use crate::name_source::{BucketNames, NameSource};
use crate::target::escape;

const KEYS_MAX: usize = 200;
const KEYS_TIME: Duration = Duration::from_millis(500);
const BUCKETS_MAX: usize = 1000;
/// Large buckets have keys in every partition, so they are found first.
const BUCKETS_TIME: Duration = Duration::from_secs(1);

pub async fn buckets(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
) -> Result<HttpResponse, HttpError> {
    let (mut source, until) = (BucketNames::new(backend, caller, None, None), now() + BUCKETS_TIME);
    let mut names = BTreeSet::new();
    let is_complete = loop {
        let Some(page) = source.next_page().await? else { break true };
        names.extend(page.iter().map(|name| escape(name)));
        if names.len() >= BUCKETS_MAX || now() >= until {
            break false;
        }
    };
    Ok(HttpResponse::Ok().json(json!({ "buckets": names, "complete": is_complete })))
}

pub async fn keys(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
) -> Result<HttpResponse, HttpError> {
    let (bucket, prefix) = (query.require("bucket")?, query.get("prefix").unwrap_or_default());
    let mut request = ListRequest { bucket, prefix, cursor: query.get("cursor"), keys_max: 0, values: false };
    let (mut keys, until) = (vec![], now() + KEYS_TIME);
    loop {
        request.keys_max = (KEYS_MAX - keys.len()) as u32;
        let page = backend.list(&caller, &request, None).await?;
        keys.extend(page.keys.iter().map(|key| escape(&key.name)));
        request.cursor = page.next;
        if request.cursor.is_none() || keys.len() >= KEYS_MAX || now() >= until {
            return Ok(HttpResponse::Ok().json(json!({
                "keys": keys,
                "cursor": request.cursor.map(|cursor| escape(&cursor)),
                "partitions_done": page.partitions_done,
                "partitions": page.partitions,
            })));
        }
    }
}
