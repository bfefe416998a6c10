//! Commands on one set.

use bytes::Bytes;
use kv_core::collection::Kind::Set;
use kv_resp::Reply;

use super::elements::{bulk, pop_count, sample};
use super::entry::Entry;
use crate::arguments::Arguments;
use crate::error::CommandResult;

pub fn sadd(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.check_elements(arguments.rest())?;
    entry.check_additions(Set, arguments.rest().iter().map(|member| (&member[..], 0)))?;
    entry.update(Set, |set| {
        let len = set.len();
        arguments.rest().iter().try_for_each(|member| set.add_member(member).map(drop))?;
        Ok(Reply::count(set.len() - len))
    })
}

pub fn smembers(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(Set, |set| Ok(Reply::Set(set.all_members()?.iter().map(|member| bulk(member.name())).collect())))
}

pub fn smismember(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(Set, |set| {
        let replies = arguments.rest().iter().map(|member| Ok(Reply::Integer(set.member(member)?.is_some().into())));
        replies.collect::<CommandResult<_>>().map(Reply::Array)
    })
}

pub fn spop(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (count, mut rng) = (pop_count(arguments)?, entry.rng());
    entry.update(Set, |set| {
        let chosen = sample(set, count.unwrap_or(1), &mut rng)?;
        let mut members: Vec<_> = chosen.iter().map(|member| Bytes::copy_from_slice(member.name())).collect();
        if members.len() == set.len() {
            set.remove_elements(0..members.len())?;
        } else {
            members.iter().try_for_each(|member| set.remove_member(member).map(drop))?;
        }
        Ok(match count {
            None => Reply::maybe(members.pop()),
            Some(_) => Reply::Set(members.into_iter().map(Reply::Bulk).collect()),
        })
    })
}
