//! Adding and reading the entries of a stream.

use kv_core::collection::Kind::Stream;
use kv_core::collection::stream::{ALL_IDS, StreamEntry, StreamId};
use kv_core::collection::{Collection, End};
use kv_resp::Reply;

use super::idempotency::Message;
use super::removal::Trim;
use super::{entries_reply, ids, or_unlimited, syntax_error};
use crate::arguments::{Arguments, Keyword};
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;
use crate::semantics::events::Event;

/// The ID argument of `XADD`.
#[derive(Clone, Copy, PartialEq)]
enum NewId {
    Automatic,
    InMillisecond(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> CommandResult<NewId> {
        Ok(match text {
            b"*" => NewId::Automatic,
            [ms @ .., b'-', b'*'] if !ms.contains(&b'-') => NewId::InMillisecond(ids::parse(ms)?.0),
            _ => NewId::Exact(ids::parse(text)?),
        })
    }

    fn resolve(self, last: StreamId, now_ms: u64) -> CommandResult<StreamId> {
        let exhausted = CommandError::other("The stream has exhausted the last possible ID, unable to add more items");
        let lowest = last.checked_add(1).ok_or(exhausted)?;
        match self {
            NewId::Automatic => Ok(lowest.max(StreamId(now_ms, 0))),
            NewId::InMillisecond(ms) if ms >= lowest.0 => Ok(lowest.max(StreamId(ms, 0))),
            NewId::Exact(id) if id >= lowest => Ok(id),
            _ => {
                Err(CommandError::other("The ID specified in XADD is equal or smaller than the target stream top item"))
            }
        }
    }
}

pub fn xadd(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (mut trim, mut creates) = (Trim::default(), true);
    let mut message = None;
    let id = loop {
        let Some(word) = arguments.optional() else { break NewId::Automatic };
        match &*Keyword::new(word) {
            "NOMKSTREAM" => creates = false,
            "IDMP" | "IDMPAUTO" if message.is_some() => {
                return Err(syntax_error("IDMP/IDMPAUTO specified multiple times"));
            }
            option @ ("IDMP" | "IDMPAUTO") => message = Some(Message::parse(option, arguments, entry.now_ms())?),
            option if trim.parse(option, arguments)? => {}
            _ => break NewId::parse(word)?,
        }
    };
    if message.is_some() && id != NewId::Automatic {
        return Err(syntax_error("IDMP/IDMPAUTO can be used only with auto-generated IDs"));
    }
    trim.check(false)?;
    let (words, now_ms, mut trimmed) = (arguments.rest(), entry.now_ms(), 0);
    if words.is_empty() || !words.len().is_multiple_of(2) {
        return Err(CommandError::Arity(arguments.command()));
    }
    if id == NewId::Exact(StreamId::MIN) {
        return Err(CommandError::other("The ID specified in XADD must be greater than 0-0"));
    }
    if !creates && !entry.exists()? {
        return Ok(Reply::Null);
    }
    entry.check_stream_entry(words)?;
    let message = message.map(|message| message.prepare(words, entry)).transpose()?;
    let mut earlier = None;
    let reply = entry.update(Stream, |stream| {
        earlier = message.as_ref().map_or(Ok(None), |message| message.find(stream))?;
        if let Some(id) = earlier {
            return Ok(ids::reply(id));
        }
        let id = id.resolve(stream.stream_header().last_id, now_ms)?;
        stream.append_entry(id, words)?;
        if let Some(message) = message {
            message.track(stream, id)?;
        }
        trimmed = trim.apply(stream)?;
        Ok(ids::reply(id))
    })?;
    entry.wake_waiters();
    entry.events.replacement = earlier.map(|_| Event::None);
    entry.events.second = (trimmed > 0).then_some("xtrim");
    Ok(reply)
}

/// `XRANGE` and `XREVRANGE`.
pub fn range(arguments: &mut Arguments, entry: &mut Entry, from: End) -> CommandResult {
    let (first, second) = (arguments.bytes()?, arguments.bytes()?);
    let (start, end) = if from == End::Front { (first, second) } else { (second, first) };
    let (range, mut count) = (ids::parse_start(start)?..=ids::parse_end(end)?, usize::MAX);
    while let Some(option) = arguments.keyword() {
        count = if &*option == "COUNT" { arguments.clamped()? } else { return Err(CommandError::Syntax) };
    }
    let is_null = count == 0 && entry.exists()?;
    entry.read(Stream, |stream| {
        Ok(if is_null { Reply::NullArray } else { entries_reply(stream.entries(range, from, count)?) })
    })
}

/// `kv.xread id count` is `XREAD` for one key. It replies null if there is no entry.
pub fn read(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (id, count) = (arguments.bytes()?, arguments.clamped()?);
    entry.read(Stream, |stream| {
        let entries = match &id[..] {
            b"$" => vec![],
            b"+" => stream.entries(ALL_IDS, End::Back, 1)?,
            b">" => {
                return Err(CommandError::other(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            id => entries_after(stream, ids::parse(id)?, count)?,
        };
        Ok(if entries.is_empty() { Reply::Null } else { entries_reply(entries) })
    })
}

/// Needs only the root if nothing was added since `id`. A `count` of 0 returns all.
pub(super) fn entries_after(stream: &Collection, id: StreamId, count: usize) -> CommandResult<Vec<StreamEntry>> {
    let Some(start) = id.checked_add(1).filter(|_| id < stream.stream_header().last_id) else { return Ok(vec![]) };
    Ok(stream.entries(start..=StreamId::MAX, End::Front, or_unlimited(count))?)
}

pub fn xsetid(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let too_small =
        |what, bound| CommandError::other(format!("The {what} specified in XSETID is smaller than the {bound}"));
    let (id, mut added, mut deleted) = (ids::parse(arguments.bytes()?)?, None, StreamId::MIN);
    while let Some(option) = arguments.keyword() {
        match &*option {
            "ENTRIESADDED" => {
                let count = u64::try_from(arguments.integer()?);
                added = Some(count.map_err(|_| CommandError::other("entries_added must be positive"))?);
            }
            "MAXDELETEDID" => deleted = ids::parse(arguments.bytes()?)?,
            _ => return Err(CommandError::Syntax),
        }
        if id < deleted {
            return Err(too_small("ID", "provided max_deleted_entry_id"));
        }
    }
    entry.peek()?.ok_or(CommandError::other("no such key"))?;
    entry.update(Stream, |stream| {
        if id < stream.stream_header().max_deleted_id {
            return Err(CommandError::other("The ID specified in XSETID is smaller than current max_deleted_entry_id"));
        }
        if stream.entry_id(stream.len().saturating_sub(1))? > Some(id) {
            return Err(too_small("ID", "target stream top item"));
        }
        if added.is_some_and(|added| added < stream.len() as u64) {
            return Err(too_small("entries_added", "target stream length"));
        }
        let mut header = stream.stream_header();
        (header.last_id, header.entries_added) = (id, added.unwrap_or(header.entries_added));
        if deleted != StreamId::MIN {
            header.max_deleted_id = deleted;
        }
        stream.set_stream_header(header);
        Ok(Reply::OK)
    })
}
