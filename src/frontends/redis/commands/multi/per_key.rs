//! `MSETEX`, `JSON.MSET` and `JSON.MGET`, which run one command on each of their keys.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use hashlink::LinkedHashMap;
use kv_core::request::Failure;
use kv_resp::Reply;

use super::keyspace::{CONCURRENT_READS, Keyspace};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::strings::SetOptions;

const CONCURRENT_WRITES: usize = 64;

/// The arguments for each key.
type Writes<'a> = LinkedHashMap<&'a Bytes, Vec<Bytes>>;

/// Writes no key unless `check` replies `OK` for all of them. Returns whether it has written.
async fn write_all(
    writes: Writes<'_>,
    [check, write]: [&'static str; 2],
    keyspace: &dyn Keyspace,
) -> CommandResult<bool> {
    let mut writes = Vec::from_iter(writes);
    let total = writes.len();
    let checks = stream::iter(&writes).map(|(key, arguments)| keyspace.run(key, check, arguments.clone()));
    if total > 1 && !checks.buffered(CONCURRENT_READS).try_all(async |reply| reply == Reply::OK).await? {
        return Ok(false);
    }
    if keyspace.is_atomic() {
        for (key, arguments) in writes {
            if keyspace.run(key, write, arguments).await? != Reply::OK {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    // The smallest key goes first and alone. It decides a race between clients that set the same keys with `NX`.
    writes.sort_by_key(|(key, _)| *key);
    let mut writes = writes.into_iter().map(|(key, arguments)| keyspace.run(key, write, arguments));
    if let Some(first) = writes.next()
        && first.await? != Reply::OK
    {
        return Ok(false);
    }
    // The time limit no longer applies, so the others must not wait for each other.
    let results = stream::iter(writes).buffer_unordered(CONCURRENT_WRITES);
    let written = results.fold(1, async |count, result| count + usize::from(result == Ok(Reply::OK))).await;
    if written < total {
        let reason = format!("{written} of {total} keys were set; the others failed or were written concurrently");
        return Err(Failure::OutcomeUnknown(reason).into());
    }
    Ok(true)
}

pub async fn msetex(mut arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let count = arguments.clamped().ok().filter(|count| (1..=i32::MAX as usize).contains(count));
    let words = arguments.take(2 * count.ok_or(CommandError::other("invalid numkeys value"))?);
    let (pairs, _) = words.map_err(|_| CommandError::other("wrong number of key-value pairs"))?.as_chunks();
    let options = SetOptions::for_several_keys(&mut arguments, keyspace.now_ms())?;
    let writes = pairs.iter().map(|[key, value]| (key, [std::slice::from_ref(value), &options].concat()));
    Ok(Reply::Integer(write_all(writes.collect(), ["kv.setcheck", "set"], keyspace).await?.into()))
}

pub async fn json_mset(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let (triples, []) = arguments.rest().as_chunks() else { return Err(CommandError::Arity(arguments.command())) };
    let mut writes = Writes::new();
    for [key, path, value] in triples {
        writes.entry(key).or_insert(vec![]).extend([path.clone(), value.clone()]);
    }
    write_all(writes, ["kv.jsoncheck", "kv.jsonset"], keyspace).await.map(|_| Reply::OK)
}

pub async fn json_mget(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let (path, keys) = arguments.rest().split_last().ok_or(CommandError::Syntax)?;
    let reads = stream::iter(keys).map(|key| keyspace.run(key, "kv.jsonget", vec![path.clone()]));
    let mut reads = reads.buffered(CONCURRENT_READS);
    let mut replies = vec![];
    let mut bytes = 0;
    while let Some(reply) = reads.try_next().await? {
        bytes += replies.push_mut(reply).weight();
        if bytes > keyspace.result_bytes_max() {
            return Err(CommandError::ReplyTooLarge);
        }
    }
    Ok(Reply::Array(replies))
}
