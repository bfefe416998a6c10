//! Shows, writes and deletes one key. Bytes in JSON are percent-encoded.

use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_DISPOSITION, LINK};
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::collection::{AnyContents, Contents, GroupContents};
use kv_core::key::Key;
use kv_core::request::{Change, Condition, Failure, Lifetime, Value};
use kv_core::version::Context;
use kv_node::clients::access::Caller;
use kv_redis::collections::is_collection;
use serde_json::json;

use super::elements;
use super::query::Query;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::{HttpError, HttpResult};
use crate::metadata::Metadata;
use crate::object::{ObjectRequest, context, no_content, to_json, unexpected_answer};
use crate::parameters::Parameters;
use crate::read_result::{ReadResult, VCLOCK, encode, vtag};
use crate::target::{Form, escape};

/// How much of a value is shown. The page offers the whole as a download.
const PREVIEW_BYTES: usize = 64 << 10;
const PREVIEW_ELEMENTS: usize = 1000;
const PREVIEW_ELEMENT_BYTES: usize = 1024;

pub fn open<'r>(
    backend: &'r Backend,
    caller: &'r Caller,
    request: &'r HttpRequest,
    query: &Query,
) -> HttpResult<(ObjectRequest<'r>, Key)> {
    let (key, parameters) = (query.key()?, Parameters::parse(request.query_string())?);
    Ok((ObjectRequest::new(backend, caller, request.headers(), Form::New, parameters, &key.bucket)?, key))
}

/// All siblings with their metadata. A missing key has none. With `paged`, a lone collection has no rows.
pub async fn describe(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
) -> HttpResult {
    let (object, key) = open(&backend, &caller, &request, &query)?;
    let found = match query.is_true("paged") {
        true => fetch_paged(&object, key).await?,
        false => object.fetch_any(key, Some(preview_collection)).await?,
    };
    let now_ms = backend.with_node(|node| node.env.wall_ms())?;
    let mut values = vec![];
    for value in &found.values {
        let mut shown = match is_collection(value) {
            true => serde_json::Value::Object(serde_json::from_slice(&value.bytes).map_err(|_| unexpected_answer())?),
            false => preview_string(value, &found.key),
        };
        shown["written_ms"] = value.written_ms.into();
        shown["ttl_ms"] = value.expires_ms.map(|expires_ms| expires_ms.saturating_sub(now_ms)).into();
        values.push(shown);
    }
    Ok(HttpResponse::Ok().json(json!({
        "context": found.context.as_deref().map(encode),
        "values": values,
        "can_write": caller.could(Need::key(Right::Write, &found.key)),
    })))
}

/// Redis commands cannot address a sibling, so a collection that has siblings is read whole.
async fn fetch_paged(object: &ObjectRequest<'_>, key: Key) -> HttpResult<ReadResult> {
    let mut found = object.fetch_any(key.clone(), None).await?;
    if !found.values.iter().any(is_collection) {
        return Ok(found);
    }
    let client = object.backend.key_client(object.caller, key.clone(), object.parameters.read(object.n)?)?;
    if let [value] = &mut found.values[..]
        && let Some(summary) = elements::summary(client).await?
    {
        value.bytes = summary.to_string().into();
        return Ok(found);
    }
    object.fetch_any(key, Some(preview_collection)).await
}

fn preview_string(value: &Value, key: &Key) -> serde_json::Value {
    let headers = Metadata::decode(value.metadata.as_ref()).headers(Form::New, &key.bucket);
    // Every value has a link to its bucket, and other links follow a comma.
    let stored = headers.iter().filter(|(name, value)| name != LINK || value.as_bytes().contains(&b','));
    json!({
        "type": "string",
        "size": value.bytes.len(),
        "vtag": vtag(value),
        "headers": Vec::from_iter(stored.map(|(name, value)| [name.to_string(), escape(value.as_bytes())])),
        "data": escape(&value.bytes[..value.bytes.len().min(PREVIEW_BYTES)]),
    })
}

