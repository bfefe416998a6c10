//! `BITOP`, `PFCOUNT` and `PFMERGE`, which fold several strings into one.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_resp::Reply;

use super::keyspace::{CONCURRENT_READS, Keyspace};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::hyperloglog::{Sketch, WORK_BYTES};

fn read_each<'a>(
    keys: &'a [Bytes],
    keyspace: &'a dyn Keyspace,
) -> impl Stream<Item = CommandResult<Option<Bytes>>> + 'a {
    let replies = stream::iter(keys).map(|key| keyspace.run(key, "get", vec![])).buffered(CONCURRENT_READS);
    replies.map_ok(|reply| if let Reply::Bulk(value) = reply { Some(value) } else { None })
}

pub async fn bitop(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let (operation, destination) = (arguments.keyword().ok_or(CommandError::Syntax)?, arguments.bytes()?);
    match (&*operation, arguments.rest().len()) {
        ("AND" | "OR" | "XOR", _) | ("NOT", 1) => {}
        ("NOT", _) => return Err(CommandError::other("BITOP NOT must be called with a single source key.")),
        _ => return Err(CommandError::Syntax),
    }
    let mut sources = read_each(arguments.rest(), keyspace).map_ok(Option::unwrap_or_default);
    let mut result = Vec::from(sources.try_next().await?.unwrap_or_default());
    while let Some(source) = sources.try_next().await? {
        result.resize(result.len().max(source.len()), 0);
        allowance::spend(result.len() / BYTES_PER_WORK_UNIT)?;
        let pairs = result.iter_mut().zip(&source[..]);
        match &*operation {
            "OR" => pairs.for_each(|(byte, other)| *byte |= other),
            "XOR" => pairs.for_each(|(byte, other)| *byte ^= other),
            _ => {
                pairs.for_each(|(byte, other)| *byte &= other);
                result[source.len()..].fill(0);
            }
        }
    }
    if &*operation == "NOT" {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    let length = result.len();
    let (command, value) = if length == 0 { ("delex", vec![]) } else { ("set", vec![result.into()]) };
    keyspace.run(destination, command, value).await.map(|_| Reply::count(length))
}

async fn union(keys: &[Bytes], keyspace: &dyn Keyspace) -> CommandResult<Sketch> {
    let (mut union, mut values) = (Sketch::decode(None)?, read_each(keys, keyspace));
    while let Some(value) = values.try_next().await? {
        allowance::spend(WORK_BYTES / BYTES_PER_WORK_UNIT)?;
        union.merge(&Sketch::decode(value.as_deref())?);
    }
    Ok(union)
}

/// Unlike Redis, this does not write the count to the value, so it is an ordinary read.
pub async fn pfcount(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    Ok(Reply::Integer(union(arguments.rest(), keyspace).await?.count()))
}

pub async fn pfmerge(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let [destination, keys @ ..] = arguments.rest() else { return Err(CommandError::Syntax) };
    keyspace.run(destination, "kv.pfmerge", vec![union(keys, keyspace).await?.encode().into()]).await.map(|_| Reply::OK)
}
