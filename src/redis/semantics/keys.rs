//! Commands for a value of any type.

use kv_resp::Reply;

use super::entry::{Entry, Primitive, Record};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

pub fn type_of(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    Ok(Reply::status(entry.peek()?.map_or("none", |record| record.value.type_name())))
}

/// `DELEX`, and each key of `DEL`.
pub fn delete(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let if_equal = match arguments.keyword().as_deref() {
        None => return entry.apply(Primitive::Delete),
        Some("IFEQ") => true,
        Some("IFNE") => false,
        Some(_) => return Err(CommandError::Syntax),
    };
    let expected = arguments.bytes()?;
    arguments.end()?;
    let is_deleted = (entry.string()? == Some(expected)) == if_equal && entry.remove()?;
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
