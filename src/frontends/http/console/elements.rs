//! Pages through a collection and changes its elements, with Redis commands.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::collection::Kind;
use kv_core::request::Options;
use kv_core::sort::ColdSort;
use kv_redis::browse::{KeyClient, Response};
use rand::{Rng, TryRngCore};
use serde::Serialize;
use serde_json::json;

use super::query::Query;
use super::values::open;
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::{HttpError, HttpResult};
use crate::object::{no_content, unexpected_answer};
use crate::target::escape;

const PAGE_LEN: usize = 100;
const DISPLAYED_BLOB_BYTES_MAX: u64 = 4 << 20;
const GROUPS_MAX: usize = 1000;
const CELL_BYTES_MAX: usize = 8 << 10;

// The scripts get an element's name or index, the value that the page shows, and the new value. They return 0 if the
// element has changed.
const SET_FIELD: &str = "
    if redis.call('HGET', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end
    local at = redis.pcall('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, ARGV[1])[1] or 0
    redis.call('HSET', KEYS[1], ARGV[1], ARGV[3])
    if at > 0 then redis.call('HPEXPIREAT', KEYS[1], at, 'FIELDS', 1, ARGV[1]) end
    return 1";
const SET_SCORE: &str = "
    if redis.call('ZSCORE', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end
    local result = redis.pcall('ZADD', KEYS[1], ARGV[3], ARGV[1])
    return result == 0 and 1 or result";
const SET_INDEX: &str = "
    if redis.call('LINDEX', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end
    return redis.call('LSET', KEYS[1], ARGV[1], ARGV[3])";
/// Redis removes only by value, so the element first gets a unique one.
const REMOVE_INDEX: &str = "#!lua flags=allow-oom
    if redis.call('LINDEX', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end
    redis.call('LSET', KEYS[1], ARGV[1], ARGV[3])
    return redis.call('LREM', KEYS[1], 1, ARGV[3])";

#[derive(Serialize)]
struct Row {
    cells: Vec<String>,
    /// The number of cells before the first one that is cut.
    whole: usize,
}

impl Row {
    fn new(cells: &[Bytes]) -> Row {
        let whole = cells.iter().take_while(|cell| cell.len() <= CELL_BYTES_MAX).count();
        Row { cells: cells.iter().map(|bytes| cut(bytes, CELL_BYTES_MAX)).collect(), whole }
    }
}

/// Percent-encodes the start of `bytes`, without splitting a UTF-8 character.
pub fn cut(bytes: &[u8], bytes_max: usize) -> String {
    if bytes.len() <= bytes_max {
        return escape(bytes);
    }
    let end = (bytes_max - 3..=bytes_max).rfind(|end| bytes[*end] & 0xc0 != 0x80).unwrap_or(bytes_max);
    escape(&[&bytes[..end], "…".as_bytes()].concat())
}

fn kind_named(name: &[u8]) -> Option<Kind> {
    let kinds = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream];
    kinds.into_iter().find(|kind| kind.name().as_bytes() == name)
}

fn requested_kind(query: &Query) -> HttpResult<Kind> {
    kind_named(&query.require("type")?)
        .ok_or_else(|| HttpError::bad_request("type must be hash, set, zset, list or stream"))
}

fn word(number: usize) -> Bytes {
    number.to_string().into()
}

fn number(response: &Response) -> HttpResult<u64> {
    String::from_utf8_lossy(&response.text()).parse().map_err(|_| unexpected_answer())
}

fn texts(response: &Response) -> Vec<Bytes> {
    response.items().iter().map(Response::text).collect()
}

/// A collection's type, size and consumer groups, without elements. `None` if the key should be read whole.
pub async fn summary(mut client: KeyClient) -> HttpResult<Option<serde_json::Value>> {
    let name = client.call("type", &[]).await?.text();
    if let Some(module_type) = str::from_utf8(&name).ok().and_then(kv_module_types::named) {
        let size = number(&client.call("memory|usage", &[]).await?)?;
        let summary = json!({ "type": module_type.kind().name(), "size": size, "text": "" });
        return Ok((size > DISPLAYED_BLOB_BYTES_MAX).then_some(summary));
    }
    let Some(kind) = kind_named(&name) else { return Ok(None) };
    let command = match kind {
        Kind::Hash => "hlen",
        Kind::Set => "scard",
        Kind::SortedSet => "zcard",
        Kind::List => "llen",
        Kind::Stream => "xlen",
        _ => return Ok(None),
    };
    let size = number(&client.call(command, &[]).await?)?;
    let mut groups = vec![];
    if kind == Kind::Stream {
        for group in client.call("xinfo|groups", &[]).await?.items().iter().take(GROUPS_MAX).map(texts) {
            let field = |name| group.as_chunks().0.iter().find_map(|[known, value]| (*known == name).then_some(value));
            let fields = ["name", "last-delivered-id", "consumers", "pending"];
            groups.push(Row::new(&fields.map(|name| field(name).cloned().unwrap_or_default())).cells);
        }
    }
    Ok(Some(json!({ "type": kind.name(), "size": size, "rows": [], "groups": groups })))
}

/// The rows, and the cursor of the next page.
type Page = (Vec<Vec<Bytes>>, Option<Bytes>);

pub async fn page(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
) -> HttpResult {
    let (object, key) = open(&backend, &caller, &request, &query)?;
    caller.may(Need::key(Right::Read, &key))?;
    let client = backend.key_client(&caller, key, object.parameters.read(object.n)?)?;
    let (rows, cursor) = match requested_kind(&query)? {
        kind @ (Kind::Hash | Kind::Set) => scan(client, kind, query.get("cursor").unwrap_or(word(0))).await?,
        kind @ (Kind::SortedSet | Kind::List) => {
            range(client, kind, query.number("cursor")?.unwrap_or(0) as usize).await?
        }
        _ => entries(client, query.get("cursor").unwrap_or("-".into())).await?,
    };
    let rows = Vec::from_iter(rows.iter().map(|cells| Row::new(cells)));
    Ok(HttpResponse::Ok().json(json!({ "rows": rows, "cursor": cursor.map(|cursor| escape(&cursor)) })))
}

async fn scan(mut client: KeyClient, kind: Kind, cursor: Bytes) -> HttpResult<Page> {
    let (command, width) = if kind == Kind::Hash { ("hscan", 2) } else { ("sscan", 1) };
    let response = client.call(command, &[cursor, "COUNT".into(), word(PAGE_LEN)]).await?;
    let [next, found] = response.items() else { return Err(unexpected_answer()) };
    let mut rows = Vec::from_iter(texts(found).chunks(width).map(<[Bytes]>::to_vec));
    rows.cold_sort();
    if kind == Kind::Hash && !rows.is_empty() {
        let fields = ["FIELDS".into(), word(rows.len())].into_iter().chain(rows.iter().map(|row| row[0].clone()));
        let times = texts(&client.call("hpexpiretime", &Vec::from_iter(fields)).await?);
        rows.iter_mut()
            .zip(times)
            .filter(|(_, at_ms)| !at_ms.starts_with(b"-"))
            .for_each(|(row, at_ms)| row.push(at_ms));
    }
    Ok((rows, Some(next.text()).filter(|next| next != "0")))
}

/// Reads one element more than a page, to learn whether another page follows.
async fn range(mut client: KeyClient, kind: Kind, start: usize) -> HttpResult<Page> {
    let end = word(start.saturating_add(PAGE_LEN));
    let mut rows = if kind == Kind::List {
        let elements = texts(&client.call("lrange", &[word(start), end.clone()]).await?);
        Vec::from_iter(elements.into_iter().zip(start..).map(|(element, index)| vec![word(index), element]))
    } else {
        let members = texts(&client.call("zrange", &[word(start), end.clone(), "WITHSCORES".into()]).await?);
        members.chunks(2).map(<[Bytes]>::to_vec).collect()
    };
    let next = (rows.len() > PAGE_LEN).then_some(end);
    rows.truncate(PAGE_LEN);
    Ok((rows, next))
}

async fn entries(mut client: KeyClient, start: Bytes) -> HttpResult<Page> {
    let mut rows = vec![];
    for entry in client.call("xrange", &[start, "+".into(), "COUNT".into(), word(PAGE_LEN + 1)]).await?.items() {
        let [id, fields] = entry.items() else { return Err(unexpected_answer()) };
        let pairs = Vec::from_iter(texts(fields).chunks(2).map(|pair| pair.join(&b": "[..])));
        rows.push(vec![id.text(), pairs.join(&b", "[..]).into()]);
    }
    let next = rows.get(PAGE_LEN).map(|row| row[0].clone());
    rows.truncate(PAGE_LEN);
    Ok((rows, next))
}

/// The body is a form with the element's `name`, its `old` value and its new `value`.
pub async fn change(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
    body: web::Payload,
) -> HttpResult {
    let (object, key) = open(&backend, &caller, &request, &query)?;
    caller.may(Need::key(Right::Write, &key))?;
    caller.may(Need::key(Right::Read, &key))?;
    let (kind, action) = (requested_kind(&query)?, query.require("action")?);
    let body = backend.read_body(request.headers(), body).await?;
    let form = Query::parse(str::from_utf8(&body).map_err(|_| HttpError::bad_request("the body must be a form"))?)?;
    let [name, old, value] = ["name", "old", "value"].map(|field| form.get(field).unwrap_or_default());
    let Options { r, pr, .. } = object.parameters.read(object.n)?;
    let options = Options { r, pr, ..object.parameters.write(&object.bucket, object.n)? };
    let mut client = backend.key_client(&caller, key, options)?;
    let response = match (&action[..], kind) {
        (b"add", Kind::Hash) => client.call("hsetnx", &[name, value]).await,
        (b"add", Kind::Set) => client.call("sadd", &[name]).await,
        (b"add", Kind::SortedSet) => client.call("zadd", &["NX".into(), value, name]).await,
        (b"add", Kind::List) => client.call("rpush", &[value]).await,
        (b"add", Kind::Stream) => client.call("xadd", &["*".into(), name, value]).await,
        (b"edit", Kind::Hash) => client.eval(SET_FIELD, &[name, old, value]).await,
        (b"edit", Kind::SortedSet) => client.eval(SET_SCORE, &[name, old, value]).await,
        (b"edit", Kind::List) => client.eval(SET_INDEX, &[name, old, value]).await,
        (b"remove", Kind::Hash) => client.call("hdel", &[name]).await,
        (b"remove", Kind::Set) => client.call("srem", &[name]).await,
        (b"remove", Kind::SortedSet) => client.call("zrem", &[name]).await,
        (b"remove", Kind::List) => client.eval(REMOVE_INDEX, &[name, old, unique_value()]).await,
        (b"remove", Kind::Stream) => client.call("xdel", &[name]).await,
        _ => return Err(HttpError::bad_request("action must be add, remove or, for a hash, zset or list, edit")),
    };
    if response?.text() != "0" {
        return Ok(no_content().finish());
    }
    let reason = if action == "add" { "exists already" } else { "has changed since it was read" };
    Err(HttpError::new(StatusCode::CONFLICT, format!("the element {reason}; nothing was written, reload the key")))
}

fn unique_value() -> Bytes {
    Bytes::copy_from_slice(&rand::rngs::OsRng.unwrap_err().random::<[u8; 16]>())
}
