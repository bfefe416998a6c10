//! Reads the sets and sorted sets that a union, intersection or difference combines.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_core::allowance;
use kv_core::collection::{AnyContents, Contents, Kind, WRONG_TYPE, member_hash};
use kv_core::sort::ColdSort;
use kv_resp::Reply;

use super::keyspace::{CONCURRENT_READS, Keyspace, compute};
use super::members::Members;
use crate::error::{CommandError, CommandResult};
use crate::semantics::scores;
use crate::semantics::transfer::Dump;
use crate::store::unexpected_answer;

/// The score of the members of a set.
const SET_SCORE: f64 = 1.0;

/// One distinct key among the sources of a command.
pub struct Source<'a> {
    key: &'a Bytes,
    /// That of the command. A set is a valid source for either.
    accepted: Kind,
    kind: Kind,
    /// In an ordinary bucket it may change before the members are read.
    pub len: usize,
    /// Where the command names the key.
    pub positions: Vec<usize>,
}

impl<'a> Source<'a> {
    /// Checks the types, and reads only the sizes. The first source is that of the first key.
    pub async fn all(keyspace: &dyn Keyspace, keys: &'a [Bytes], accepted: Kind) -> CommandResult<Vec<Source<'a>>> {
        let mut distinct = BTreeMap::<&Bytes, Vec<usize>>::new();
        keys.iter().enumerate().for_each(|(position, key)| distinct.entry(key).or_default().push(position));
        let sources = stream::iter(distinct).map(|(key, positions)| async move {
            let (kind, len) = measure(keyspace, key, accepted).await?;
            CommandResult::Ok(Source { key, accepted, kind, len, positions })
        });
        let mut sources: Vec<_> = sources.buffered(CONCURRENT_READS).try_collect().await?;
        sources.cold_sort_by_key(|source| source.positions[0]);
        Ok(sources)
    }

    pub async fn read(&self, keyspace: &dyn Keyspace) -> CommandResult<Members> {
        if self.len == 0 {
            return Ok(Members::default());
        }
        if keyspace.has_all_keys() {
            return self.read_part(keyspace, 0..self.len);
        }
        let (reply, kind) = (keyspace.run(self.key, "kv.dump", vec![]).await?, self.accepted);
        match Dump::from_reply(&reply) {
            None if reply == Reply::Null => Ok(Members::default()),
            None => Err(unexpected_answer().into()),
            Some(Dump { contents, .. }) => compute(keyspace, contents.len(), move || decode(&contents, kind)).await?,
        }
    }

    /// The members at these positions. The keyspace must have all keys.
    pub fn read_part(&self, keyspace: &dyn Keyspace, positions: Range<usize>) -> CommandResult<Members> {
        allowance::spend(positions.len())?;
        let mut members = Members::default();
        keyspace.inspect(self.key, &mut |entry| {
            entry.read(self.kind, |collection| {
                let found = collection.members(positions.clone())?;
                members.reserve(found.len());
                for member in found {
                    let score = if self.kind == Kind::Set { SET_SCORE } else { member.score() };
                    members.push(member.hash(), member.name(), score);
                }
                Ok(Reply::Null)
            })
        })?;
        Ok(members)
    }

    /// Reads at least those of the candidates that are members, in one atomic step.
    pub async fn look_up(&self, keyspace: &dyn Keyspace, candidates: &Members) -> CommandResult<Members> {
        let command = if self.kind == Kind::Set { "smismember" } else { "zmscore" };
        let names = Bytes::from(Vec::from_iter(candidates.names()).concat());
        let split = |rest: &mut Bytes, name: &[u8]| Some(rest.split_to(name.len()));
        let names = Vec::from_iter(candidates.names().scan(names, split));
        let mut members = Members::default();
        for part in names.chunks(keyspace.lookups_per_command()) {
            let replies = match keyspace.run(self.key, command, part.to_vec()).await {
                // A sorted set may have replaced the set, or the reverse.
                Err(error) if is_wrong_type(&error) => return self.read(keyspace).await,
                Err(error) => return Err(error),
                Ok(Reply::Array(replies)) => replies,
                Ok(_) => return Err(unexpected_answer().into()),
            };
            for (name, reply) in part.iter().zip(replies) {
                let score = match reply {
                    Reply::Integer(1) => Some(SET_SCORE),
                    Reply::Double(score) => scores::parse_number(&score),
                    _ => None,
                };
                if let Some(score) = score {
                    members.push(member_hash(name), name, score);
                }
            }
        }
        Ok(members)
    }
}

async fn measure(keyspace: &dyn Keyspace, key: &Bytes, accepted: Kind) -> CommandResult<(Kind, usize)> {
    let count = async |kind| match keyspace.run(key, if kind == Kind::Set { "scard" } else { "zcard" }, vec![]).await? {
        Reply::Integer(len) => CommandResult::Ok((kind, len as usize)),
        _ => Err(unexpected_answer().into()),
    };
    match count(accepted).await {
        Err(error) if accepted != Kind::Set && is_wrong_type(&error) => count(Kind::Set).await,
        result => result,
    }
}

/// Another node sends it as text.
pub fn is_wrong_type(error: &CommandError) -> bool {
    error.to_string() == WRONG_TYPE
}

fn decode(contents: &[u8], kind: Kind) -> CommandResult<Members> {
    match AnyContents::decode(contents).map_err(|_| unexpected_answer())? {
        AnyContents::Plain(Contents::Set(members)) => {
            Ok(Members::from_unordered(members.iter().map(|name| (&name[..], SET_SCORE))))
        }
        AnyContents::Plain(Contents::SortedSet(members)) if kind == Kind::SortedSet => {
            Ok(Members::from_unordered(members.iter().map(|(name, score)| (&name[..], *score))))
        }
        _ => Err(CommandError::WrongType),
    }
}
