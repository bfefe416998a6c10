//! Commands over all keys of a database.
//!
//! A scan returns each key that exists throughout it exactly once, even while nodes fail or partitions move. A cursor
//! is valid on every node and never expires. If its last key was deleted and purged, the keys of one partition may
//! repeat.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kv_core::access::{Need, Right};
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use kv_core::id::Partition;
use kv_core::listing::{Cursor, PAGE_KEYS_MAX};
use kv_core::request::{Failure, Kind};
use kv_core::ring::PARTITIONS_MAX;
use kv_core::shard::{SLOTS, hash_slot};
use kv_node::runtime::env::Purpose;
use kv_resp::{Protocol, Reply};
use rand::Rng;
use rand::seq::IndexedRandom;

use super::task::{Scope, Task};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::glob::{self, Pattern};
use crate::session::Session;
use crate::store::group::{StepKind, put_words};
use crate::store::own_slots::SlotSet;
use crate::store::{Client, ScanCursor, bucket_of};

/// Used even for a smaller `COUNT`, so that most partitions take one page.
const PAGE_KEYS_MIN: u32 = 100;
/// Makes one `SCAN` of a sparse database return promptly.
const SCAN_PAGES_MAX: usize = 64;
const FLUSH_PAGE_KEYS: u32 = 256;
const FLUSH_ATTEMPTS: u32 = 50;
const FLUSH_RETRY_DELAY: Duration = Duration::from_millis(100);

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
        let (mut pattern, mut count, mut type_name) = (Bytes::from_static(b"*"), 10, None);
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
    let has_tags = session.node().env.settings().failover.redirects && session.database == 0;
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

pub(super) fn parse_slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| *slot < SLOTS)
}

