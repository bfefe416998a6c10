//! The commands that read each Redis type, and the conversion of their replies.

use bytes::Bytes;
use kv_cli_runtime::now_ms;
use kv_cli_runtime::page_file::CollectionBuilder;
use kv_client::{AnyContents, Contents};
use kv_core::collection::Kind;
use kv_module_types::{JsonType, ModuleType};
use redis::{Cmd, cmd};

use super::budget::Size;
use super::error::{Error, reply};
use super::server::Server;
use crate::dataset::Found;
use crate::entry::{Data, Value, sorted_set};

/// Roughly what an element costs in a request, besides its bytes.
const ELEMENT_BYTES: usize = 16;
/// The TTL of a key or field that does not exist.
pub const MISSING: i64 = -2;
pub const NO_TTL: i64 = -1;

impl Found {
    /// `ttl_ms` is the reply of `PTTL`.
    pub fn new(data: Data, ttl_ms: i64) -> Found {
        if ttl_ms == MISSING { Found::Gone } else { Found::Value(Value { data, expires_ms: expiry(ttl_ms) }) }
    }
}

/// The types that are a flat sequence of elements, which a stream is not.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Type {
    String,
    Json,
    Hash,
    Set,
    SortedSet,
    List,
}

/// Elements as Redis sends them: a field or member is followed by its value or score.
pub struct Page {
    pub items: Vec<Vec<u8>>,
    /// The cursor or index of the next page.
    pub next: Option<u64>,
}

impl Type {
    /// Parses the reply of `TYPE`.
    pub fn parse(name: &str) -> Option<Type> {
        Some(match name {
            "string" => Type::String,
            _ if name == Kind::Json.name() => Type::Json,
            "hash" => Type::Hash,
            "set" => Type::Set,
            "zset" => Type::SortedSet,
            "list" => Type::List,
            _ => return None,
        })
    }

    /// The commands that measure a value. The server estimates a collection's memory from `samples` elements.
    pub fn measure(self, key: &[u8], samples: usize) -> Vec<Cmd> {
        let length = match self {
            Type::String => return vec![command("STRLEN", key)],
            Type::Json => return vec![memory_usage(key, samples)],
            Type::Hash => "HLEN",
            Type::Set => "SCARD",
            Type::SortedSet => "ZCARD",
            Type::List => "LLEN",
        };
        vec![command(length, key), memory_usage(key, samples)]
    }

    /// Receives the replies to [`Type::measure`].
    pub fn receive_size(self, server: &mut Server) -> Result<Size, Error> {
        let mut number = || reply(server.receive::<usize>()).map(Result::ok);
        Ok(Size {
            elements: if matches!(self, Type::String | Type::Json) { Some(1) } else { number()? },
            bytes: number()?,
        })
    }

    /// The most memory that Redis needs for an element, besides its bytes.
    pub fn overhead_bytes(self) -> usize {
        match self {
            Type::String | Type::Json | Type::List => 0,
            Type::Hash | Type::Set => 80,
            Type::SortedSet => 128,
        }
    }

    pub fn elements(self, page: &Page) -> usize {
        page.items.len() / if matches!(self, Type::Hash | Type::SortedSet) { 2 } else { 1 }
    }

    /// Requests about `count` elements, or a whole string or document.
    pub fn page(self, key: &[u8], position: u64, count: usize) -> Cmd {
        let scan = |name| command(name, key).arg(position).arg("COUNT").arg(count).take();
        match self {
            Type::String => command("GET", key),
            Type::Json => command("JSON.GET", key),
            Type::Hash => scan("HSCAN"),
            Type::Set => scan("SSCAN"),
            Type::SortedSet => scan("ZSCAN"),
            Type::List => command("LRANGE", key).arg(position).arg(position + count as u64).take(),
        }
    }

    /// Receives the reply to [`Type::page`].
    pub fn receive(self, server: &mut Server, position: u64, count: usize) -> Result<Page, Error> {
        Ok(match self {
            Type::String | Type::Json => {
                Page { items: server.receive::<Option<Vec<u8>>>()?.into_iter().collect(), next: None }
            }
            Type::List => {
                let items: Vec<Vec<u8>> = server.receive()?;
                Page { next: (items.len() > count).then_some(position + count as u64), items }
            }
            _ => {
                let (cursor, items) = server.receive()?;
                Page { items, next: (cursor != 0).then_some(cursor) }
            }
        })
    }

    /// `ttl_ms` is the reply of `PTTL`. A scan may have repeated elements, which storing the collection removes.
    pub fn found(self, items: Vec<Vec<u8>>, ttl_ms: i64) -> Found {
        if items.is_empty() || ttl_ms == MISSING {
            return Found::Gone;
        }
        let mut items = items.into_iter().map(Bytes::from);
        let collection = |contents| Data::Collection(AnyContents::Plain(contents));
        let data = match self {
            Type::String => Data::String { bytes: items.next().unwrap_or_default(), metadata: None },
            Type::Json => match JsonType.contents(&items.next().unwrap_or_default()) {
                Ok(contents) => Data::Collection(contents),
                Err(error) => return Found::Skipped(error.to_string()),
            },
            Type::Hash => collection(Contents::Hash(pairs(items).collect())),
            Type::Set => collection(Contents::Set(items.collect())),
            Type::List => collection(Contents::List(items.collect())),
            Type::SortedSet => {
                let scored =
                    |(member, score): (Bytes, Bytes)| Some((member, str::from_utf8(&score).ok()?.parse().ok()?));
                let Some(members) = pairs(items).map(scored).collect::<Option<Vec<(Bytes, f64)>>>() else {
                    return Found::Skipped("Redis sent a score that is not a number".into());
                };
                collection(sorted_set(members))
            }
        };
        Found::new(data, ttl_ms)
    }
}

fn pairs(mut items: impl Iterator<Item = Bytes>) -> impl Iterator<Item = (Bytes, Bytes)> {
    std::iter::from_fn(move || Some((items.next()?, items.next()?)))
}

pub fn expiry(ttl_ms: i64) -> Option<u64> {
    u64::try_from(ttl_ms).ok().map(|ttl_ms| now_ms().saturating_add(ttl_ms))
}

pub fn memory_usage(key: &[u8], samples: usize) -> Cmd {
    cmd("MEMORY").arg("USAGE").arg(key).arg("SAMPLES").arg(samples).take()
}

pub fn command(name: &str, key: &[u8]) -> Cmd {
    cmd(name).arg(key).take()
}

pub fn size(items: &[Vec<u8>]) -> usize {
    items.iter().map(|item| item.len() + ELEMENT_BYTES).sum()
}

/// Moves a part of a large collection to a file, and returns the collection so far.
pub fn add_part(builder: &mut CollectionBuilder, part: Found) -> Found {
    let Found::Value(Value { data: Data::Collection(contents), expires_ms }) = part else { return part };
    match builder.add(contents) {
        Ok(collection) => Found::Value(Value { data: Data::Large(collection), expires_ms }),
        Err(error) => Found::Skipped(error.to_string()),
    }
}
