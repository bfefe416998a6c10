//! Commands on single members of a sorted set, and pops.

use bytes::Bytes;
use kv_core::collection::End;
use kv_core::collection::Kind::SortedSet;
use kv_resp::Reply;

use super::elements::{bulk, pop_count};
use super::entry::Entry;
use super::events::Event;
use super::scores;
use crate::arguments::{Arguments, Keyword};
use crate::error::{CommandError, CommandResult};

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl AddOptions {
    /// Consumes the leading options and checks them against the remaining arguments.
    fn parse(mut self, arguments: &mut Arguments) -> CommandResult<AddOptions> {
        while let Some(option) = arguments.rest().first() {
            match &*Keyword::new(option) {
                "NX" => self.nx = true,
                "XX" => self.xx = true,
                "GT" => self.gt = true,
                "LT" => self.lt = true,
                "CH" => self.ch = true,
                "INCR" => self.incr = true,
                _ => break,
            }
            arguments.optional();
        }
        let words = arguments.rest().len();
        Err(if words == 0 || !words.is_multiple_of(2) {
            CommandError::Syntax
        } else if self.nx && self.xx {
            CommandError::other("XX and NX options at the same time are not compatible")
        } else if self.nx && (self.gt || self.lt) || self.gt && self.lt {
            CommandError::other("GT, LT, and/or NX options at the same time are not compatible")
        } else if self.incr && words > 2 {
            CommandError::other("INCR option supports a single increment-element pair")
        } else {
            return Ok(self);
        })
    }

    /// The member's new score, or `None` if an option forbids the change.
    fn resolve(self, old: Option<f64>, given: f64) -> CommandResult<Option<f64>> {
        let Some(old) = old else { return Ok((!self.xx).then_some(given)) };
        let new = if self.incr { old + given } else { given };
        if new.is_nan() && !self.nx {
            return Err(CommandError::other("resulting score is not a number (NaN)"));
        }
        Ok((!self.nx && (!self.gt || new > old) && (!self.lt || new < old)).then_some(new))
    }
}

/// Whether the arguments of `ZADD` make it depend on the current scores.
pub fn is_conditional(arguments: &[Bytes]) -> bool {
    let options = AddOptions::default().parse(&mut Arguments::new("zadd", arguments));
    options.is_ok_and(|options| options.nx || options.xx || options.gt || options.lt)
}

pub fn zadd(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    add(arguments, entry, AddOptions::default())
}

pub fn zincrby(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    add(arguments, entry, AddOptions { incr: true, ..AddOptions::default() })
}

fn add(arguments: &mut Arguments, entry: &mut Entry, defaults: AddOptions) -> CommandResult {
    let options = defaults.parse(arguments)?;
    let pairs = arguments.rest().as_chunks().0.iter().map(|[score, member]| Ok((scores::parse(score)?, member)));
    let pairs = pairs.collect::<CommandResult<Vec<_>>>()?;
    entry.check_elements(pairs.iter().map(|(_, member)| member))?;
    if !options.xx {
        entry.check_additions(SortedSet, pairs.iter().map(|(_, member)| (&member[..], size_of::<f64>())))?;
    }
    entry.events.replacement = options.incr.then_some(Event::Named("zincr"));
    entry.update(SortedSet, |set| {
        let (mut count, mut last) = (0, None);
        for (given, member) in pairs {
            let old = set.score(member)?;
            last = options.resolve(old, given)?;
            let Some(new) = last else { continue };
            if options.incr { set.increment_score(member, new) } else { set.set_score(member, new) }?;
            count += usize::from(old.is_none() || options.ch && old != Some(new));
        }
        Ok(if options.incr { last.map_or(Reply::Null, scores::reply) } else { Reply::count(count) })
    })
}

pub fn zscore(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let member = arguments.bytes()?;
    entry.read(SortedSet, |set| Ok(set.score(member)?.map_or(Reply::Null, scores::reply)))
}

pub fn zmscore(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(SortedSet, |set| {
        let replies = arguments.rest().iter().map(|member| Ok(set.score(member)?.map_or(Reply::Null, scores::reply)));
        replies.collect::<CommandResult<_>>().map(Reply::Array)
    })
}

/// `ZRANK` counts from the front, which has the lowest scores.
pub fn rank(arguments: &mut Arguments, entry: &mut Entry, from: End) -> CommandResult {
    let member = arguments.bytes()?;
    if arguments.rest().len() > 1 {
        return Err(CommandError::Arity(arguments.command()));
    }
    let with_score = arguments.skip_keyword("WITHSCORE");
    arguments.end()?;
    entry.read(SortedSet, |set| {
        let Some(score) = set.score(member)? else {
            return Ok(if with_score { Reply::NullArray } else { Reply::Null });
        };
        let rank = set.rank_of(score, member)?;
        let rank = Reply::count(if from == End::Front { rank } else { set.len().saturating_sub(rank + 1) });
        Ok(if with_score { Reply::Array(vec![rank, scores::reply(score)]) } else { rank })
    })
}

/// `ZPOPMIN` and `ZPOPMAX`.
pub fn pop(arguments: &mut Arguments, entry: &mut Entry, end: End) -> CommandResult {
    let count = pop_count(arguments)?;
    entry.update(SortedSet, |set| {
        let ranks = set.outermost(end, count.unwrap_or(1));
        let members = set.by_rank(ranks.clone(), end == End::Back)?;
        let pairs = members.into_iter().map(|(member, score)| (bulk(member), scores::reply(score)));
        let reply = match count {
            None => Reply::Array(pairs.flat_map(<[Reply; 2]>::from).collect()),
            Some(_) => Reply::PairList(pairs.collect()),
        };
        set.remove_ranks(ranks)?;
        Ok(reply)
    })
}
