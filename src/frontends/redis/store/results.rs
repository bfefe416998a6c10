//! The rows of aggregations that clients read through cursors. They stay on the node that has computed them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kv_core::access::Grants;
use kv_core::id::NodeId;
use kv_core::msgpack;
use kv_core::shard::Shard;
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use kv_search::{CursorOptions, Matches, Position, Row};
use xxhash_rust::xxh3::xxh3_64;

const CURSORS_MAX: usize = 1024;
const BYTES_MAX: usize = 64 << 20;

/// A change of the user's permissions ends access to the rows.
#[derive(PartialEq)]
pub struct Owner {
    pub bucket: Bytes,
    pub index: Bytes,
    pub grants: Option<Grants>,
}

pub struct ResultPage {
    pub total: usize,
    pub rows: Vec<Row>,
    /// Zero after the last page.
    pub next: i64,
}

/// How a cursor finds the rows that it does not hold yet.
pub struct Rest {
    /// Of the command.
    pub words: Vec<Bytes>,
    /// The shards that have more.
    pub positions: Vec<(Shard, Position)>,
}

pub struct Cursor {
    owner: Owner,
    pub options: CursorOptions,
    pub total: usize,
    pub rows: VecDeque<Row>,
    pub rest: Option<Rest>,
    /// What it has reserved of [`BYTES_MAX`].
    bytes: usize,
    used_at: Moment,
}

impl Cursor {
    pub fn new(owner: Owner, options: CursorOptions, matches: Matches, rest: Option<Rest>) -> Cursor {
        // A later batch is no larger than the first ones of all shards.
        let bytes = matches.bytes() + rest.iter().flat_map(|rest| &rest.words).map(Bytes::len).sum::<usize>();
        Cursor { owner, options, total: matches.total, rows: matches.rows.into(), rest, bytes, used_at: now() }
    }

    fn has_more_than_a_page(&self) -> bool {
        self.rows.len() > self.options.count || self.rest.as_ref().is_some_and(|rest| !rest.positions.is_empty())
    }
}

#[derive(Default)]
struct Cursors {
    by_id: BTreeMap<i64, Cursor>,
    opened: u64,
}

impl Cursors {
    fn expire(&mut self) {
        self.by_id.retain(|_, cursor| cursor.used_at.elapsed() <= Duration::from_millis(cursor.options.idle_ms as u64));
    }

    fn advance(&mut self, id: i64, mut cursor: Cursor) -> ResultPage {
        let next = if cursor.has_more_than_a_page() { id } else { 0 };
        let rows = cursor.rows.drain(..cursor.options.count.min(cursor.rows.len())).collect();
        let page = ResultPage { total: cursor.total, rows, next };
        if next != 0 {
            self.by_id.insert(id, Cursor { used_at: now(), ..cursor });
        }
        page
    }
}

#[derive(Default)]
pub struct Results(Mutex<Cursors>);

impl Results {
    /// `None` if the rows after the first page do not fit.
    pub fn open(&self, cursor: Cursor, now_ms: u64, node: NodeId) -> Option<ResultPage> {
        let mut cursors = lock(&self.0);
        cursors.expire();
        let used: usize = cursors.by_id.values().map(|cursor| cursor.bytes).sum();
        if cursor.has_more_than_a_page()
            && (cursors.by_id.len() >= CURSORS_MAX || used > 0 && used + cursor.bytes > BYTES_MAX)
        {
            return None;
        }
        cursors.opened += 1;
        // No other node or start may know the ID. JavaScript clients keep it in a double.
        let id = xxh3_64(&msgpack::encode(&(node, now_ms, cursors.opened))) >> (u64::BITS - f64::MANTISSA_DIGITS) | 1;
        Some(cursors.advance(id as i64, cursor))
    }

    /// The cursor is gone unless the caller passes it to one of the following functions.
    pub fn take(&self, owner: &Owner, id: i64) -> Option<Cursor> {
        let mut cursors = lock(&self.0);
        cursors.expire();
        cursors.by_id.extract_if(id..=id, |_, cursor| cursor.owner == *owner).next().map(|(_, cursor)| cursor)
    }

    pub fn advance(&self, id: i64, cursor: Cursor) -> ResultPage {
        lock(&self.0).advance(id, cursor)
    }

    pub fn put_back(&self, id: i64, cursor: Cursor) {
        lock(&self.0).by_id.insert(id, Cursor { used_at: now(), ..cursor });
    }
}
