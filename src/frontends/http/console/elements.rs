//! Pages through a collection and changes its elements, with Redis commands.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use bytes::Bytes;
use kv_core::access::{Need, Right};
use kv_core::collection::Kind;
use kv_core::request::{Options, bucket_full};
use kv_core::sort::ColdSort;
use kv_node::redis::script_cache::sha1_hex;
use kv_redis::browse::{KeyClient, Response};
use serde::Serialize;
use serde_json::json;

use super::query::Query;
use super::values::{open, open_for_change};
use crate::auth::Authenticated;
use crate::backend::Backend;
use crate::error::{HttpError, HttpResult};
use crate::object::{no_content, unexpected_answer};
use crate::target::escape;

const PAGE_LEN: usize = 100;
const DISPLAYED_BLOB_BYTES_MAX: u64 = 4 << 20;
const GROUPS_MAX: usize = 1000;
const CELL_BYTES_MAX: usize = 8 << 10;
/// What a field of a stream entry costs besides its bytes, so that empty fields count towards the limit too.
const FIELD_OVERHEAD_BYTES: usize = 16;

const CHANGE: &str = include_str!("change_element.lua");
/// A full bucket accepts removals.
const REMOVAL: &str = concat!("#!lua flags=allow-oom\n", include_str!("change_element.lua"));

#[derive(Serialize)]
struct Row {
    cells: Vec<String>,
    /// The number of cells before the first one that is cut.
    whole: usize,
    /// The condition of an edit or a removal.
    digest: String,
}

impl Row {
    fn new(cells: &[Bytes], digest: String) -> Row {
        let whole = cells.iter().take_while(|cell| cell.len() <= CELL_BYTES_MAX).count();
        Row { cells: cells.iter().map(|bytes| cut(bytes, CELL_BYTES_MAX)).collect(), whole, digest }
    }

    fn of(cells: &[Bytes]) -> Row {
        Row::new(cells, digest(cells))
    }
}

/// `change_element.lua` computes the same. Unlike the cells, it also identifies an element that is cut.
fn digest(cells: &[Bytes]) -> String {
    cells.iter().fold(String::new(), |digest, cell| sha1_hex((digest + &sha1_hex(cell)).as_bytes()))
}

/// A stream entry's ID and number of fields, and then the names and values that start within `bytes_max`.
pub fn entry_cells(id: String, words: &[Bytes], bytes_max: usize) -> Vec<String> {
    let (fields, _) = words.as_chunks::<2>();
    let mut cells = vec![id, fields.len().to_string()];
    let mut bytes = 0;
    for [name, value] in fields {
        if bytes >= bytes_max {
            break;
        }
        cells.extend([cut(name, bytes_max), cut(value, bytes_max)]);
        bytes += name.len() + value.len() + FIELD_OVERHEAD_BYTES;
    }
    cells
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
            groups.push(fields.map(|name| field(name).map_or(String::new(), |value| cut(value, CELL_BYTES_MAX))));
        }
    }
    Ok(Some(json!({ "type": kind.name(), "size": size, "rows": [], "groups": groups })))
}

/// The rows, and the cursor of the next page.
type Page = (Vec<Row>, Option<Bytes>);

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
        kind @ (Kind::SortedSet | Kind::List) => range(client, kind, first_index(&query)?).await?,
        _ => entries(client, query.get("cursor").unwrap_or("-".into())).await?,
    };
    Ok(HttpResponse::Ok().json(json!({ "rows": rows, "cursor": cursor.map(|cursor| escape(&cursor)) })))
}

fn first_index(query: &Query) -> HttpResult<usize> {
    Ok(query.number("cursor")?.unwrap_or(0).min(u32::MAX.into()) as usize)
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
    Ok((rows.iter().map(|cells| Row::of(cells)).collect(), Some(next.text()).filter(|next| next != "0")))
}

