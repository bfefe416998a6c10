//! Listing pending entries, releasing them, and passing them to another consumer.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kv_core::collection::Kind::Stream;
use kv_core::collection::stream::{ALL_IDS, Consumer, Group, Pending, StreamId};
use kv_core::collection::{Collection, End};
use kv_resp::Reply;

use super::groups::{CONSUMER_CREATED, DELIVERIES_MAX, one_more, was_seen_recently};
use super::{Family, entry_reply, find_group, ids, visible_consumers};
use crate::arguments::{Arguments, Keyword};
use crate::error::{CommandError, CommandResult, QUOTE_BYTES_MAX, quote};
use crate::semantics::Entry;

/// `XAUTOCLAIM` examines up to this many entries for each that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;
const SEARCH_STEP: usize = 128;

pub fn xpending(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (key, name, now_ms) = (entry.name(), arguments.bytes()?, entry.now_ms());
    let query = (!arguments.rest().is_empty()).then(|| PendingQuery::parse(arguments)).transpose()?;
    entry.read(Stream, |stream| {
        let group = find_group(stream, key, name, Family::Pending)?;
        query.map_or_else(|| summarize(stream, &group), |query| query.run(stream, &group, now_ms))
    })
}

fn summarize(stream: &Collection, group: &Group) -> CommandResult {
    let (mut reply, mut owners) = (vec![Reply::count(stream.pending_len(group, None)?)], vec![]);
    for end in [End::Front, End::Back] {
        reply.push(
            stream.pending(group, None, ALL_IDS, end, 1)?.pop().map_or(Reply::Null, |found| ids::reply(found.id)),
        );
    }
    for consumer in visible_consumers(stream, group)? {
        if let count @ 1.. = stream.pending_len(group, Some(&consumer))? {
            owners.push(Reply::Array(vec![Reply::Bulk(consumer.name), Reply::text(count.to_string())]));
        }
    }
    reply.push(if reply[0] == Reply::Integer(0) { Reply::NullArray } else { Reply::Array(owners) });
    Ok(Reply::Array(reply))
}

struct PendingQuery<'a> {
    idle_ms_min: usize,
    range: RangeInclusive<StreamId>,
    count: usize,
    consumer: Option<&'a Bytes>,
}

impl<'a> PendingQuery<'a> {
    fn parse(arguments: &mut Arguments<'a>) -> CommandResult<PendingQuery<'a>> {
        if !(3..=6).contains(&arguments.rest().len()) {
            return Err(CommandError::Syntax);
        }
        let idle_ms_min = if arguments.skip_keyword("IDLE") { arguments.clamped()? } else { 0 };
        let (start, end, count) = (arguments.bytes()?, arguments.bytes()?, arguments.clamped()?);
        let range = ids::parse_start(start)?..=ids::parse_end(end)?;
        Ok(PendingQuery { idle_ms_min, range, count, consumer: arguments.optional() })
    }

    fn run(self, stream: &Collection, group: &Group, now_ms: u64) -> CommandResult {
        let owner = self.consumer.map_or(Ok(None), |name| stream.consumer(group, name))?;
        let (mut next, mut found) =
            ((owner.is_some() || self.consumer.is_none()).then_some(*self.range.start()), vec![]);
        while let Some(start) = next.filter(|_| found.len() < self.count) {
            let step = if self.idle_ms_min == 0 { self.count.min(SEARCH_STEP) } else { SEARCH_STEP };
            let page = stream.pending(group, owner.as_ref(), start..=*self.range.end(), End::Front, step)?;
            next = page.get(step - 1).and_then(|last| last.id.checked_add(1));
            found.extend(page.into_iter().filter(|pending| idle_ms(pending, now_ms) >= self.idle_ms_min));
        }
        let replies = found.into_iter().take(self.count).map(|pending| {
            let [idle, deliveries] = [idle_ms(&pending, now_ms), pending.deliveries as usize].map(Reply::count);
            let idle = if pending.is_released() { Reply::Integer(-1) } else { idle };
            Reply::Array(vec![ids::reply(pending.id), Reply::Bulk(pending.consumer), idle, deliveries])
        });
        Ok(Reply::Array(replies.collect()))
    }
}

fn idle_ms(pending: &Pending, now_ms: u64) -> usize {
    if pending.is_released() { usize::MAX } else { now_ms.saturating_sub(pending.delivered_ms) as usize }
}

/// One run of `XCLAIM` or `XAUTOCLAIM`.
#[derive(Default)]
struct Claim {
    name: Bytes,
    now_ms: u64,
    idle_ms_min: usize,
    delivered_ms: Option<u64>,
    deliveries: Option<u64>,
    is_forced: bool,
    is_replayed: bool,
    wants_only_ids: bool,
    /// Set once it has been seen, with whether that created it.
    consumer: Option<(Consumer, bool)>,
    claimed: Vec<Reply>,
    deleted: Vec<Reply>,
}

impl Claim {
    fn new(name: &Bytes, entry: &Entry) -> CommandResult<Claim> {
        entry.check_stream_name(name)?;
        Ok(Claim { name: name.clone(), now_ms: entry.now_ms(), is_replayed: entry.is_replayed(), ..Claim::default() })
    }

