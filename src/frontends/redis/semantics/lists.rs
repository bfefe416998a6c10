//! Commands on one list.

use std::ops::ControlFlow::{Break, Continue};

use kv_core::collection::Kind::List;
use kv_core::collection::{Collection, End};
use kv_resp::Reply;

use super::elements::{negatable, pop_count, resolve_indexes};
use super::entry::Entry;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

/// Visiting an element costs about as much as copying this many bytes.
const VISIT_WORK_BYTES: usize = 32;

/// `LEFT` or `RIGHT`.
pub fn parse_end(arguments: &mut Arguments) -> CommandResult<End> {
    match arguments.keyword().as_deref() {
        Some("LEFT") => Ok(End::Front),
        Some("RIGHT") => Ok(End::Back),
        _ => Err(CommandError::Syntax),
    }
}

pub fn push(arguments: &mut Arguments, entry: &mut Entry, end: End) -> CommandResult {
    entry.check_elements(arguments.rest())?;
    entry.check_additions(List, arguments.rest().iter().map(|element| (&element[..], 0)))?;
    entry.update(List, |list| {
        arguments.rest().iter().try_for_each(|element| list.push(end, element))?;
        Ok(Reply::count(list.len()))
    })
}

/// `LPUSHX` and `RPUSHX`.
pub fn push_if_exists(arguments: &mut Arguments, entry: &mut Entry, end: End) -> CommandResult {
    if entry.exists()? { push(arguments, entry, end) } else { Ok(Reply::Integer(0)) }
}

pub fn pop(arguments: &mut Arguments, entry: &mut Entry, end: End) -> CommandResult {
    if arguments.rest().len() > 1 {
        return Err(CommandError::Arity(arguments.command()));
    }
    let count = pop_count(arguments)?;
    entry.update(List, |list| {
        Ok(match count {
            None => Reply::maybe(list.pop(end, 1)?.pop()),
            Some(_) if list.is_empty() => Reply::NullArray,
            Some(count) => Reply::Array(list.pop(end, count)?.into_iter().map(Reply::Bulk).collect()),
        })
    })
}

pub fn lindex(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(List, |list| {
        if list.is_empty() {
            return Ok(Reply::Null);
        }
        let Some(position) = resolve_index(list, arguments.integer()?) else { return Ok(Reply::Null) };
        Ok(Reply::maybe(list.elements(position..position + 1, End::Front)?.pop()))
    })
}

pub fn lset(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.check_elements(arguments.rest().last())?;
    entry.update(List, |list| {
        if list.is_empty() {
            return Err(CommandError::other("no such key"));
        }
        let position = resolve_index(list, arguments.integer()?).ok_or(CommandError::other("index out of range"))?;
        list.replace(position, arguments.bytes()?)?;
        Ok(Reply::OK)
    })
}

pub fn lrange(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (start, end) = (arguments.integer()?, arguments.integer()?);
    entry.read(List, |list| {
        let elements = list.elements(resolve_indexes(list.len(), start, end), End::Front)?;
        Ok(Reply::Array(elements.into_iter().map(Reply::Bulk).collect()))
    })
}

pub fn ltrim(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (start, end) = (arguments.integer()?, arguments.integer()?);
    entry.update(List, |list| {
        let kept = resolve_indexes(list.len(), start, end);
        list.remove_elements(kept.end..list.len())?;
        list.remove_elements(0..kept.start)?;
        Ok(Reply::OK)
    })?;
    entry.touch();
    Ok(Reply::OK)
}

pub fn linsert(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let offset = match arguments.keyword().as_deref() {
        Some("BEFORE") => 0,
        Some("AFTER") => 1,
        _ => return Err(CommandError::Syntax),
    };
    let (mut search, element) = (Search::first(arguments.bytes()?), arguments.bytes()?);
    entry.check_elements([element])?;
    let reply = entry.update(List, |list| {
        match search.positions(list)?.pop() {
            Some(position) => list.insert(position + offset, element)?,
            None if list.is_empty() => {}
            None => return Ok(Reply::Integer(-1)),
        }
        Ok(Reply::count(list.len()))
    });
    entry.charge(search.work_bytes);
    reply
}

pub fn lrem(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let count = negatable(arguments)?;
    let mut search =
        Search { from: direction(count), count: count.unsigned_abs() as usize, ..Search::first(arguments.bytes()?) };
    let reply = entry.update(List, |list| {
        let mut positions = search.positions(list)?;
        positions.sort_unstable();
        for run in positions.chunk_by(|left, right| left + 1 == *right).rev() {
            list.remove_elements(run[0]..run[0] + run.len())?;
        }
        Ok(Reply::count(positions.len()))
    });
    entry.charge(search.work_bytes);
    reply
}

pub fn lpos(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (mut search, mut has_count) = (Search::first(arguments.bytes()?), false);
    while let Some(option) = arguments.keyword() {
        match (&*option, arguments.rest().len()) {
            ("RANK", 1..) => {
                let rank = negatable(arguments)?;
                search.from = direction(rank);
                search.skipped = (rank.unsigned_abs() as usize).checked_sub(1).ok_or(CommandError::other(
                    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
                     start from the end of the list",
                ))?;
            }
            ("COUNT", 1..) => (search.count, has_count) = (arguments.at_least(0, "COUNT can't be negative")?, true),
            ("MAXLEN", 1..) => search.visits_max = arguments.at_least(0, "MAXLEN can't be negative")?,
            _ => return Err(CommandError::Syntax),
        }
    }
    let reply = entry.read(List, |list| {
        let mut positions = search.positions(list)?.into_iter().map(Reply::count);
        Ok(if has_count { Reply::Array(positions.collect()) } else { positions.next().unwrap_or(Reply::Null) })
    });
    entry.charge(search.work_bytes);
    reply
}

fn resolve_index(list: &Collection, index: i64) -> Option<usize> {
    let position = if index < 0 { index + list.len() as i64 } else { index };
    usize::try_from(position).ok().filter(|position| *position < list.len())
}

/// A negative count or rank searches backwards.
fn direction(number: i64) -> End {
    if number < 0 { End::Back } else { End::Front }
}

/// A linear search for the occurrences of an element.
struct Search<'a> {
    element: &'a [u8],
    from: End,
    skipped: usize,
    /// 0 finds all.
    count: usize,
    /// 0 searches the whole list.
    visits_max: usize,
    work_bytes: usize,
}

impl<'a> Search<'a> {
    fn first(element: &'a [u8]) -> Search<'a> {
        Search { element, from: End::Front, skipped: 0, count: 1, visits_max: 0, work_bytes: 0 }
    }

    fn positions(&mut self, list: &Collection) -> CommandResult<Vec<usize>> {
        let (len, mut visited, mut skipped, mut positions) = (list.len(), 0, 0, vec![]);
        let range = list.outermost(self.from, if self.visits_max == 0 { len } else { self.visits_max });
        list.scan_list(range, self.from, |element| {
            visited += 1;
            self.work_bytes += VISIT_WORK_BYTES + element.len();
            if element != self.element {
                return Continue(());
            }
            if skipped < self.skipped {
                skipped += 1;
                return Continue(());
            }
            positions.push(if self.from == End::Front { visited - 1 } else { len - visited });
            let is_done = positions.len() == self.count || list.check_listed(positions.len()).is_err();
            if is_done { Break(()) } else { Continue(()) }
        })?;
        list.check_listed(positions.len())?;
        Ok(positions)
    }
}
