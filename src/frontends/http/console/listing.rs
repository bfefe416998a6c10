//! Lists buckets and keys for a limited time per request. Names and cursors are percent-encoded.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpResponse, web};
use kv_core::collection::Collection;
use kv_core::glob::Pattern;
use kv_node::NodeHandle;
use kv_node::runtime::env::now;
use kv_redis::collections::is_collection;
use kv_wire::list::{ListRequest, Listed};
use serde_json::json;

use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::{HttpError, HttpResult};
use crate::name_source::{BucketNames, NameSource};
use crate::target::escape;

const KEYS_MAX: usize = 200;
const KEYS_TIME: Duration = Duration::from_millis(500);
const PATTERN_BYTES_MAX: usize = 1024;
const BUCKETS_MAX: usize = 1000;
/// Large buckets have keys in every partition, so they are found first.
const BUCKETS_TIME: Duration = Duration::from_secs(1);

pub async fn buckets(backend: web::Data<Backend>, Authenticated(caller): Authenticated) -> HttpResult {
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

pub async fn keys(backend: web::Data<Backend>, Authenticated(caller): Authenticated, query: Query) -> HttpResult {
    let (node, with_details) = (backend.with_node(NodeHandle::clone)?, query.is_true("details"));
    let (bucket, pattern) = (query.require("bucket")?, pattern(&query)?);
    let prefix = query.get("prefix").or(pattern.as_ref().map(|pattern| pattern.prefix().clone())).unwrap_or_default();
    let list = async |request: &ListRequest| {
        let mut page = backend.list(&caller, request, None).await?;
        let Some(pattern) = pattern.clone() else { return Ok::<_, HttpError>(page) };
        let cost = page.keys.iter().map(|key| pattern.cost(&key.name)).sum();
        let filter = move || {
            page.keys.retain(|key| pattern.matches(&key.name));
            page
        };
        Ok(node.env.workers().compute(cost, filter).await)
    };
    let values = with_details && pattern.is_none();
    let mut request = ListRequest { bucket, prefix, cursor: query.get("cursor"), keys_max: 0, values };
    let (mut keys, mut details, until) = (vec![], vec![], now() + KEYS_TIME);
    loop {
        request.keys_max = (KEYS_MAX - keys.len()) as u32;
        let mut page = list(&request).await?;
        // A pattern may skip most of a bucket, so values are fetched only for the pages that have a match.
        if with_details && !values && !page.keys.is_empty() {
            page = list(&ListRequest { values: true, ..request.clone() }).await?;
        }
        keys.extend(page.keys.iter().map(|key| escape(&key.name)));
        details.extend(page.keys.iter().filter(|_| with_details).map(|key| describe(key, node.env.wall_ms())));
        request.cursor = page.next;
        if request.cursor.is_none() || keys.len() >= KEYS_MAX || now() >= until {
            return Ok(HttpResponse::Ok().json(json!({
                "keys": keys,
                "details": details,
                "cursor": request.cursor.map(|cursor| escape(&cursor)),
                "partitions_done": page.partitions_done,
                "partitions": page.partitions,
            })));
        }
    }
}

fn pattern(query: &Query) -> HttpResult<Option<Arc<Pattern>>> {
    match query.get("pattern") {
        Some(source) if source.len() > PATTERN_BYTES_MAX => {
            Err(HttpError::bad_request(format!("patterns are limited to {PATTERN_BYTES_MAX} bytes")))
        }
        source => Ok(source.map(|source| Arc::new(Pattern::new(&source)))),
    }
}

/// The type, size and TTL of the newest sibling. The root of a collection has them all.
fn describe(key: &Listed, now_ms: u64) -> Option<serde_json::Value> {
    let value = key.values.first()?;
    let (kind, size, expires_ms) = if is_collection(value) {
        let root = Collection::decode(&value.bytes, || None).ok()?;
        let size = if root.kind().is_blob() { root.bytes() } else { root.len() };
        (root.kind().name(), size, root.own_expiry(value.expires_ms))
    } else {
        ("string", value.bytes.len(), value.expires_ms)
    };
    let ttl_ms = expires_ms.map(|expires_ms| expires_ms.saturating_sub(now_ms));
    Some(json!({ "type": kind, "size": size, "ttl_ms": ttl_ms, "siblings": key.values.len() }))
}
