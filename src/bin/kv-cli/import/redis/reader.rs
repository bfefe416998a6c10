//! Reads the keys of a Redis database, with commands that block the server only briefly.
//!
//! Each page of `SCAN` costs two more round trips: one for the types, and one for the TTLs and the first page of each
//! value. Only a key that has further pages, or has changed its type meanwhile, is then read on its own.

use bytes::Bytes;
use kv::client::Contents;
use redis::{Cmd, cmd};

use super::server::{Error, Server, reply};
use crate::import::entry::{Data, Value, now_ms};

const SCAN_KEYS: usize = 250;
const PAGE_ELEMENTS: usize = 500;
/// A larger key is not sent to the cluster, which applies its own limits to the others. A node closes the connection on
/// a request above `limits.message_bytes_max`.
const KEY_BYTES_MAX: usize = 128 << 20;
/// Roughly what an element costs in a request, besides its bytes.
const ELEMENT_BYTES: usize = 16;
/// Attempts to read a key that keeps changing its type.
const ATTEMPTS_MAX: usize = 3;

pub enum Found {
    /// With its approximate size.
    Value(Value, usize),
    /// It was deleted, or has expired, since the scan.
    Gone,
    Skipped(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    String,
    Hash,
    Set,
    SortedSet,
    List,
}

/// Elements as Redis sends them: a field or member is followed by its value or score.
struct Page {
    items: Vec<Vec<u8>>,
    /// The cursor or index of the next page.
    next: Option<u64>,
}

/// Passes each key of the selected database to `emit`, until that returns `false`. Returns whether it got all of them.
pub fn read_all(server: &mut Server, mut emit: impl FnMut(Vec<u8>, Found) -> bool) -> Result<bool, Error> {
    let mut cursor = 0;
    loop {
        let (next, keys): (u64, Vec<Vec<u8>>) =
            server.query(cmd("SCAN").arg(cursor).arg("COUNT").arg(SCAN_KEYS).take())?;
        if !read_batch(server, keys, &mut emit)? {
            return Ok(false);
        }
        if next == 0 {
            return Ok(true);
        }
        cursor = next;
    }
}

fn read_batch(
    server: &mut Server,
    keys: Vec<Vec<u8>>,
    emit: &mut impl FnMut(Vec<u8>, Found) -> bool,
) -> Result<bool, Error> {
    let (mut typed, mut alone) = (vec![], vec![]);
    server.send(keys.iter().map(|key| command("TYPE", key)))?;
    for key in keys {
        match reply(server.receive::<String>())?.map(|name| Type::parse(&name)) {
            Ok(Ok(kind)) => typed.push((key, kind)),
            _ => alone.push(key),
        }
    }
    server.send(typed.iter().flat_map(|(key, kind)| [kind.page(key, 0), command("PTTL", key)]))?;
    for (key, kind) in typed {
        match (reply(kind.receive(server, 0))?, reply(server.receive())?) {
            (Ok(Page { items, next: None }), Ok(ttl_ms)) => {
                if !emit(key, kind.found(items, ttl_ms)) {
                    return Ok(false);
                }
            }
            _ => alone.push(key),
        }
    }
    for key in alone {
        let mut found = reply(read_key(server, &key))?;
        for _ in 1..ATTEMPTS_MAX {
            if found.as_ref().is_err_and(|reason| reason.starts_with("WRONGTYPE")) {
                found = reply(read_key(server, &key))?;
            }
        }
        if !emit(key, found.unwrap_or_else(|reason| Found::Skipped(format!("Redis refused to read it: {reason}")))) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn read_key(server: &mut Server, key: &[u8]) -> Result<Found, Error> {
    let kind = match Type::parse(&server.query::<String>(command("TYPE", key))?) {
        Ok(kind) => kind,
        Err(found) => return Ok(found),
    };
    let (mut items, mut bytes, mut next) = (Vec::<Vec<u8>>::new(), 0, Some(0));
    while let Some(position) = next {
        server.send([kind.page(key, position)])?;
        let page = kind.receive(server, position)?;
        // The pages of a list overlap by one element. If that differs, the list has shifted, and further pages would
        // skip or repeat elements.
        if kind == Type::List && position > 0 && items.pop().as_ref() != page.items.first() {
            let length: usize = server.query(command("LLEN", key))?;
            if length.saturating_mul(bytes / (items.len() + 1)) > KEY_BYTES_MAX {
                return Ok(too_large());
            }
            items = server.query(command("LRANGE", key).arg(0).arg(-1).take())?;
            break;
        }
        bytes += size(&page.items);
        if bytes > KEY_BYTES_MAX {
            return Ok(too_large());
        }
        items.extend(page.items);
        next = page.next;
    }
    Ok(kind.found(items, server.query(command("PTTL", key))?))
}

impl Type {
    /// Parses the reply of `TYPE`. The error is the result for a key that cannot be read.
    fn parse(name: &str) -> Result<Type, Found> {
        Ok(match name {
            "string" => Type::String,
            "hash" => Type::Hash,
            "set" => Type::Set,
            "zset" => Type::SortedSet,
            "list" => Type::List,
            "none" => return Err(Found::Gone),
            other => return Err(Found::Skipped(format!("KV does not support the type {other}"))),
        })
    }

    fn page(self, key: &[u8], position: u64) -> Cmd {
        let scan = |name| command(name, key).arg(position).arg("COUNT").arg(PAGE_ELEMENTS).take();
        match self {
            Type::String => command("GET", key),
            Type::Hash => scan("HSCAN"),
            Type::Set => scan("SSCAN"),
            Type::SortedSet => scan("ZSCAN"),
            Type::List => command("LRANGE", key).arg(position).arg(position + PAGE_ELEMENTS as u64).take(),
        }
    }

    /// Receives the reply to [`Type::page`].
    fn receive(self, server: &mut Server, position: u64) -> Result<Page, Error> {
        Ok(match self {
            Type::String => Page { items: server.receive::<Option<Vec<u8>>>()?.into_iter().collect(), next: None },
            Type::List => {
                let items: Vec<Vec<u8>> = server.receive()?;
                Page { next: (items.len() > PAGE_ELEMENTS).then_some(position + PAGE_ELEMENTS as u64), items }
            }
            _ => {
                let (cursor, items) = server.receive()?;
                Page { items, next: (cursor != 0).then_some(cursor) }
            }
        })
    }

    /// `ttl_ms` is the reply of `PTTL`. A scan may have repeated elements, which storing the collection removes.
    fn found(self, items: Vec<Vec<u8>>, ttl_ms: i64) -> Found {
        const NO_KEY: i64 = -2;
        let bytes = size(&items);
        if items.is_empty() || ttl_ms == NO_KEY {
            return Found::Gone;
        }
        if bytes > KEY_BYTES_MAX {
            return too_large();
        }
        let mut items = items.into_iter().map(Bytes::from);
        let data = match self {
            Type::String => Data::String { bytes: items.next().unwrap_or_default(), metadata: None },
            Type::Hash => Data::Collection(Contents::Hash(pairs(items).collect())),
            Type::Set => Data::Collection(Contents::Set(items.collect())),
            Type::List => Data::Collection(Contents::List(items.collect())),
            Type::SortedSet => {
                let scored =
                    |(member, score): (Bytes, Bytes)| Some((member, str::from_utf8(&score).ok()?.parse().ok()?));
                let Some(mut members) = pairs(items).map(scored).collect::<Option<Vec<(Bytes, f64)>>>() else {
                    return Found::Skipped("Redis sent a score that is not a number".into());
                };
                members.sort_by(|a, b| a.1.total_cmp(&b.1));
                Data::Collection(Contents::SortedSet(members))
            }
        };
        let expires_ms = u64::try_from(ttl_ms).ok().map(|ttl_ms| now_ms().saturating_add(ttl_ms));
        Found::Value(Value { data, expires_ms }, bytes)
    }
}

fn pairs(mut items: impl Iterator<Item = Bytes>) -> impl Iterator<Item = (Bytes, Bytes)> {
    std::iter::from_fn(move || Some((items.next()?, items.next()?)))
}

fn command(name: &str, key: &[u8]) -> Cmd {
    cmd(name).arg(key).take()
}

fn size(items: &[Vec<u8>]) -> usize {
    items.iter().map(|item| item.len() + ELEMENT_BYTES).sum()
}

fn too_large() -> Found {
    Found::Skipped(format!("it is too large: more than {} MiB", KEY_BYTES_MAX >> 20))
}
