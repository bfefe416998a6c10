//! Managing consumer groups, and reading through them.

use bytes::Bytes;
use kv_core::collection::Kind::Stream;
use kv_core::collection::stream::{Consumer, Group, Pending, StreamEntry, StreamId};
use kv_core::collection::{Collection, End};
use kv_resp::Reply;

use super::entries::entries_after;
use super::progress::Progress;
use super::{Family, entries_reply, entry_reply, find_group, ids, or_unlimited};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;

pub(super) const CONSUMER_CREATED: &str = "xgroup-createconsumer";
/// A read or claim that finds nothing records its consumer at most this often, because that is a replicated write.
const SEEN_INTERVAL_MS: u64 = 1000;
const IDLE_SEARCH_STEP: usize = 1024;
pub(super) const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// The arguments of `XGROUP CREATE` and `XGROUP SETID`.
struct Position<'a> {
    group: &'a Bytes,
    id: &'a Bytes,
    entries_read: Option<u64>,
    creates_stream: bool,
}

impl<'a> Position<'a> {
    fn parse(arguments: &mut Arguments<'a>, may_create: bool) -> CommandResult<Position<'a>> {
        let (group, id) = (arguments.bytes()?, arguments.bytes()?);
        let mut position = Position { group, id, entries_read: None, creates_stream: false };
        while let Some(option) = arguments.keyword() {
            match (&*option, arguments.rest().len()) {
                ("MKSTREAM", _) if may_create => position.creates_stream = true,
                ("ENTRIESREAD", 1..) => match arguments.integer()? {
                    ..-1 => return Err(CommandError::other("value for ENTRIESREAD must be positive or -1")),
                    count => position.entries_read = count.try_into().ok(),
                },
                _ => return Err(arguments.subcommand_error()),
            }
        }
        Ok(position)
    }
}

fn capped(entries_read: Option<u64>, stream: &Collection) -> Option<u64> {
    entries_read.map(|read| read.min(stream.stream_header().entries_added))
}

fn require_key(entry: &Entry) -> CommandResult<()> {
    entry.peek()?.map(drop).ok_or(CommandError::other(
        "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
         to create an empty stream automatically.",
    ))
}

fn update_group(
    entry: &mut Entry,
    name: &[u8],
    command: impl FnOnce(&mut Collection, Group) -> CommandResult,
) -> CommandResult {
    require_key(entry)?;
    let key = entry.name();
    entry.update(Stream, |stream| {
        let group = find_group(stream, key, name, Family::Administration)?;
        command(stream, group)
    })
}

pub fn create(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let Position { group, id, entries_read, creates_stream } = Position::parse(arguments, true)?;
    entry.check_stream_name(group)?;
    if !creates_stream {
        require_key(entry)?;
    }
    entry.update(Stream, |stream| {
        let id = if id == "$" { stream.stream_header().last_id } else { ids::parse(id)? };
        if stream.group(group)?.is_some() {
            return Err(CommandError::Coded("BUSYGROUP Consumer Group name already exists".into()));
        }
        stream.create_group(group, id, capped(entries_read, stream))?;
        Ok(Reply::OK)
    })
}

pub fn set_id(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let Position { group, id, entries_read, .. } = Position::parse(arguments, false)?;
    entry.wake_waiters();
    update_group(entry, group, |stream, mut group| {
        group.last_id = if id == "$" { stream.stream_header().last_id } else { ids::parse_bound(id, 0)? };
        group.entries_read = capped(entries_read, stream);
        stream.save_group(&group)?;
        Ok(Reply::OK)
    })
}

pub fn destroy(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    require_key(entry)?;
    entry.wake_waiters();
    entry.update(Stream, |stream| {
        let group = stream.group(arguments.bytes()?)?;
        group.iter().try_for_each(|group| stream.remove_group(group))?;
        Ok(Reply::Integer(group.is_some().into()))
    })
}

pub fn create_consumer(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (group, name, now_ms) = (arguments.bytes()?, arguments.bytes()?, entry.now_ms());
    entry.check_stream_name(name)?;
    update_group(entry, group, |stream, group| {
        let is_created = stream.consumer(&group, name)?.is_none() && stream.touch_consumer(&group, name, now_ms)?.1;
        Ok(Reply::Integer(is_created.into()))
    })
}

pub fn delete_consumer(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let now_ms = entry.now_ms();
    update_group(entry, arguments.bytes()?, |stream, group| {
        let consumer = stream.consumer(&group, arguments.bytes()?)?.filter(|consumer| !consumer.is_placeholder());
        let Some(consumer) = consumer else { return Ok(Reply::Integer(0)) };
        Ok(Reply::count(stream.discard_consumer(&group, &consumer, now_ms)?))
    })
}

pub fn xack(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.update(Stream, |stream| {
        let (Some(group), mut count) = (stream.group(arguments.bytes()?)?, 0) else { return Ok(Reply::Integer(0)) };
        for id in arguments.rest() {
            count += usize::from(stream.remove_pending(&group, ids::parse(id)?)?);
        }
        Ok(Reply::count(count))
    })
}

/// The group of an `XREADGROUP`, and where in the consumer's history it starts. `None` asks for new entries.
fn parse_read(arguments: &mut Arguments, stream: &Collection, key: &[u8]) -> CommandResult<(Group, Option<StreamId>)> {
    let group = find_group(stream, key, arguments.bytes()?, Family::Read)?;
    match &arguments.bytes()?[..] {
        b">" => Ok((group, None)),
        [symbol @ (b'$' | b'+')] => Err(CommandError::other(format!(
            "The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result \
             set.",
            char::from(*symbol)
        ))),
        id => Ok((group, ids::parse(id)?.checked_add(1))),
    }
}

pub(super) fn was_seen_recently(stream: &Collection, group: &Group, name: &[u8], now_ms: u64) -> CommandResult<bool> {
    Ok(stream.consumer(group, name)?.is_some_and(|consumer| now_ms.abs_diff(consumer.seen_ms) < SEEN_INTERVAL_MS))
}

/// `kv.xcheck group id [consumer]` fails where [`read`] would, and replies whether that may have a result or an effect.
pub fn check_read(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (key, now_ms) = (entry.name(), entry.now_ms());
    entry.read(Stream, |stream| {
        let (group, start) = parse_read(arguments, stream, key)?;
        let is_seen = arguments.optional().map_or(Ok(true), |name| was_seen_recently(stream, &group, name, now_ms))?;
        Ok(Reply::Integer((!is_seen || start.is_some() || group.last_id < stream.stream_header().last_id).into()))
    })
}

/// `kv.xreadgroup group id consumer count [NOACK]` is `XREADGROUP` for one key. Without new entries it replies null.
pub fn read(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    deliver(None, arguments, entry)
}

/// `kv.xreadclaim ms ...` is the same with `CLAIM`. Idle pending entries precede the new ones.
pub fn read_with_claim(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    deliver(Some(arguments.clamped()? as u64), arguments, entry)
}

fn deliver(claim_ms: Option<u64>, arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (key, now_ms, mut is_new) = (entry.name(), entry.now_ms(), false);
    arguments.rest().get(2).into_iter().try_for_each(|consumer| entry.check_stream_name(consumer))?;
    let reply = entry.update(Stream, |stream| {
        let (mut group, start) = parse_read(arguments, stream, key)?;
        let (name, count, needs_ack) = (arguments.bytes()?, arguments.clamped()?, arguments.rest().is_empty());
        let idle = match claim_ms.filter(|_| start.is_none()) {
            Some(idle_ms) => find_idle(stream, &group, now_ms.saturating_sub(idle_ms), or_unlimited(count))?,
            None => vec![],
        };
        let room = if start.is_none() { or_unlimited(count) - idle.len() } else { 0 };
        let entries = if room > 0 { entries_after(stream, group.last_id, room)? } else { vec![] };
        let is_empty = idle.is_empty() && entries.is_empty();
        if start.is_none() && is_empty && was_seen_recently(stream, &group, name, now_ms)? {
            return Ok(Reply::Null);
        }
        let mut consumer;
        (consumer, is_new) = stream.touch_consumer(&group, name, now_ms)?;
        if let Some(start) = start {
            return read_history(stream, &group, &consumer, start, or_unlimited(count));
        }
        if is_empty {
            return Ok(Reply::Null);
        }
        if needs_ack || !idle.is_empty() {
            stream.mark_active(&group, &mut consumer)?;
        }
        let mut replies = vec![];
        for Pending { id, delivered_ms, deliveries, .. } in idle {
            stream.set_pending(&group, &consumer.delivery(id, now_ms, one_more(deliveries)))?;
            let found = stream.entries(id..=id, End::Front, 1)?.pop();
            replies.extend(found.map(|found| claimed_reply(found, [now_ms - delivered_ms, deliveries])));
        }
        let progress = Progress::of(stream)?;
        for (id, _) in &entries {
            progress.advance(&mut group, *id);
            if needs_ack {
                stream.set_pending(&group, &consumer.delivery(*id, now_ms, 1))?;
            }
        }
        stream.save_group(&group)?;
        if claim_ms.is_none() {
            return Ok(entries_reply(entries));
        }
        replies.extend(entries.into_iter().map(|found| claimed_reply(found, [0, 0])));
        Ok(Reply::Array(replies))
    })?;
    entry.events.second = is_new.then_some(CONSUMER_CREATED);
    Ok(reply)
}

/// The numbers are the idle time and the earlier deliveries.
fn claimed_reply(entry: StreamEntry, numbers: [u64; 2]) -> Reply {
    let mut reply = entry_reply(entry);
    if let Reply::Array(parts) = &mut reply {
        parts.extend(numbers.map(|number| Reply::count(number as usize)));
    }
    reply
}

/// Pending entries that were last delivered by `latest_ms`, the longest idle first. They have no index by time, so the
/// search ends with the step in which it has found enough.
fn find_idle(stream: &Collection, group: &Group, latest_ms: u64, count: usize) -> CommandResult<Vec<Pending>> {
    let mut found = vec![];
    let mut next = stream.entry_id(0)?;
    while let Some(start) = next.filter(|_| found.len() < count) {
        let page = stream.pending(group, None, start..=StreamId::MAX, End::Front, IDLE_SEARCH_STEP)?;
        next = page.get(IDLE_SEARCH_STEP - 1).and_then(|last| last.id.checked_add(1));
        let mut idle = Vec::from_iter(page.into_iter().filter(|pending| pending.delivered_ms <= latest_ms));
        idle.sort_by_key(|pending| pending.delivered_ms);
        for pending in idle {
            if found.len() < count && !stream.entry_positions(pending.id..=pending.id)?.is_empty() {
                found.push(pending);
            }
        }
    }
    found.sort_by_key(|pending| pending.delivered_ms);
    Ok(found)
}

/// The count stays at the value by which `XNACK FATAL` marks an entry.
pub(super) fn one_more(deliveries: u64) -> u64 {
    deliveries.saturating_add(1).min(DELIVERIES_MAX)
}

fn read_history(
    stream: &mut Collection,
    group: &Group,
    consumer: &Consumer,
    start: StreamId,
    count: usize,
) -> CommandResult {
    let pending = stream.pending(group, Some(consumer), start..=StreamId::MAX, End::Front, count)?;
    let replies = pending.into_iter().map(|pending| {
        let Some(found) = stream.entries(pending.id..=pending.id, End::Front, 1)?.pop() else {
            return Ok(Reply::Array(vec![ids::reply(pending.id), Reply::NullArray]));
        };
        stream.set_pending(group, &consumer.delivery(pending.id, consumer.seen_ms, one_more(pending.deliveries)))?;
        Ok(entry_reply(found))
    });
    replies.collect::<CommandResult<_>>().map(Reply::Array)
}
