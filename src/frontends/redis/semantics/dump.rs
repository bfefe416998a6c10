//! `DUMP` and `RESTORE`, whose payloads Redis and Valkey can exchange with KV.

use kv_core::allowance;
use kv_core::collection::AnyContents;
use kv_rdb::{Error, Value as Decoded, payload};
use kv_resp::Reply;

use super::entry::{Entry, Value};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};

/// Decoded elements may take this many times the memory of the largest stored value.
const DECODED_SIZE_FACTOR: usize = 8;

pub fn dump(_: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let Some(value) = entry.record()?.map(|record| record.value.clone()) else { return Ok(Reply::Null) };
    allowance::spend(value.bytes())?;
    entry.charge(value.bytes());
    let value = match value {
        Value::String(string) => Decoded::String(string),
        Value::PagedString(string) => Decoded::String(string.read_whole()?),
        Value::Collection(collection) => Decoded::Collection(AnyContents::of(&collection, entry.expired_until_ms)?),
    };
    Ok(Reply::Bulk(payload::encode(&value).map_err(to_command_error)?))
}

pub fn restore(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (ttl_ms, payload) = (arguments.integer(), arguments.bytes()?);
    let (mut replaces, mut is_absolute, mut has_idle_time, mut has_frequency) = (false, false, false, false);
    while let Some(option) = arguments.keyword() {
        match &*option {
            "REPLACE" => replaces = true,
            "ABSTTL" => is_absolute = true,
            "IDLETIME" if !has_frequency => match arguments.integer()? {
                0.. => has_idle_time = true,
                _ => return Err(CommandError::other("Invalid IDLETIME value, must be >= 0")),
            },
            "FREQ" if !has_idle_time => match arguments.integer()? {
                0..=255 => has_frequency = true,
                _ => return Err(CommandError::other("Invalid FREQ value, must be >= 0 and <= 255")),
            },
            _ => return Err(CommandError::Syntax),
        }
    }
    if entry.exists()? && !replaces {
        return Err(CommandError::Coded("BUSYKEY Target key name already exists.".into()));
    }
    let expires_ms = match ttl_ms? {
        ..0 => return Err(CommandError::other("Invalid TTL value, must be >= 0")),
        0 => None,
        ms => Some(ms.saturating_add_unsigned(if is_absolute { 0 } else { entry.now_ms() }) as u64),
    };
    allowance::spend(payload.len())?;
    entry.charge(payload.len());
    match payload::decode(payload, DECODED_SIZE_FACTOR * entry.collection_bytes_max()).map_err(to_command_error)? {
        Decoded::String(string) => entry.set(string, expires_ms)?,
        Decoded::Collection(contents) => entry.set_contents(&contents, expires_ms)?,
        Decoded::Unsupported(what) => return Err(CommandError::other(format!("KV does not support {what}"))),
    }
    Ok(Reply::OK)
}

pub fn to_command_error(error: Error) -> CommandError {
    CommandError::other(match error {
        Error::Page(error) => return error.into(),
        Error::Checksum => "DUMP payload version or checksum are wrong",
        Error::TooLarge => "the value exceeds limits.object_bytes_max; nothing was written. Use kv-cli import",
        _ => "Bad data format",
    })
}