    /// The options of `XCLAIM`. Returns `LASTID`.
    fn parse_options(&mut self, arguments: &mut Arguments) -> CommandResult<StreamId> {
        let mut last_id = StreamId::MIN;
        while let Some(word) = arguments.optional() {
            match (&*Keyword::new(word), arguments.rest().len()) {
                ("FORCE", _) => self.is_forced = true,
                ("JUSTID", _) => self.wants_only_ids = true,
                ("IDLE", 1..) => self.delivered_ms = self.now_ms.checked_sub_signed(integer(arguments, "IDLE option")?),
                ("TIME", 1..) => self.delivered_ms = integer(arguments, "TIME option")?.try_into().ok(),
                ("RETRYCOUNT", 1..) => self.deliveries = integer(arguments, "RETRYCOUNT option")?.try_into().ok(),
                ("LASTID", 1..) => last_id = ids::parse(arguments.bytes()?)?,
                _ => {
                    let option = quote(word, QUOTE_BYTES_MAX);
                    return Err(CommandError::other(format!("Unrecognized XCLAIM option '{option}'")));
                }
            }
        }
        Ok(last_id)
    }

    fn attempt(&mut self, stream: &mut Collection, group: &Group, id: StreamId) -> CommandResult<()> {
        let found = match stream.entries(id..=id, End::Front, 1)?.pop() {
            Some(found) => found,
            // A rewritten AOF restores each pending entry with a forced claim, even if the stream has deleted it.
            None if self.is_replayed && self.is_forced && stream.find_pending(group, id)?.is_none() => (id, vec![]),
            None => {
                self.deleted.extend(stream.remove_pending(group, id)?.then(|| ids::reply(id)));
                return Ok(());
            }
        };
        let deliveries = match stream.find_pending(group, id)? {
            Some(pending) if idle_ms(&pending, self.now_ms) >= self.idle_ms_min => pending.deliveries,
            None if self.is_forced => 1,
            _ => return Ok(()),
        };
        let (consumer, _) = match &mut self.consumer {
            Some(known) => known,
            unknown => unknown.insert(stream.touch_consumer(group, &self.name, self.now_ms)?),
        };
        let deliveries = self.deliveries.unwrap_or(if self.wants_only_ids { deliveries } else { one_more(deliveries) });
        let delivered_ms = self.delivered_ms.unwrap_or(u64::MAX).min(self.now_ms);
        stream.set_pending(group, &consumer.delivery(id, delivered_ms, deliveries))?;
        self.claimed.push(if self.wants_only_ids { ids::reply(id) } else { entry_reply(found) });
        Ok(())
    }

    /// Records the attempt in the consumer, even if it has claimed nothing.
    fn finish(&mut self, stream: &mut Collection, group: &Group) -> CommandResult<()> {
        if let Some((consumer, _)) = &mut self.consumer {
            stream.mark_active(group, consumer)?;
        } else if !was_seen_recently(stream, group, &self.name, self.now_ms)? {
            self.consumer = Some(stream.touch_consumer(group, &self.name, self.now_ms)?);
        }
        Ok(())
    }

    fn event(&self) -> Option<&'static str> {
        matches!(self.consumer, Some((_, true))).then_some(CONSUMER_CREATED)
    }
}

fn integer(arguments: &mut Arguments, what: &str) -> CommandResult<i64> {
    let command = arguments.command();
    arguments
        .integer()
        .map_err(|_| CommandError::other(format!("Invalid {what} argument for {}", command.to_uppercase())))
}

pub fn xclaim(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (key, group, mut claim) = (entry.name(), arguments.bytes()?, Claim::new(arguments.bytes()?, entry)?);
    let bytes_max = 2 * entry.collection_bytes_max();
    let reply = entry.update(Stream, |stream| {
        let mut group = find_group(stream, key, group, Family::Pending)?;
        claim.idle_ms_min = integer(arguments, "min-idle-time")?.max(0) as usize;
        let wanted = Vec::from_iter(arguments.rest().iter().map_while(|text| ids::parse(text).ok()));
        arguments.take(wanted.len())?;
        let (last_id, mut bytes) = (claim.parse_options(arguments)?, 0);
        if last_id > group.last_id {
            group.last_id = last_id;
            stream.save_group(&group)?;
        }
        for id in wanted {
            let earlier = claim.claimed.len();
            claim.attempt(stream, &group, id)?;
            // An ID may be repeated, so the size of the stream does not bound the reply.
            bytes += claim.claimed.get(earlier).map_or(0, Reply::weight);
            if bytes > bytes_max {
                return Err(CommandError::other("the reply would exceed twice limits.object_bytes_max; claim fewer"));
            }
        }
        claim.finish(stream, &group)?;
        Ok(Reply::Array(std::mem::take(&mut claim.claimed)))
    })?;
    entry.events.second = claim.event();
    Ok(reply)
}