fn preview_collection(contents: AnyContents) -> Bytes {
    if let Some((module_type, blob)) = kv_module_types::of(&contents) {
        let text = module_type.display(blob).unwrap_or_else(|error| error.to_string().into());
        let text = elements::cut(&text, PREVIEW_BYTES);
        return json!({ "type": contents.kind().name(), "size": blob.len(), "text": text }).to_string().into();
    }
    let (size, rows) = match &contents {
        AnyContents::Plain(Contents::Hash(fields)) => table(fields, |(field, value)| vec![cell(field), cell(value)]),
        AnyContents::Plain(Contents::SortedSet(members)) => {
            table(members, |(member, score)| vec![cell(member), score.to_string()])
        }
        AnyContents::Plain(Contents::Set(elements) | Contents::List(elements)) => {
            table(elements, |element| vec![cell(element)])
        }
        AnyContents::ExpiringHash(fields) => table(fields, |(field, value, at_ms)| {
            vec![cell(field), cell(value), at_ms.map(|at_ms| at_ms.to_string()).unwrap_or_default()]
        }),
        AnyContents::Stream(stream) => {
            table(&stream.entries, |(id, words)| elements::entry_cells(id.to_string(), words, PREVIEW_ELEMENT_BYTES))
        }
        _ => (0, vec![]),
    };
    let mut shown = json!({ "type": contents.kind().name(), "size": size, "rows": rows, "groups": [] });
    if let AnyContents::Stream(stream) = &contents {
        shown["groups"] = table(&stream.groups, group_row).1.into();
    }
    shown.to_string().into()
}

fn group_row(GroupContents { name, last_id, consumers, .. }: &GroupContents) -> Vec<String> {
    let pending: usize = consumers.iter().map(|consumer| consumer.pending.len()).sum();
    vec![cell(name), last_id.to_string(), consumers.len().to_string(), pending.to_string()]
}

fn table<T>(elements: &[T], row: impl Fn(&T) -> Vec<String>) -> (usize, Vec<Vec<String>>) {
    (elements.len(), elements.iter().take(PREVIEW_ELEMENTS).map(row).collect())
}

fn cell(bytes: &[u8]) -> String {
    elements::cut(bytes, PREVIEW_ELEMENT_BYTES)
}

/// The string with the tag `vtag`, or else the key's collection as JSON. It is never served with its own content type.
pub async fn download(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
) -> HttpResult {
    let (object, key) = open(&backend, &caller, &request, &query)?;
    let (found, tag) = (object.fetch_any(key, Some(to_json)).await?, object.parameters.vtag.as_ref());
    let is_wanted = |value: &Value| tag.map_or(is_collection(value), |tag| vtag(value) == *tag);
    let value = found.values.into_iter().find(is_wanted).ok_or_else(HttpError::not_found)?;
    let mut response = HttpResponse::Ok();
    Ok(response
        .content_type("application/octet-stream")
        .insert_header((CONTENT_DISPOSITION, "attachment"))
        .body(value.bytes))
}

/// Without a causal context, the key must have no value. With `vtag`, this is an edit of that sibling: it keeps the
/// other metadata, and the TTL unless `ttl_ms` is given.
pub async fn write(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
    body: web::Payload,
) -> HttpResult {
    let (object, key) = open_for_change(&backend, &caller, &request, &query)?;
    let (sent, ttl_ms) = (Metadata::of(request.headers())?, query.number("ttl_ms")?);
    let value = backend.read_value(&key.bucket, request.headers(), body).await?;
    let (metadata, expires_ms) = match &object.parameters.vtag {
        None => (Some(sent.encode()), None),
        Some(tag) => {
            let Value { metadata, expires_ms, .. } = find_sibling(&object, &key, tag).await?;
            let retyped = Metadata::decode(metadata.as_ref()).with_type_of(sent);
            (retyped.map(|retyped| retyped.encode()).or(metadata), expires_ms)
        }
    };
    let lifetime = match ttl_ms {
        Some(0) => Lifetime::Unlimited,
        Some(ttl_ms) => Lifetime::Ms(ttl_ms),
        None => time_left(&backend, expires_ms)?,
    };
    change_as_shown(&object, key, Change::Put { value, metadata, lifetime }).await
}