pub(super) fn slot_argument(arguments: &mut Arguments) -> CommandResult<u16> {
    arguments.integer().ok().and_then(parse_slot).ok_or(CommandError::other("Invalid or out of range slot"))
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
    let (cache, partition) = (&client.channel.shared.cursors, wanted.partition);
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

pub fn keys(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (client, pattern) = (session.client.clone(), arguments.bytes()?.clone());
    authorize_listing(&client, &pattern)?;
    Ok(Task::new(
        Scope::AllKeys,
        async move { list_in(&client, client.listed_slots().await, &pattern, usize::MAX).await },
    ))
}

pub(super) async fn list_in(client: &Client, slots: SlotSet, pattern: &[u8], count_max: usize) -> CommandResult {
    let mut next = (!slots.is_empty()).then_some(Cursor::START);
    let mut matches = Matches::new(pattern, slots);
    while let Some(cursor) = next.filter(|_| matches.names.len() < count_max) {
        let names;
        (names, next) = client.list(&cursor, matches.pattern.prefix(), PAGE_KEYS_MAX, false).await?;
        matches.extend(client, names).await?;
    }
    matches.names.truncate(count_max);
    Ok(matches.into_reply())
}

pub(super) async fn count_in(client: &Client, slots: &SlotSet) -> CommandResult {
    Ok(Reply::count(count_by_slot(client, slots).await?.into_iter().sum()))
}

pub(super) async fn count_by_slot(client: &Client, slots: &SlotSet) -> CommandResult<Vec<usize>> {
    let mut next = (!slots.is_empty()).then_some(Cursor::START);
    let mut counts = vec![0; SLOTS.into()];
    while let Some(cursor) = next {
        let names;
        (names, next) = client.list(&cursor, &Bytes::new(), PAGE_KEYS_MAX, false).await?;
        for name in slots.filter(names) {
            counts[usize::from(hash_slot(&name))] += 1;
        }
    }
    Ok(counts)
}

pub(super) fn authorize_listing(client: &Client, pattern: &[u8]) -> CommandResult<()> {
    glob::check_length(pattern.len())?;
    Ok(client.caller.may(Need::Listing(&client.bucket, Pattern::new(pattern).prefix()))?)
}

/// Collects the names that match a pattern, within the reply limit.
struct Matches {
    pattern: Arc<Pattern>,
    slots: SlotSet,
    names: Vec<Bytes>,
    bytes: usize,
}

impl Matches {
    fn new(pattern: &[u8], slots: SlotSet) -> Matches {
        Matches { pattern: Pattern::new(pattern).into(), slots, names: vec![], bytes: 0 }
    }

    async fn extend(&mut self, client: &Client, page: Vec<Bytes>) -> CommandResult<()> {
        let page = self.slots.filter(page);
        let cost = page.iter().map(|name| self.pattern.cost(name)).sum::<usize>() / BYTES_PER_WORK_UNIT;
        let pattern = self.pattern.clone();
        let matching = move || Vec::from_iter(page.into_iter().filter(|name| pattern.matches(name)));
        for name in client.workers().compute(cost, matching).await {
            self.bytes += size_of::<Reply>() + name.len();
            // The name may be a slice of a whole page.
            self.names.push(Bytes::copy_from_slice(&name));
        }
        if self.bytes > client.reply_bytes_max() { Err(CommandError::ReplyTooLarge) } else { Ok(()) }
    }

    /// A listing has no types, so this reads each key.
    async fn retain_type(&mut self, client: &Client, wanted: &[u8]) -> Result<(), Failure> {
        let keys = stream::iter(std::mem::take(&mut self.names)).map(|name| client.key(name));
        let mut reads = keys.map(async |key| (client.get(&key).await, key.name)).buffered(client.concurrency());
        while let Some((snapshot, name)) = reads.next().await {
            if snapshot?.type_name().is_some_and(|found| wanted.eq_ignore_ascii_case(found.as_bytes())) {
                self.names.push(name);
            }
        }
        Ok(())
    }

    fn into_reply(self) -> Reply {
        Reply::Array(self.names.into_iter().map(Reply::Bulk).collect())
    }
}

pub fn randomkey(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let (client, id) = (session.client.clone(), session.id);
    authorize_listing(&client, b"*")?;
    Ok(Task::new(Scope::AllKeys, async move {
        let mut rng = client.node().env.rng((client.now_ms() << 16) ^ id, Purpose::Pick);
        let partition = Partition(rng.random_range(0..client.node().ring.load().ring.partitions()) as u16);
        // The second pass wraps around.
        for mut next in [Some(Cursor { partition, after: None }), Some(Cursor::START)] {
            while let Some(cursor) = next {
                let names;
                (names, next) = client.list(&cursor, &Bytes::new(), PAGE_KEYS_MIN, false).await?;
                if let Some(name) = client.counted_slots().filter(names).choose(&mut rng) {
                    return Ok(Reply::Bulk(name.clone()));
                }
            }
        }
        Ok(Reply::Null)
    }))
}

pub fn dbsize(_: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    authorize_listing(&client, b"*")?;
    Ok(Task::new(Scope::AllKeys, async move {
        let slots = client.counted_slots();
        if !slots.is_all() {
            return count_in(&client, &slots).await;
        }
        let counted = client.node().count(&client.caller, client.bucket.clone(), client.deadline()).await?;
        let mut count = counted.keys as usize;
        // Partitions without a count have to be listed.
        for partition in counted.unknown {
            let mut next = Some(Cursor { partition, after: None });
            while let Some(cursor) = next.filter(|next| next.partition == partition) {
                let names;
                (names, next) = client.list(&cursor, &Bytes::new(), PAGE_KEYS_MAX, false).await?;
                count += names.len();
            }
        }
        Ok(Reply::count(count))
    }))
}

pub fn flushdb(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    flush(arguments, session, session.database..session.database + 1)
}

pub fn flushall(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    flush(arguments, session, 0..session.node().config.node.resp.databases)
}

pub(super) fn parse_flush(arguments: &mut Arguments) -> CommandResult<()> {
    if !matches!(arguments.keyword().as_deref(), None | Some("ASYNC" | "SYNC")) {
        return Err(CommandError::Syntax);
    }
    arguments.end()
}

fn flush(arguments: &mut Arguments, session: &Session, databases: std::ops::Range<u32>) -> CommandResult<Task> {
    parse_flush(arguments)?;
    let mut client = Client::clone(&session.client);
    for bucket in databases.clone().map(bucket_of) {
        client.caller.may(Need::Bucket(Right::Write, &bucket))?;
        client.caller.may(Need::Bucket(Right::Read, &bucket))?;
    }
    let audit_record = format!("{} in database {}", arguments.command(), session.database);
    Ok(Task::new(Scope::AllKeys, async move {
        client.caller.began(&audit_record);
        for database in databases {
            client.bucket = bucket_of(database);
            let incomplete = |failure| CommandError::Coded(format!("TRYAGAIN some keys are left: {failure}").into());
            delete_all(&client).await.map_err(incomplete)?;
        }
        Ok(Reply::OK)
    }))
}

/// Deletes each key at most once, so a write that follows the key's deletion survives.
async fn delete_all(client: &Client) -> Result<(), Failure> {
    if client.is_transactional() {
        let mut step = BytesMut::new();
        put_words(&mut step, StepKind::Command, Protocol::Resp2, &["flushdb".into()]);
        let results =
            join_all(client.shards().map(|shard| client.submit(shard, step.clone(), Kind::Write, None))).await;
        return results.into_iter().try_for_each(|result| result.map(drop));
    }
    let (mut next, prefix) = (Some(Cursor::START), Bytes::new());
    while let Some(cursor) = next {
        let names;
        (names, next) = retry(|| client.list(&cursor, &prefix, FLUSH_PAGE_KEYS, false)).await?;
        let keys: Vec<_> = names.iter().map(|name| client.key(Bytes::copy_from_slice(name))).collect();
        let results = join_all(keys.iter().map(|key| retry(|| client.delete(key)))).await;
        results.into_iter().try_for_each(|result| result.map(drop))?;
    }
    Ok(())
}

async fn retry<T, F: Future<Output = Result<T, Failure>>>(attempt: impl Fn() -> F) -> Result<T, Failure> {
    for _ in 1..FLUSH_ATTEMPTS {
        match attempt().await {
            Err(failure) if failure.retryable() => tokio::time::sleep(FLUSH_RETRY_DELAY).await,
            result => return result,
        }
    }
    attempt().await
}