pub fn xautoclaim(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (key, group, mut claim) = (entry.name(), arguments.bytes()?, Claim::new(arguments.bytes()?, entry)?);
    claim.idle_ms_min = integer(arguments, "min-idle-time")?.max(0) as usize;
    let (start, mut count) = (ids::parse_start(arguments.bytes()?)?, 100);
    while let Some(option) = arguments.keyword() {
        match (&*option, arguments.rest().len()) {
            ("JUSTID", _) => claim.wants_only_ids = true,
            ("COUNT", 1..) => {
                let valid = arguments.clamped().ok().filter(|count| (1..1 << 59).contains(count));
                count = valid.ok_or(CommandError::other("COUNT must be > 0"))?;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let reply = entry.update(Stream, |stream| {
        let (group, attempts) = (find_group(stream, key, group, Family::Pending)?, ATTEMPTS_PER_CLAIM * count);
        let mut candidates = stream.pending(&group, None, start..=StreamId::MAX, End::Front, attempts + 1)?.into_iter();
        for candidate in candidates.by_ref().take(attempts) {
            claim.attempt(stream, &group, candidate.id)?;
            if claim.claimed.len() + claim.deleted.len() == count {
                break;
            }
        }
        claim.finish(stream, &group)?;
        let [claimed, deleted] = [&mut claim.claimed, &mut claim.deleted].map(std::mem::take).map(Reply::Array);
        Ok(Reply::Array(vec![ids::reply(candidates.next().map_or(StreamId::MIN, |next| next.id)), claimed, deleted]))
    })?;
    entry.events.second = claim.event();
    Ok(reply)
}

/// The arguments of `XNACK` after the group.
struct Release {
    ids: Vec<StreamId>,
    adjust_deliveries: fn(u64) -> u64,
    deliveries: Option<u64>,
    is_forced: bool,
}

impl Release {
    fn parse(arguments: &mut Arguments) -> CommandResult<Release> {
        let adjust_deliveries: fn(u64) -> u64 = match arguments.keyword().as_deref() {
            Some("SILENT") => |count| count.saturating_sub(1),
            Some("FAIL") => |count| count,
            Some("FATAL") => |_| DELIVERIES_MAX,
            _ => return Err(CommandError::other("mode must be SILENT, FAIL, or FATAL")),
        };
        let mut release = Release { ids: vec![], adjust_deliveries, deliveries: None, is_forced: false };
        let mut texts = None;
        while let Some(word) = arguments.optional() {
            match (&*Keyword::new(word), arguments.rest().len()) {
                ("IDS", 1..) => {
                    let count = arguments.at_least(1, "numids must be a positive integer")?;
                    texts = Some(
                        arguments.take(count).map_err(|_| CommandError::other("number of IDs doesn't match numids"))?,
                    );
                }
                ("FORCE", _) => release.is_forced = true,
                ("RETRYCOUNT", 1..) => {
                    let negative = |_| CommandError::other("Invalid RETRYCOUNT value, must be >= 0");
                    release.deliveries = Some(arguments.integer()?.try_into().map_err(negative)?);
                }
                _ => {
                    let option = quote(word, QUOTE_BYTES_MAX);
                    return Err(CommandError::other(format!("Unrecognized XNACK option '{option}'")));
                }
            }
        }
        let texts = texts.ok_or(CommandError::other("syntax error, expected IDS keyword"))?;
        release.ids = texts.iter().map(|text| ids::parse(text)).collect::<CommandResult<_>>()?;
        Ok(release)
    }
}

pub fn xnack(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let key = entry.name();
    entry.wake_waiters();
    entry.update(Stream, |stream| {
        let group = find_group(stream, key, arguments.bytes()?, Family::Pending)?;
        let release = Release::parse(arguments)?;
        let mut count = 0;
        for id in release.ids {
            let deliveries = match stream.find_pending(&group, id)? {
                Some(pending) => pending.deliveries,
                None if release.is_forced && !stream.entry_positions(id..=id)?.is_empty() => 0,
                None => continue,
            };
            let holder = match stream.consumer(&group, b"")? {
                Some(holder) => holder,
                None => stream.touch_consumer(&group, &Bytes::new(), 0)?.0,
            };
            let deliveries = release.deliveries.unwrap_or((release.adjust_deliveries)(deliveries));
            stream.set_pending(&group, &holder.delivery(id, 0, deliveries))?;
            count += 1;
        }
        Ok(Reply::Integer(count))
    })
}
