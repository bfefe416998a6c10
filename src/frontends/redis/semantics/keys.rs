//! Commands for a value of any type.

use kv_core::collection::{Kind, Member};
use kv_resp::Reply;

use super::entry::{Entry, Primitive, Record, Value};
use super::strings::Condition;
use crate::arguments::{Arguments, Keyword, parse_integer};
use crate::error::{CommandError, CommandResult};

pub fn type_of(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    Ok(Reply::status(entry.peek()?.map_or("none", |record| record.value.type_name())))
}

/// `DELEX`, and each key of `DEL`.
pub fn delete(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (option, operand) = match arguments.rest() {
        [] => return entry.apply(Primitive::Delete),
        [option, operand] => (Keyword::new(option), operand),
        _ => return Err(CommandError::Arity(arguments.command())),
    };
    let condition = Condition::of_value(&option);
    let condition = condition.ok_or(CommandError::other("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    delete_if(condition, operand, entry)
}

pub fn delifeq(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    delete_if(Condition::Equals(true), arguments.bytes()?, entry)
}

fn delete_if(condition: Condition, operand: &[u8], entry: &mut Entry) -> CommandResult {
    let is_deleted = condition.holds(operand, entry)? && entry.remove()?;
    Ok(Reply::Integer(is_deleted.into()))
}

pub fn memory_usage(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    while let Some(option) = arguments.keyword() {
        if &*option != "SAMPLES" || arguments.integer()? < 0 {
            return Err(CommandError::Syntax);
        }
    }
    Ok(entry.peek()?.map_or(Reply::Null, |Record { value, metadata, .. }| {
        Reply::count(entry.name().len() + value.bytes() + metadata.as_deref().map_or(0, <[u8]>::len))
    }))
}

/// The encoding that Redis 7.4 would choose for a new value with these contents.
pub fn object_encoding(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let kind = match entry.peek()?.map(|record| &record.value) {
        None => return Ok(Reply::Null),
        Some(Value::String(text)) if parse_integer(text).is_ok() => return Ok(Reply::text("int")),
        Some(Value::String(text)) => return Ok(Reply::text(if text.len() <= 44 { "embstr" } else { "raw" })),
        Some(Value::PagedString(_)) => return Ok(Reply::text("raw")),
        Some(Value::Collection(collection)) => collection.kind(),
    };
    entry.read(kind, |collection| {
        let is_compact = |len_max, fits: fn(&Member) -> bool| -> CommandResult<bool> {
            Ok(collection.len() <= len_max && collection.members(0..collection.len())?.iter().all(fits))
        };
        Ok(Reply::text(match kind {
            Kind::Hash if is_compact(512, |field| field.name().len().max(field.value().len()) <= 64)? => {
                if collection.has_expiring_fields() { "listpackex" } else { "listpack" }
            }
            Kind::Set if is_compact(512, |member| parse_integer(member.name()).is_ok())? => "intset",
            Kind::Set | Kind::SortedSet if is_compact(128, |member| member.name().len() <= 64)? => "listpack",
            Kind::Hash | Kind::Set => "hashtable",
            Kind::SortedSet => "skiplist",
            Kind::List if collection.bytes() <= 8 << 10 => "listpack",
            Kind::List => "quicklist",
            Kind::Stream => "stream",
            _ => "raw",
        }))
    })
}

/// The other subcommands of `OBJECT`. KV shares no values. It remembers only some reads, and only for eviction, so any
/// idle time could make a clean-up script delete a key that is in use.
pub fn object_usage(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    match arguments.command() {
        _ if !entry.exists()? => Ok(Reply::Null),
        "object|refcount" => Ok(Reply::Integer(1)),
        "object|idletime" => Err(CommandError::other(
            "idle time not tracked: KV does not store when a key was last read. To remove unused keys, give them a TTL \
             and renew it with GETEX or EXPIRE, or use LRU eviction",
        )),
        _ => Err(CommandError::other("An LFU maxmemory policy is not selected, access frequency not tracked.")),
    }
}