/// Reads one element more than a page, to learn whether another page follows.
async fn range(mut client: KeyClient, kind: Kind, start: usize) -> HttpResult<Page> {
    let end = word(start + PAGE_LEN);
    let mut rows = if kind == Kind::List {
        let elements = texts(&client.call("lrange", &[word(start), end.clone()]).await?);
        let of_page = digest(&elements);
        let row = |(element, index)| Row::new(&[word(index), element], of_page.clone());
        Vec::from_iter(elements.into_iter().zip(start..).map(row))
    } else {
        let members = texts(&client.call("zrange", &[word(start), end.clone(), "WITHSCORES".into()]).await?);
        members.chunks(2).map(Row::of).collect()
    };
    let next = (rows.len() > PAGE_LEN).then_some(end);
    rows.truncate(PAGE_LEN);
    Ok((rows, next))
}

async fn entries(mut client: KeyClient, start: Bytes) -> HttpResult<Page> {
    let mut rows = vec![];
    for entry in client.call("xrange", &[start, "+".into(), "COUNT".into(), word(PAGE_LEN + 1)]).await?.items() {
        let [id, fields] = entry.items() else { return Err(unexpected_answer()) };
        if rows.len() == PAGE_LEN {
            return Ok((rows, Some(id.text())));
        }
        let words = texts(fields);
        let cells = entry_cells(escape(&id.text()), &words, CELL_BYTES_MAX);
        rows.push(Row { cells, whole: 1, digest: digest(&[vec![id.text()], words].concat()) });
    }
    Ok((rows, None))
}

/// The body is a form with the element's `name` or index, its new `value`, and the `digest` of its row. For a list, the
/// query has the `cursor` of the row's page.
pub async fn change(
    backend: web::Data<Backend>,
    Authenticated(caller): Authenticated,
    query: Query,
    request: HttpRequest,
    body: web::Payload,
) -> HttpResult {
    let (object, key) = open_for_change(&backend, &caller, &request, &query)?;
    let (kind, action) = (requested_kind(&query)?, query.require("action")?);
    let script = match (&action[..], kind) {
        (b"remove", _) => REMOVAL,
        (b"add", _) | (b"edit", Kind::Hash | Kind::SortedSet | Kind::List) => CHANGE,
        _ => return Err(HttpError::bad_request("action must be add, remove or, for a hash, zset or list, edit")),
    };
    if action != "remove" && backend.with_node(|node| node.is_full(&key.bucket))? {
        return Err(bucket_full(&key.bucket).into());
    }
    let body = backend.read_body(request.headers(), body).await?;
    let form = Query::parse(str::from_utf8(&body).map_err(|_| HttpError::bad_request("the body must be a form"))?)?;
    let [name, value, shown] = ["name", "value", "digest"].map(|field| form.get(field).unwrap_or_default());
    if action != "add" && shown.is_empty() {
        return Err(HttpError::bad_request("the digest of the element's row is required"));
    }
    let first = if kind == Kind::List { first_index(&query)? } else { 0 };
    let arguments =
        [kind.name().into(), action.clone(), name, value, shown, word(first), word(first + PAGE_LEN), unique_value()];
    let Options { r, pr, .. } = object.parameters.read(object.n)?;
    let options = Options { r, pr, ..object.parameters.write(&object.bucket, object.n)? };
    if backend.key_client(&caller, key, options)?.eval(script, &arguments).await?.text() == "1" {
        return Ok(no_content().finish());
    }
    let reason = match (&action[..], kind) {
        (b"add", Kind::List | Kind::Stream) => "The key has expired or was deleted or replaced",
        (b"add", _) => "The element exists already, or the key has expired or was deleted or replaced",
        (_, Kind::List) => "The elements of this page have changed or moved since they were read",
        _ => "The element has changed or expired since it was read",
    };
    Err(HttpError::new(StatusCode::CONFLICT, format!("{reason}; nothing was written.")))
}

fn unique_value() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; 16]>())
}
