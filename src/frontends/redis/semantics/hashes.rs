//! Hash commands.

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::collection::Collection;
use kv_core::collection::Kind::Hash;
use kv_resp::Reply;

use super::elements::bulk;
use super::entry::Entry;
use super::numbers;
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};

pub fn hset(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (pairs, []) = arguments.rest().as_chunks() else { return Err(CommandError::Arity(arguments.command())) };
    entry.check_elements(arguments.rest())?;
    entry.check_additions(Hash, pairs.iter().rev().map(|[field, value]| (&field[..], value.len())))?;
    entry.update(Hash, |hash| {
        let len = hash.len();
        pairs.iter().try_for_each(|[field, value]| {
            hash.set_field(field, value).and_then(|_| hash.set_field_expiry(field, None))
        })?;
        Ok(Reply::count(hash.len() - len))
    })
}

pub fn hmset(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    hset(arguments, entry).map(|_| Reply::OK)
}

pub fn hsetnx(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (field, value) = (arguments.bytes()?, arguments.bytes()?);
    entry.check_elements([field, value])?;
    entry
        .update(Hash, |hash| Ok(Reply::Integer((hash.field(field)?.is_none() && hash.set_field(field, value)?).into())))
}

pub fn hget(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let field = arguments.bytes()?;
    entry.read(Hash, |hash| Ok(hash.field(field)?.map_or(Reply::Null, bulk)))
}

pub fn hmget(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let bytes_max = 2 * entry.collection_bytes_max();
    entry.read(Hash, |hash| values(hash, arguments.rest(), bytes_max).map(Reply::Array))
}

/// Fields may be repeated, so the size of the hash does not bound the result.
pub(super) fn values(hash: &Collection, fields: &[Bytes], bytes_max: usize) -> CommandResult<Vec<Reply>> {
    let values = fields.iter().map(|field| hash.field(field)).collect::<Result<Vec<_>, _>>()?;
    let bytes = values.iter().flatten().map(|value| value.len()).sum::<usize>();
    if bytes > bytes_max {
        return Err(CommandError::other("the reply would exceed twice limits.object_bytes_max; request fewer fields"));
    }
    allowance::spend(bytes / BYTES_PER_WORK_UNIT)?;
    Ok(values.into_iter().map(|value| value.map_or(Reply::Null, bulk)).collect())
}

pub fn hstrlen(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let field = arguments.bytes()?;
    entry.read(Hash, |hash| Ok(Reply::count(hash.field(field)?.map_or(0, <[u8]>::len))))
}

pub fn hgetall(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(Hash, |hash| {
        Ok(Reply::Pairs(hash.all_members()?.iter().map(|field| (bulk(field.name()), bulk(field.value()))).collect()))
    })
}

pub fn hkeys(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(Hash, |hash| Ok(Reply::Array(hash.all_members()?.iter().map(|field| bulk(field.name())).collect())))
}

pub fn hvals(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.read(Hash, |hash| Ok(Reply::Array(hash.all_members()?.iter().map(|field| bulk(field.value())).collect())))
}

pub fn hincrby(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (field, increment) = (arguments.bytes()?, arguments.integer()?);
    entry.check_elements([field])?;
    entry.update(Hash, |hash| {
        let current = hash.field(field)?.map_or(Ok(0), parse_integer);
        let current = current.map_err(|_| CommandError::other("hash value is not an integer"))?;
        let sum = current.checked_add(increment).ok_or(CommandError::other("increment or decrement would overflow"))?;
        hash.increment_field(field, increment, sum)?;
        Ok(Reply::Integer(sum))
    })
}

pub fn hincrbyfloat(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (field, increment) = (arguments.bytes()?, numbers::float(arguments.bytes()?)?);
    if increment.ends_with("inf") {
        return Err(CommandError::other("value is NaN or Infinity"));
    }
    entry.check_elements([field])?;
    entry.update(Hash, |hash| {
        let current = numbers::float(hash.field(field)?.unwrap_or(b"0"));
        let sum = numbers::sum(&current.map_err(|_| CommandError::other("hash value is not a float"))?, &increment)?;
        hash.set_field(field, sum.as_bytes())?;
        Ok(Reply::text(sum))
    })
}
