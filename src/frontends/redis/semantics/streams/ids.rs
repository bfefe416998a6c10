//! Stream IDs as text.

use kv_core::collection::stream::StreamId;
use kv_resp::Reply;

use crate::error::{CommandError, CommandResult};

pub fn reply(id: StreamId) -> Reply {
    Reply::text(id.to_string())
}

/// `ms` or `ms-sequence`.
pub fn parse(text: &[u8]) -> CommandResult<StreamId> {
    parse_with(text, 0)
}

/// Also accepts `-` and `+`.
pub fn parse_bound(text: &[u8], default_sequence: u64) -> CommandResult<StreamId> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse_with(text, default_sequence),
    }
}

/// The first ID of a range. A leading `(` excludes the ID itself.
pub fn parse_start(text: &[u8]) -> CommandResult<StreamId> {
    let [b'(', id @ ..] = text else { return parse_bound(text, 0) };
    parse(id)?.checked_add(1).ok_or(CommandError::other("invalid start ID for the interval"))
}

pub fn parse_end(text: &[u8]) -> CommandResult<StreamId> {
    let [b'(', id @ ..] = text else { return parse_bound(text, u64::MAX) };
    parse_with(id, u64::MAX)?.checked_add(-1).ok_or(CommandError::other("invalid end ID for the interval"))
}

fn parse_with(text: &[u8], default_sequence: u64) -> CommandResult<StreamId> {
    const BYTES_MAX: usize = 127;
    let number = |text: &str| text.trim_ascii_start().parse().ok();
    let id = Some(text).filter(|text| text.len() <= BYTES_MAX).and_then(|text| {
        let text = str::from_utf8(text).ok()?;
        Some(match text.split_once('-') {
            Some((ms, sequence)) => StreamId(number(ms)?, number(sequence)?),
            None => StreamId(number(text)?, default_sequence),
        })
    });
    id.ok_or(CommandError::other("Invalid stream ID specified as stream command argument"))
}
