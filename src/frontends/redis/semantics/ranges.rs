//! Commands on a range of a sorted set. Every kind of range is first resolved to ranks.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use kv_core::collection::Kind::SortedSet;
use kv_core::collection::{Collection, Contents, End, ScoredMember};
use kv_resp::Reply;

use super::elements::{bulk, resolve_indexes};
use super::entry::Entry;
use super::scores;
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};

/// Up to this size Redis searches linearly, which decides the result of a lexical range over different scores.
const LINEAR_LEN_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum By {
    Rank,
    Score,
    Lex,
}

/// A position between possible members.
#[derive(Clone, Copy)]
enum LexBound<'a> {
    Lowest,
    Before(&'a [u8]),
    After(&'a [u8]),
    Highest,
}

impl<'a> LexBound<'a> {
    fn parse(text: &'a [u8], is_min: bool) -> CommandResult<LexBound<'a>> {
        match (text, is_min) {
            (b"-", _) => Ok(LexBound::Lowest),
            (b"+", _) => Ok(LexBound::Highest),
            ([b'[', member @ ..], true) | ([b'(', member @ ..], false) => Ok(LexBound::Before(member)),
            ([b'(' | b'[', member @ ..], _) => Ok(LexBound::After(member)),
            _ => Err(CommandError::other("min or max not valid string range item")),
        }
    }

    fn follows(self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => false,
            LexBound::Before(bound) => member.cmp(bound) == Ordering::Less,
            LexBound::After(bound) => member.cmp(bound) != Ordering::Greater,
            LexBound::Highest => true,
        }
    }

    /// The number of members before the bound, if all have this score.
    fn rank(self, set: &Collection, score: f64) -> CommandResult<usize> {
        Ok(match self {
            LexBound::Lowest => 0,
            LexBound::Before(member) => set.rank_of(score, member)?,
            LexBound::After(member) => set.rank_of(score, &[member, &[0]].concat())?,
            LexBound::Highest => set.len(),
        })
    }
}

enum Bounds<'a> {
    Ranks(i64, i64),
    /// Each score with whether it is exclusive.
    Scores((f64, bool), (f64, bool)),
    Lex(LexBound<'a>, LexBound<'a>),
}

impl<'a> Bounds<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> CommandResult<Bounds<'a>> {
        Ok(match by {
            By::Rank => Bounds::Ranks(parse_integer(min)?, parse_integer(max)?),
            By::Score => Bounds::Scores(scores::parse_bound(min)?, scores::parse_bound(max)?),
            By::Lex => Bounds::Lex(LexBound::parse(min, true)?, LexBound::parse(max, false)?),
        })
    }

    /// Ascending ranks, also for a range that is read `from` the back.
    fn ranks(&self, set: &Collection, from: End) -> CommandResult<Range<usize>> {
        let len = set.len();
        let ranks = match *self {
            Bounds::Ranks(start, end) => mirror(resolve_indexes(len, start, end), len, from),
            Bounds::Scores((min, is_min_exclusive), (max, is_max_exclusive)) => {
                let rank = |score, is_after| if is_after { set.rank_after(score) } else { set.rank_of(score, b"") };
                rank(min, is_min_exclusive)?..rank(max, !is_max_exclusive)?
            }
            Bounds::Lex(min, max) if len <= LINEAR_LEN_MAX => {
                mirror(search_linearly(&set.by_rank(0..len, from == End::Back)?, min, max, from), len, from)
            }
            Bounds::Lex(min, max) => {
                let score = |rank| set.by_rank(rank..rank + 1, false).map(|found| found.first().map_or(0.0, |m| m.1));
                min.rank(set, score(0)?)?..max.rank(set, score(len - 1)?)?
            }
        };
        Ok(if ranks.is_empty() { 0..0 } else { ranks })
    }
}

/// Converts positions that count `from` one end to ranks.
fn mirror(positions: Range<usize>, len: usize, from: End) -> Range<usize> {
    if from == End::Front { positions } else { len - positions.end..len - positions.start }
}

/// The first run of `members` within the bounds. They are in the order of reading.
fn search_linearly(members: &[ScoredMember], min: LexBound, max: LexBound, from: End) -> Range<usize> {
    let is_reached = |(name, _): &ScoredMember| if from == End::Front { !min.follows(name) } else { max.follows(name) };
    let is_passed = |(name, _): &ScoredMember| if from == End::Front { !max.follows(name) } else { min.follows(name) };
    if !members.last().is_some_and(is_reached) || members.first().is_some_and(is_passed) {
        return 0..0;
    }
    let start = members.iter().take_while(|member| !is_reached(member)).count();
    start..start + members[start..].iter().take_while(|member| !is_passed(member)).count()
}

