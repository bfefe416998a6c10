//! Reads the sets and sorted sets that a union, intersection or difference combines.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_core::collection::{AnyContents, Contents, Kind, WRONG_TYPE};
use kv_core::sort::ColdSort;
use kv_resp::Reply;

use super::keyspace::{CONCURRENT_READS, Keyspace, compute};
use crate::error::{CommandError, CommandResult};
use crate::semantics::scores;
use crate::semantics::transfer::Dump;
use crate::store::unexpected_answer;

/// The members of a set have the score 1.
pub type Members = Vec<(Bytes, f64)>;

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
            return Ok(vec![]);
        }
        let (reply, kind) = (keyspace.run(self.key, "kv.dump", vec![]).await?, self.accepted);
        match Dump::from_reply(&reply) {
            None if reply == Reply::Null => Ok(vec![]),
            None => Err(unexpected_answer().into()),
            Some(Dump { contents, .. }) => compute(keyspace, contents.len(), move || decode(&contents, kind)).await?,
        }
    }

    /// Reads at least those of `names` that are members, in one atomic step.
    pub async fn look_up(&self, keyspace: &dyn Keyspace, names: Vec<Bytes>) -> CommandResult<Members> {
        let command = if self.kind == Kind::Set { "smismember" } else { "zmscore" };
        let mut replies = Vec::with_capacity(names.len());
        for part in names.chunks(keyspace.lookups_per_command()) {
            match keyspace.run(self.key, command, part.to_vec()).await {
                // A sorted set may have replaced the set, or the reverse.
                Err(error) if is_wrong_type(&error) => return self.read(keyspace).await,
                Err(error) => return Err(error),
                Ok(Reply::Array(part)) => replies.extend(part),
                Ok(_) => return Err(unexpected_answer().into()),
            }
        }
        let found = names.into_iter().zip(replies).filter_map(|(name, reply)| match reply {
            Reply::Integer(1) => Some((name, 1.0)),
            Reply::Double(score) => Some((name, scores::parse_number(&score)?)),
            _ => None,
        });
        Ok(found.collect())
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
        AnyContents::Plain(Contents::Set(members)) => Ok(members.into_iter().map(|member| (member, 1.0)).collect()),
        AnyContents::Plain(Contents::SortedSet(members)) if kind == Kind::SortedSet => Ok(members),
        _ => Err(CommandError::WrongType),
    }
}
