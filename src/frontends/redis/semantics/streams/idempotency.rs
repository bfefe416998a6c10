//! `XADD IDMP` and its settings.

use bytes::Bytes;
use kv_core::collection::Collection;
use kv_core::collection::Kind::Stream;
use kv_core::collection::stream::{IdempotencySettings, StreamId, TrackedMessage};
use kv_resp::Reply;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::{ids, syntax_error};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::Entry;

pub(super) struct Message {
    producer: Bytes,
    /// Empty for `IDMPAUTO`, until the fields are known.
    id: Bytes,
    now_ms: u64,
}

impl Message {
    pub fn parse(option: &str, arguments: &mut Arguments, now_ms: u64) -> CommandResult<Message> {
        let mut next = |what| {
            let word = Some(arguments.bytes()?.clone()).filter(|word| !word.is_empty());
            word.ok_or_else(|| match arguments.command() {
                "xadd" => syntax_error(&format!("{option} requires a non-empty {what} ID")),
                _ => CommandError::other(format!("{what} ID must be non-empty")),
            })
        };
        let producer = next("producer")?;
        Ok(Message { producer, id: if option == "IDMP" { next("idempotent")? } else { Bytes::new() }, now_ms })
    }

    /// The ID of `IDMPAUTO` does not depend on the order of the fields.
    pub fn prepare(mut self, words: &[Bytes], entry: &Entry) -> CommandResult<Message> {
        entry.collection(Stream)?;
        if entry.check_stream_name(&self.producer).and(entry.check_stream_name(&self.id)).is_err() {
            return Err(CommandError::other("the producer or message ID exceeds limits.key_bytes_max"));
        }
        if self.id.is_empty() {
            let hashes = words.as_chunks().0.iter().map(|[field, value]| xxh3_128_with_seed(value, xxh3_64(field)));
            self.id = Bytes::copy_from_slice(&hashes.fold(0, u128::wrapping_add).to_le_bytes());
        }
        Ok(self)
    }

    /// Counts the message as a duplicate if it has been added before.
    pub fn find(&self, stream: &mut Collection) -> CommandResult<Option<StreamId>> {
        let earlier = stream.find_message(&self.producer, &self.id, self.now_ms)?;
        if earlier.is_some() {
            let mut settings = stream.idempotency_settings()?;
            settings.duplicates = settings.duplicates.wrapping_add(1);
            stream.set_idempotency_settings(settings)?;
        }
        Ok(earlier)
    }

    pub fn track(self, stream: &mut Collection, entry_id: StreamId) -> CommandResult<()> {
        let mut settings = stream.idempotency_settings()?;
        settings.added = settings.added.wrapping_add(1);
        stream.set_idempotency_settings(settings)?;
        let message = TrackedMessage { producer: self.producer, message_id: self.id, entry_id };
        Ok(stream.track_message(&message, self.now_ms)?)
    }
}

pub fn xidmprecord(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let message = Message::parse("IDMP", arguments, entry.now_ms())?.prepare(&[], entry)?;
    let id = ids::parse(arguments.bytes()?)?;
    entry.peek()?.ok_or(CommandError::other("no such key"))?;
    entry.update(Stream, |stream| match stream.find_message(&message.producer, &message.id, message.now_ms)? {
        _ if stream.entry_positions(id..=id)?.is_empty() => Err(CommandError::other("No such message in stream")),
        None => message.track(stream, id).map(|()| Reply::OK),
        Some(earlier) if earlier == id => Ok(Reply::OK),
        Some(_) => Err(CommandError::other("IID already exists for this producer with a different stream ID")),
    })
}

/// A change of a setting forgets all messages.
pub fn xcfgset(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    entry.collection(Stream)?.ok_or(CommandError::other("no such key"))?;
    let mut duration_s = None;
    let mut messages_max = None;
    while let Some(option) = arguments.keyword() {
        let (setting, max, unit) = match (&*option, arguments.rest().len()) {
            ("IDMP-DURATION", 1..) => (&mut duration_s, IdempotencySettings::DURATION_S_MAX, "seconds"),
            ("IDMP-MAXSIZE", 1..) => (&mut messages_max, IdempotencySettings::MESSAGES_MAX, "entries"),
            _ => return Err(CommandError::Syntax),
        };
        if setting.is_some() {
            return Err(CommandError::other(format!("{} specified multiple times", &*option)));
        }
        if !(1..=max).contains(setting.insert(arguments.clamped()? as u64)) {
            return Err(CommandError::other(format!("{} must be between 1 and {max} {unit}", &*option)));
        }
    }
    duration_s.or(messages_max).ok_or(CommandError::other("At least one parameter must be specified"))?;
    entry.update(Stream, |stream| {
        let old = stream.idempotency_settings()?;
        let duration_s = duration_s.unwrap_or(old.duration_s);
        let new = IdempotencySettings { duration_s, messages_max: messages_max.unwrap_or(old.messages_max), ..old };
        if new != old {
            stream.forget_all_messages()?;
            stream.set_idempotency_settings(new)?;
        }
        Ok(Reply::OK)
    })
}
