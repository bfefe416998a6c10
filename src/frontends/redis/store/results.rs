//! The rows of aggregations that clients read through cursors. They stay on the node that has computed them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kv_core::access::Grants;
use kv_core::id::NodeId;
use kv_core::msgpack;
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use kv_search::{CursorOptions, Matches, Row};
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

struct Cursor {
    owner: Owner,
    options: CursorOptions,
    total: usize,
    rows: std::vec::IntoIter<Row>,
    bytes: usize,
    used_at: Moment,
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
        let rows = cursor.rows.by_ref().take(cursor.options.count).collect();
        let page = ResultPage { total: cursor.total, rows, next: if cursor.rows.len() == 0 { 0 } else { id } };
        if page.next != 0 {
            self.by_id.insert(id, Cursor { used_at: now(), ..cursor });
        }
        page
    }
}

#[derive(Default)]
pub struct Results(Mutex<Cursors>);

impl Results {
    /// `None` if the rows after the first page do not fit.
    pub fn open(
        &self,
        owner: Owner,
        matches: Matches,
        options: CursorOptions,
        now_ms: u64,
        node: NodeId,
    ) -> Option<ResultPage> {
        let bytes = matches.bytes();
        let mut cursors = lock(&self.0);
        cursors.expire();
        let used: usize = cursors.by_id.values().map(|cursor| cursor.bytes).sum();
        if matches.rows.len() > options.count
            && (cursors.by_id.len() >= CURSORS_MAX || used > 0 && used + bytes > BYTES_MAX)
        {
            return None;
        }
        cursors.opened += 1;
        // No other node or start may know the ID. JavaScript clients keep it in a double.
        let id = xxh3_64(&msgpack::encode(&(node, now_ms, cursors.opened))) >> (u64::BITS - f64::MANTISSA_DIGITS) | 1;
        let cursor =
            Cursor { owner, options, total: matches.total, rows: matches.rows.into_iter(), bytes, used_at: now() };
        Some(cursors.advance(id as i64, cursor))
    }

    pub fn read(&self, owner: &Owner, id: i64, count: Option<usize>) -> Option<ResultPage> {
        let mut cursors = lock(&self.0);
        cursors.expire();
        let (_, mut cursor) = cursors.by_id.extract_if(id..=id, |_, cursor| cursor.owner == *owner).next()?;
        cursor.options.count = count.unwrap_or(cursor.options.count);
        Some(cursors.advance(id, cursor))
    }
}