/// Replaces the siblings with one of them, including its metadata and TTL.
pub async fn resolve(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
) -> HttpResult {
    let (object, key) = open_for_change(&backend, &caller, &request, &query)?;
    let tag = object.parameters.vtag.as_ref().ok_or_else(|| HttpError::bad_request("vtag is required"))?;
    let Value { bytes, metadata, expires_ms, .. } = find_sibling(&object, &key, tag).await?;
    let lifetime = time_left(&backend, expires_ms)?;
    change_as_shown(&object, key, Change::Put { value: bytes, metadata, lifetime }).await
}

pub async fn delete(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
) -> HttpResult {
    let (object, key) = open_for_change(&backend, &caller, &request, &query)?;
    required_context(&object)?;
    change_as_shown(&object, key, Change::Delete).await
}

/// The result of a conditional change reveals something about the value, so it needs both permissions.
pub fn open_for_change<'r>(
    backend: &'r Backend,
    caller: &'r Caller,
    request: &'r HttpRequest,
    query: &Query,
) -> HttpResult<(ObjectRequest<'r>, Key)> {
    let (object, key) = open(backend, caller, request, query)?;
    caller.may(Need::key(Right::Write, &key))?;
    caller.may(Need::key(Right::Read, &key))?;
    Ok((object, key))
}

fn required_context(object: &ObjectRequest) -> HttpResult<Bytes> {
    context(object.headers, &VCLOCK)?.ok_or_else(|| HttpError::bad_request("the X-Riak-Vclock header is required"))
}

/// Expiry gives a key no new version, so only this read keeps an edit from recreating an expired value.
async fn find_sibling(object: &ObjectRequest<'_>, key: &Key, tag: &str) -> HttpResult<Value> {
    let decode = |context: &Bytes| Context::decode(context, key).map_err(|bad| Failure::BadContext(bad.to_string()));
    let shown = decode(&required_context(object)?)?;
    let found = object.fetch_any(key.clone(), None).await?;
    // An older version can have the same tag and another TTL.
    if !found.context.as_ref().map(decode).transpose()?.is_some_and(|context| context.dominates(&shown)) {
        return Err(key_changed());
    }
    found.values.into_iter().find(|value| !is_collection(value) && vtag(value) == tag).ok_or_else(key_changed)
}

/// `Lifetime::Same` would give no TTL to a value that expires before the change runs.
fn time_left(backend: &Backend, expires_ms: Option<u64>) -> HttpResult<Lifetime> {
    let now_ms = backend.with_node(|node| node.env.wall_ms())?;
    Ok(expires_ms.map_or(Lifetime::Unlimited, |at_ms| Lifetime::Ms(at_ms.saturating_sub(now_ms).max(1))))
}

/// A compare-and-set with the request's causal context. Without one, the key must have no value.
async fn change_as_shown(object: &ObjectRequest<'_>, key: Key, change: Change) -> HttpResult {
    let condition = match context(object.headers, &VCLOCK)? {
        Some(shown) => Condition::Unchanged { since: Some(shown) },
        None => Condition::Absent,
    };
    let options = object.parameters.write(&object.bucket, object.n)?;
    match object.change_once(key, condition, change, options).await?.done {
        true => Ok(no_content().finish()),
        false => Err(key_changed()),
    }
}

fn key_changed() -> HttpError {
    HttpError::new(StatusCode::CONFLICT, "The key has changed or expired since it was read; nothing was written.")
}
