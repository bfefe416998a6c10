//! Removing the entries of a stream.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::ops::RangeInclusive;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::Kind::Stream;
use kv_core::collection::stream::{Group, StreamId};
use kv_core::collection::{Collection, End};
use kv_resp::Reply;

use super::{ids, or_unlimited, syntax_error};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;

/// The replies of `XDELEX` and `XACKDEL` for each ID.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;
/// The work units of a search among a group's pending entries.
const SEARCH_COST: usize = 64;

/// Approximate trimming proceeds in steps of this many entries, so most additions change only one end of the tree.
const TRIM_STEP: usize = 100;
/// Large entries are removed in smaller steps, so that a capped stream stays near its cap.
const TRIM_STEP_BYTES_MAX: usize = 6 << 10;
const TRIM_LIMIT_DEFAULT: usize = 100 * TRIM_STEP;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

/// What a removal does about the consumer groups.
#[derive(Clone, Copy, PartialEq)]
enum References {
    Keep,
    Delete,
    /// It removes only the entries that no group needs.
    Respect,
}

impl References {
    fn parse(option: &str) -> Option<References> {
        match option {
            "KEEPREF" => Some(References::Keep),
            "DELREF" => Some(References::Delete),
            "ACKED" => Some(References::Respect),
            _ => None,
        }
    }
}

/// The options that `XADD` and `XTRIM` share.
#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
    references: Option<References>,
}

impl Trim {
    /// Returns whether `option` was one of them.
    pub fn parse(&mut self, option: &str, arguments: &mut Arguments) -> CommandResult<bool> {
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
            _ if let (None, new @ Some(_)) = (self.references, References::parse(option)) => self.references = new,
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub fn check(&self, is_required: bool) -> CommandResult<()> {
        Err(syntax_error(match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if is_required => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => "LIMIT cannot be used without the special ~ option",
            _ => return Ok(()),
        }))
    }

    /// Returns the number of removed entries.
    pub fn apply(&self, stream: &mut Collection) -> CommandResult<usize> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(len)) => stream.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.entry_positions(id..=StreamId::MAX)?.start,
        };
        if self.is_approximate {
            count = count.min(self.limit.map_or(TRIM_LIMIT_DEFAULT, or_unlimited));
            if count < stream.len() {
                // Like the nodes of Redis, the steps begin at the first entry that was ever added.
                let removed = stream.stream_header().entries_added.saturating_sub(stream.len() as u64);
                count = count.saturating_sub(((removed + count as u64) % trim_step(stream) as u64) as usize);
            }
        }
        match (self.references.filter(|_| count > 0), self.threshold) {
            (Some(References::Respect), Some(Threshold::MinId(id))) => {
                return trim_acknowledged(stream, id.checked_add(-1).unwrap_or_default(), count);
            }
            (Some(References::Respect), _) => return trim_acknowledged(stream, StreamId::MAX, count),
            (Some(References::Delete), _) => {
                remove_references(stream, stream.entry_id(count - 1)?.unwrap_or_default())?
            }
            _ => {}
        }
        stream.remove_elements(0..count)?;
        Ok(count)
    }
}

pub(super) fn trim_step(stream: &Collection) -> usize {
    (TRIM_STEP_BYTES_MAX * stream.len() / stream.bytes().max(1)).clamp(1, TRIM_STEP)
}

/// Removes up to `count` entries, no later than `last`, that every group has read and acknowledged.
fn trim_acknowledged(stream: &mut Collection, last: StreamId, count: usize) -> CommandResult<usize> {
    let groups = stream.groups()?;
    let last = groups.iter().map(|group| group.last_id).fold(last, StreamId::min);
    let mut removed = 0;
    let mut next = stream.entry_id(0)?;
    // The next pending entry of each group that has one, so that a run does not ask all groups again.
    let mut upcoming = BinaryHeap::from_iter((0..groups.len()).map(|group| Reverse((StreamId::MIN, group))));
    while let Some(first) = next.filter(|first| *first <= last && removed < count) {
        while let Some(&Reverse((id, group))) = upcoming.peek()
            && id < first
        {
            upcoming.pop();
            upcoming.extend(first_pending(stream, &groups[group], first..=last)?.map(|id| Reverse((id, group))));
        }
        let pending = upcoming.peek().map(|Reverse((id, _))| *id);
        let end = pending.and_then(|id| id.checked_add(-1)).unwrap_or(last);
        let run = stream.entry_positions(first..=end)?;
        let len = run.len().min(count - removed);
        stream.remove_elements(run.start..run.start + len)?;
        removed += len;
        next = pending.and_then(|id| id.checked_add(1));
    }
    Ok(removed)
}

fn first_pending(stream: &Collection, group: &Group, ids: RangeInclusive<StreamId>) -> CommandResult<Option<StreamId>> {
    allowance::spend(SEARCH_COST)?;
    Ok(stream.pending(group, None, ids, End::Front, 1)?.pop().map(|pending| pending.id))
}

/// Those of `ids` that are pending in the group. Each search skips to the next entry of the other list, so the shorter
/// of the two lists decides the cost.
fn pending_among(stream: &Collection, group: &Group, ids: &BTreeSet<StreamId>) -> CommandResult<Vec<StreamId>> {
    let mut found = vec![];
    let mut next = ids.first();
    while let Some((first, last)) = next.zip(ids.last()) {
        let Some(pending) = first_pending(stream, group, *first..=*last)? else { break };
        if ids.contains(&pending) {
            found.push(pending);
        }
        next = ids.range(pending..).find(|id| **id > pending);
    }
    Ok(found)
}