/// The arguments of `ZRANGE` and its older forms.
struct Query<'a> {
    bounds: Bounds<'a>,
    from: End,
    offset: usize,
    count: usize,
    with_scores: bool,
}

impl<'a> Query<'a> {
    /// `form` is given if the name of the command fixes the kind of range and its direction.
    fn parse(arguments: &mut Arguments<'a>, form: Option<(By, End)>, is_stored: bool) -> CommandResult<Query<'a>> {
        let (start, stop) = (arguments.bytes()?, arguments.bytes()?);
        let ((mut by, mut from), mut limit, mut with_scores) = (form.unzip(), (0, -1), false);
        while let Some(option) = arguments.keyword() {
            match &*option {
                "WITHSCORES" if !is_stored => with_scores = true,
                "LIMIT" if arguments.rest().len() >= 2 => limit = (arguments.integer()?, arguments.integer()?),
                "REV" if from.is_none() => from = Some(End::Back),
                "BYSCORE" if by.is_none() => by = Some(By::Score),
                "BYLEX" if by.is_none() => by = Some(By::Lex),
                _ => return Err(CommandError::Syntax),
            }
        }
        let (by, from) = (by.unwrap_or(By::Rank), from.unwrap_or(End::Front));
        if by == By::Rank && limit.1 != -1 {
            let message = "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(CommandError::other(message));
        }
        if by == By::Lex && with_scores {
            return Err(CommandError::other("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (min, max) = if from == End::Back && by != By::Rank { (stop, start) } else { (start, stop) };
        // A negative offset skips all members, and a negative count takes all.
        let [offset, count] = [limit.0, limit.1].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let offset = if by == By::Rank { 0 } else { offset };
        Ok(Query { bounds: Bounds::parse(by, min, max)?, from, offset, count, with_scores })
    }

    fn members<'s>(&self, set: &'s Collection) -> CommandResult<Vec<ScoredMember<'s>>> {
        let ranks = self.bounds.ranks(set, self.from)?;
        let [start, end] = [self.offset, self.offset.saturating_add(self.count)].map(|at| at.min(ranks.len()));
        let part = mirror(start..end, ranks.len(), self.from);
        Ok(set.by_rank(ranks.start + part.start..ranks.start + part.end, self.from == End::Back)?)
    }
}

pub fn range(arguments: &mut Arguments, entry: &mut Entry, form: Option<(By, End)>) -> CommandResult {
    let query = Query::parse(arguments, form, false)?;
    entry.read(SortedSet, |set| {
        let members = query.members(set)?.into_iter();
        Ok(match query.with_scores {
            true => Reply::PairList(members.map(|(member, score)| (bulk(member), scores::reply(score))).collect()),
            false => Reply::Array(members.map(|(member, _)| bulk(member)).collect()),
        })
    })
}

/// The reading half of `ZRANGESTORE`. Replies the number of members and their encoded [`Contents`].
pub fn dump(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let query = Query::parse(arguments, None, true)?;
    entry.read(SortedSet, |set| {
        let members = query.members(set)?.into_iter().map(|(member, score)| (Bytes::copy_from_slice(member), score));
        let contents = Contents::SortedSet(members.collect());
        Ok(Reply::Array(vec![Reply::count(contents.len()), Reply::Bulk(contents.encode())]))
    })
}

/// `ZCOUNT` and `ZLEXCOUNT`.
pub fn count(arguments: &mut Arguments, entry: &mut Entry, by: By) -> CommandResult {
    let bounds = Bounds::parse(by, arguments.bytes()?, arguments.bytes()?)?;
    entry.read(SortedSet, |set| Ok(Reply::count(bounds.ranks(set, End::Front)?.len())))
}

pub fn remove(arguments: &mut Arguments, entry: &mut Entry, by: By) -> CommandResult {
    let bounds = Bounds::parse(by, arguments.bytes()?, arguments.bytes()?)?;
    entry.update(SortedSet, |set| {
        let ranks = bounds.ranks(set, End::Front)?;
        set.remove_ranks(ranks.clone())?;
        Ok(Reply::count(ranks.len()))
    })
}
