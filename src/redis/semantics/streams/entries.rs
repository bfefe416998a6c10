//! Adding, reading and removing the entries of a stream.

use kv_core::collection::Kind::Stream;
use kv_core::collection::stream::{ALL_IDS, StreamEntry, StreamId};
use kv_core::collection::{Collection, End};
use kv_resp::Reply;

use super::{entries_reply, ids};
use crate::arguments::{Arguments, Keyword};
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;

/// Approximate trimming removes multiples of this many entries, so most additions change only one end of the tree.
const TRIM_STEP: usize = 100;
/// Large entries are removed in smaller steps, so that a capped stream stays near its cap.
const TRIM_STEP_BYTES_MAX: usize = 6 << 10;
const TRIM_LIMIT_DEFAULT: usize = 100 * TRIM_STEP;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

/// The options that `XADD` and `XTRIM` share.
#[derive(Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
}

impl Trim {
    /// Returns whether `option` was one of them.
    fn parse(&mut self, option: &str, arguments: &mut Arguments) -> CommandResult<bool> {
        let unsigned = |arguments: &mut Arguments| {
            let negative = |_| CommandError::other(format!("The {option} argument must be >= 0."));
            usize::try_from(arguments.integer()?).map_err(negative)
        };
        match (option, arguments.rest()) {
            ("LIMIT", [_, ..]) => self.limit = Some(unsigned(arguments)?),
            ("MAXLEN" | "MINID", [next, rest @ ..]) => {
                if self.threshold.is_some() {
                    return Err(syntax_error("MAXLEN and MINID options at the same time are not compatible"));
                }
                if matches!(&next[..], b"~" | b"=") && !rest.is_empty() {
                    self.is_approximate = arguments.bytes()? == "~";
                }
                self.threshold = Some(match option {
                    "MAXLEN" => Threshold::MaxLen(unsigned(arguments)?),
                    _ => Threshold::MinId(ids::parse(arguments.bytes()?)?),
                });
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn check(&self, is_required: bool) -> CommandResult<()> {
        Err(syntax_error(match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if is_required => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => "LIMIT cannot be used without the special ~ option",
            _ => return Ok(()),
        }))
    }

    /// Returns the number of removed entries.
    fn apply(&self, stream: &mut Collection) -> CommandResult<usize> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(len)) => stream.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.entry_positions(id..=StreamId::MAX)?.start,
        };
        if self.is_approximate {
            count = count.min(self.limit.map_or(TRIM_LIMIT_DEFAULT, or_unlimited));
            let step = (TRIM_STEP_BYTES_MAX * stream.len() / stream.bytes().max(1)).clamp(1, TRIM_STEP);
            count -= if count < stream.len() { count % step } else { 0 };
        }
        stream.remove_elements(0..count)?;
        Ok(count)
    }
}

fn syntax_error(reason: &str) -> CommandError {
    CommandError::other(format!("syntax error, {reason}"))
}

pub(super) fn or_unlimited(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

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
    let id = loop {
        let Some(word) = arguments.optional() else { break NewId::Automatic };
        match &*Keyword::new(word) {
            "NOMKSTREAM" => creates = false,
            option if trim.parse(option, arguments)? => {}
            _ => break NewId::parse(word)?,
        }
    };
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
    let reply = entry.update(Stream, |stream| {
        let id = id.resolve(stream.stream_header().last_id, now_ms)?;
        stream.append_entry(id, words)?;
        trimmed = trim.apply(stream)?;
        Ok(ids::reply(id))
    })?;
    entry.wake_waiters();
    entry.side_event = (trimmed > 0).then_some("xtrim");
    Ok(reply)
}

pub fn xtrim(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let mut trim = Trim::default();
    while let Some(option) = arguments.keyword() {
        trim.parse(&option, arguments)?.then_some(()).ok_or(CommandError::Syntax)?;
    }
    trim.check(true)?;
    entry.update(Stream, |stream| trim.apply(stream).map(Reply::count))
}

pub fn xdel(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    if !entry.exists()? {
        return Ok(Reply::Integer(0));
    }
    entry.update(Stream, |stream| {
        let (len, mut header) = (stream.len(), stream.stream_header());
        for text in arguments.rest() {
            let id = ids::parse(text)?;
            let positions = stream.entry_positions(id..=id)?;
            if !positions.is_empty() {
                header.max_deleted_id = header.max_deleted_id.max(id);
                stream.set_stream_header(header);
                stream.remove_elements(positions)?;
            }
        }
        Ok(Reply::count(len - stream.len()))
    })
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
