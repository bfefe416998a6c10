//! `BITOP`, `PFCOUNT` and `PFMERGE`, which fold several strings into one.

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_resp::Reply;
use xxhash_rust::xxh3::xxh3_128;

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
        ("AND" | "OR" | "XOR" | "ONE", _) | ("NOT", 1) | ("DIFF" | "DIFF1" | "ANDOR", 2..) => {}
        (name @ ("DIFF" | "DIFF1" | "ANDOR"), _) => {
            return Err(CommandError::other(format!("BITOP {name} must be called with at least two source keys.")));
        }
        ("NOT", _) => return Err(CommandError::other("BITOP NOT must be called with a single source key.")),
        _ => return Err(CommandError::Syntax),
    }
    let mut sources = read_each(arguments.rest(), keyspace).map_ok(Option::unwrap_or_default);
    let mut result = Vec::from(sources.try_next().await?.unwrap_or_default());
    // For `ONE` the bits that are in several sources, and otherwise those in any source but the first.
    let mut mask = vec![];
    while let Some(source) = sources.try_next().await? {
        allowance::spend(result.len().max(mask.len()).max(source.len()) / BYTES_PER_WORK_UNIT)?;
        match &*operation {
            "AND" => combine(&mut result, &source, |left, right| left & right),
            "OR" => combine(&mut result, &source, |left, right| left | right),
            "XOR" => combine(&mut result, &source, |left, right| left ^ right),
            "ONE" => {
                let common = Vec::from_iter(result.iter().zip(&source[..]).map(|(left, right)| left & right));
                combine(&mut mask, &common, |left, right| left | right);
                combine(&mut result, &source, |left, right| left | right);
            }
            _ => combine(&mut mask, &source, |left, right| left | right),
        }
    }
    match &*operation {
        "NOT" => combine(&mut result, &[], |byte, _| !byte),
        "DIFF" | "ONE" => combine(&mut result, &mask, |byte, mask| byte & !mask),
        "DIFF1" => combine(&mut result, &mask, |byte, mask| !byte & mask),
        "ANDOR" => combine(&mut result, &mask, |byte, mask| byte & mask),
        _ => {}
    }
    let length = result.len();
    let (command, value) = if length == 0 { ("delex", vec![]) } else { ("set", vec![result.into()]) };
    keyspace.run(destination, command, value).await.map(|_| Reply::count(length))
}

/// The shorter operand continues with zeros.
fn combine(left: &mut Vec<u8>, right: &[u8], operation: impl Fn(u8, u8) -> u8) {
    left.resize(left.len().max(right.len()), 0);
    for (byte, other) in left.iter_mut().zip(right) {
        *byte = operation(*byte, *other);
    }
    for byte in &mut left[right.len()..] {
        *byte = operation(*byte, 0);
    }
}

async fn union(keys: &[Bytes], keyspace: &dyn Keyspace) -> CommandResult<Sketch> {
    let (mut union, mut values) = (Sketch::decode(None)?, read_each(keys, keyspace));
    while let Some(value) = values.try_next().await? {
        allowance::spend(WORK_BYTES / BYTES_PER_WORK_UNIT)?;
        union.merge(&Sketch::decode(value.as_deref())?);
    }
    Ok(union)
}

/// Unlike Redis, this does not write the count to the value, so it is an ordinary read. The keyspace remembers it.
pub async fn pfcount(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let inputs = fingerprint(arguments.rest(), keyspace)?;
    if let Some(mut count) = inputs.and_then(|inputs| keyspace.recall(&inputs)) {
        return Ok(Reply::Integer(count.get_i64()));
    }
    let count = union(arguments.rest(), keyspace).await?.count();
    if let Some(inputs) = inputs {
        keyspace.remember(&inputs, &count.to_be_bytes());
    }
    Ok(Reply::Integer(count))
}

/// Identifies the contents of some strings, if the keyspace has all of them.
fn fingerprint(keys: &[Bytes], keyspace: &dyn Keyspace) -> CommandResult<Option<[u8; 16]>> {
    let mut combined = keyspace.has_all_keys().then_some(0_u128);
    for key in keys {
        let Some(earlier) = combined else { break };
        keyspace.inspect(key, &mut |entry| {
            let both = |own: u128| xxh3_128([earlier, own].map(u128::to_be_bytes).as_flattened());
            combined = entry.string_fingerprint()?.map(both);
            Ok(Reply::Null)
        })?;
    }
    Ok(combined.map(u128::to_be_bytes))
}

pub async fn pfmerge(arguments: Arguments<'_>, keyspace: &dyn Keyspace) -> CommandResult {
    let [destination, keys @ ..] = arguments.rest() else { return Err(CommandError::Syntax) };
    keyspace.run(destination, "kv.pfmerge", vec![union(keys, keyspace).await?.encode().into()]).await.map(|_| Reply::OK)
}
