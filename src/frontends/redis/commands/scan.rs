//! `SCAN` and `CLUSTERSCAN`.
//!
//! A scan returns each key that exists throughout it exactly once, even while nodes fail or partitions move. A cursor
//! is valid on every node and never expires. If its last key was deleted and purged, the keys of one partition may
//! repeat.

use bytes::Bytes;
use kv_core::listing::{Cursor, PAGE_KEYS_MAX};
use kv_core::request::Failure;
use kv_core::ring::PARTITIONS_MAX;
use kv_resp::Reply;

use super::keyspace::{Matches, PAGE_KEYS_MIN, authorize_listing};
use super::slot_keys::slot_argument;
use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::session::Session;
use crate::store::own_slots::SlotSet;
use crate::store::{Client, ScanCursor};

/// Makes one `SCAN` of a sparse database return promptly.
const SCAN_PAGES_MAX: usize = 64;

pub(super) struct ScanOptions {
    pub start: ScanCursor,
    pub pattern: Bytes,
    pub count: u32,
    pub type_name: Option<Bytes>,
}

impl ScanOptions {
    pub fn parse(arguments: &mut Arguments, partitions: u32) -> CommandResult<ScanOptions> {
        let number = str::from_utf8(arguments.bytes()?).ok().and_then(|text| text.parse().ok());
        let start = ScanCursor::from_number(number.ok_or(CommandError::other("invalid cursor"))?);
        let mut pattern = Bytes::from_static(b"*");
        let mut count = 10;
        let mut type_name = None;
        while let Some(option) = arguments.keyword() {
            match &*option {
                "MATCH" => pattern = arguments.bytes()?.clone(),
                "COUNT" => count = arguments.integer()?.clamp(0, u32::MAX.into()) as u32,
                "TYPE" => type_name = Some(arguments.bytes()?.clone()),
                _ => return Err(CommandError::Syntax),
            }
            if count == 0 {
                return Err(CommandError::Syntax);
            }
        }
        if u32::from(start.partition.0) >= partitions {
            return Err(CommandError::other("invalid cursor: this cluster did not issue it; start again with SCAN 0"));
        }
        Ok(ScanOptions { start, pattern, count, type_name })
    }
}

pub fn scan(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let partitions = session.node().ring.load().ring.partitions();
    let has_tags = session.node().config.node.resp.redirects && session.database == 0;
    let mut options = ScanOptions::parse(arguments, if has_tags { PARTITIONS_MAX } else { partitions })?;
    let client = session.client.clone();
    authorize_listing(&client, &options.pattern)?;
    Ok(Task::new(Scope::AllKeys, async move {
        let is_new = options.start.to_number() == 0;
        let end = u64::from(partitions);
        let (slots, tag) = slots_to_scan(&client, &mut options.start, end).await;
        if tag > 0 && options.start.to_number() == end {
            return Ok(Reply::Array(vec![Reply::text("0"), Reply::Array(vec![])]));
        }
        let (names, next) = scan_page(&client, options, slots).await?;
        // redis-py drops a primary that fails in the first round, so the others must get a second call.
        let last = if is_new && tag > 0 { end + tag } else { 0 };
        let next = next.map_or(last, |next| next + tag);
        Ok(Reply::Array(vec![Reply::text(next.to_string()), names]))
    }))
}

/// Any node scans all slots.
pub fn cluster_scan(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let mut words = arguments.take(1)?.to_vec();
    let mut slots = SlotSet::default();
    while !arguments.rest().is_empty() {
        if arguments.skip_keyword("SLOT") {
            slots = slots.only(slot_argument(arguments)?);
        } else {
            words.extend_from_slice(arguments.take(2)?);
        }
    }
    let partitions = session.node().ring.load().ring.partitions();
    let options = ScanOptions::parse(&mut Arguments::new(arguments.command(), &words), partitions)?;
    let client = session.client.clone();
    authorize_listing(&client, &options.pattern)?;
    Ok(Task::new(Scope::AllKeys, async move {
        let (names, next) = scan_page(&client, options, slots).await?;
        Ok(Reply::Array(vec![Reply::text(next.unwrap_or(0).to_string()), names]))
    }))
}

/// Returns some names, and the next cursor.
async fn scan_page(client: &Client, options: ScanOptions, slots: SlotSet) -> CommandResult<(Reply, Option<u64>)> {
    let ScanOptions { start, pattern, count, type_name } = options;
    let mut matches = Matches::new(&pattern, slots);
    let prefix = matches.pattern.prefix().clone();
    let page_keys = count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX);
    let mut next = Some(resume(client, start, &prefix).await?);
    let mut visited = 0;
    for _ in 0..SCAN_PAGES_MAX {
        let Some(cursor) = next.take_if(|_| visited < count as usize) else { break };
        let names;
        (names, next) = client.list(&cursor, &prefix, page_keys, false).await?;
        visited += names.len();
        matches.extend(client, names).await?;
    }
    if let Some(type_name) = type_name {
        matches.retain_type(client, &type_name).await?;
    }
    Ok((matches.into_reply(), next.map(|next| client.channel.shared.cursors.insert(&next).to_number())))
}

/// The cursors of a scan of this node's slots add a tag to their partition, which may be `end`. Returns the slots and
/// that tag, and removes it from `start`. If the slots have changed, the scan begins again with all of them.
async fn slots_to_scan(client: &Client, start: &mut ScanCursor, end: u64) -> (SlotSet, u64) {
    let positions = end + 1;
    let is_new = start.to_number() == 0;
    let given = u64::from(start.partition.0) / positions * positions;
    start.partition.0 -= given as u16;
    let is_at_end = u64::from(start.partition.0) == end;
    if is_at_end {
        *start = ScanCursor::from_number(end);
        client.refresh_slots().await;
    }
    let tags = (u64::from(PARTITIONS_MAX) / positions).saturating_sub(1);
    if let Some((slots, version)) = client.scanned_slots().filter(|_| tags > 0) {
        let tag = (1 + version % tags) * positions;
        if is_new || tag == given {
            return (slots, tag);
        }
    }
    if given > 0 || is_at_end {
        *start = ScanCursor::from_number(0);
    }
    (SlotSet::default(), 0)
}

/// Finds the key at which a scan stopped. The search starts at this node's latest cursor in the partition, which is
/// close if the client rotates over the nodes. If the key is gone, the scan repeats the partition rather than skip
/// keys.
async fn resume(client: &Client, wanted: ScanCursor, prefix: &Bytes) -> Result<Cursor, Failure> {
    let cache = &client.channel.shared.cursors;
    let partition = wanted.partition;
    if let Some(cursor) = cache.get(wanted) {
        return Ok(cursor);
    }
    let start = Cursor { partition, after: None };
    for mut next in [cache.latest_in(partition), Some(start.clone())] {
        while let Some(cursor) = next.filter(|next| next.partition == partition) {
            let names;
            (names, next) = client.list(&cursor, prefix, PAGE_KEYS_MAX, true).await?;
            if let Some(name) = names.into_iter().find(|name| wanted.is_after(name)) {
                let found = Cursor { partition, after: Some(name) };
                cache.insert(&found);
                return Ok(found);
            }
        }
    }
    Ok(start)
}