/// Removes the entries up to `last` from the pending ones of every group.
fn remove_references(stream: &mut Collection, last: StreamId) -> CommandResult<()> {
    let first = stream.entry_id(0)?.unwrap_or_default();
    for group in stream.groups()? {
        allowance::spend(SEARCH_COST)?;
        for pending in stream.pending(&group, None, first..=last, End::Front, usize::MAX)? {
            if !stream.entry_positions(pending.id..=pending.id)?.is_empty() {
                stream.remove_pending(&group, pending.id)?;
            }
        }
    }
    Ok(())
}

pub fn xtrim(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let mut trim = Trim::default();
    while let Some(option) = arguments.keyword() {
        trim.parse(&option, arguments)?.then_some(()).ok_or(CommandError::Syntax)?;
    }
    trim.check(true)?;
    entry.update(Stream, |stream| trim.apply(stream).map(Reply::count))
}

/// Applies `references` to all entries that are about to be deleted. Returns those that must stay.
fn resolve_references(
    stream: &mut Collection,
    mut ids: BTreeSet<StreamId>,
    references: References,
) -> CommandResult<BTreeSet<StreamId>> {
    let mut needed = BTreeSet::new();
    if references == References::Keep || ids.is_empty() {
        return Ok(needed);
    }
    for group in stream.groups()? {
        if references == References::Delete {
            for id in pending_among(stream, &group, &ids)? {
                stream.remove_pending(&group, id)?;
            }
            continue;
        }
        // The later groups need not be asked about an entry that this one has not read or not acknowledged.
        while ids.last().is_some_and(|id| *id > group.last_id) {
            needed.extend(ids.pop_last());
        }
        for id in pending_among(stream, &group, &ids)? {
            needed.extend(ids.take(&id));
        }
    }
    Ok(needed)
}

fn delete(stream: &mut Collection, id: StreamId) -> CommandResult<i64> {
    let positions = stream.entry_positions(id..=id)?;
    if positions.is_empty() {
        return Ok(NOT_FOUND);
    }
    let mut header = stream.stream_header();
    header.max_deleted_id = header.max_deleted_id.max(id);
    stream.set_stream_header(header);
    stream.remove_elements(positions)?;
    Ok(DELETED)
}

pub fn xdel(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    if !entry.exists()? {
        return Ok(Reply::Integer(0));
    }
    entry.update(Stream, |stream| {
        let len = stream.len();
        for text in arguments.rest() {
            delete(stream, ids::parse(text)?)?;
        }
        Ok(Reply::count(len - stream.len()))
    })
}

fn parse_deletion<'a>(arguments: &mut Arguments<'a>) -> CommandResult<(References, &'a [Bytes])> {
    let mut references = None;
    let mut texts = None;
    while let Some(option) = arguments.keyword() {
        if &*option == "IDS" {
            let count = arguments.at_least(1, "Number of IDs must be a positive integer")?;
            let mismatch = |_| CommandError::other("The `numids` parameter must match the number of arguments");
            texts = Some(arguments.take(count).map_err(mismatch)?);
        } else {
            references = Some(References::parse(&option).filter(|_| references.is_none()).ok_or(CommandError::Syntax)?);
        }
    }
    Ok((references.unwrap_or(References::Keep), texts.ok_or(CommandError::other("IDS option is required"))?))
}

pub fn xdelex(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    delete_each(None, arguments, entry)
}

pub fn xackdel(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    delete_each(Some(arguments.bytes()?), arguments, entry)
}

/// With a group, it first acknowledges each entry, and skips those that were not pending.
fn delete_each(group: Option<&Bytes>, arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let old_len = entry.collection(Stream)?.map(Collection::len);
    let (references, texts) = parse_deletion(arguments)?;
    let reply = entry.update(Stream, |stream| {
        let group = group.map(|name| stream.group(name)).transpose()?;
        if old_len.is_none() || matches!(group, Some(None)) {
            return Ok(Reply::Array(vec![Reply::Integer(NOT_FOUND); texts.len()]));
        }
        let group = group.flatten();
        let mut targets = Vec::with_capacity(texts.len());
        for text in texts {
            let id = ids::parse(text)?;
            let is_target = group.as_ref().map_or(Ok(true), |group| stream.remove_pending(group, id))?;
            targets.push(is_target.then_some(id));
        }
        let needed = resolve_references(stream, targets.iter().flatten().copied().collect(), references)?;
        let codes = targets.into_iter().map(|target| match target {
            None => Ok(NOT_FOUND),
            Some(id) if needed.contains(&id) => Ok(STILL_NEEDED),
            Some(id) if group.is_some() => delete(stream, id).map(|_| DELETED),
            Some(id) => delete(stream, id),
        });
        codes.map(|code| code.map(Reply::Integer)).collect::<CommandResult<_>>().map(Reply::Array)
    })?;
    entry.events.second = (entry.collection(Stream)?.map(Collection::len) != old_len).then_some("xdel");
    Ok(reply)
}
