//! Reads and changes a string, whole or in parts.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_128;

use super::{Entry, Record, State, Value};
use crate::error::{CommandError, CommandResult};

impl Entry<'_> {
    /// Reads the whole string.
    pub fn string(&self) -> CommandResult<Option<Bytes>> {
        let Some(record) = self.record()? else { return Ok(None) };
        record.value.whole_string()?.ok_or(CommandError::WrongType).map(Some)
    }

    /// Zero if the key is absent.
    pub fn string_len(&self) -> CommandResult<usize> {
        match self.record()?.map(|record| &record.value) {
            Some(Value::Collection(_)) => Err(CommandError::WrongType),
            value => Ok(value.map_or(0, Value::bytes)),
        }
    }

    /// Equal fingerprints mean equal strings. That of a paged string takes no read of its pages.
    pub fn string_fingerprint(&self) -> CommandResult<Option<u128>> {
        Ok(match self.record()?.map(|record| &record.value) {
            Some(Value::String(bytes)) => Some(xxh3_128(bytes)),
            Some(Value::PagedString(string)) => string.fingerprint(),
            Some(Value::Collection(_)) | None => None,
        })
    }

    /// The part of `range` that is within the string. It may keep the whole string in memory.
    pub fn read_string(&self, range: Range<usize>) -> CommandResult<Bytes> {
        let length = self.string_len()?;
        let range = range.start.min(length)..range.end.min(length);
        match self.record()?.map(|record| &record.value) {
            Some(Value::String(bytes)) => Ok(bytes.slice(range)),
            Some(Value::PagedString(string)) if !range.is_empty() => Ok(string.read(range)?),
            _ => Ok(Bytes::new()),
        }
    }

    /// Creates the string or pads it with zeros if necessary.
    pub fn write_string(&mut self, offset: usize, bytes: &[u8]) -> CommandResult<()> {
        self.resize_and_write(self.string_len()?.max(offset.saturating_add(bytes.len())), offset, bytes)
    }

    /// Replaces the string, and keeps its metadata and expiry.
    pub fn replace_string(&mut self, bytes: &[u8]) -> CommandResult<()> {
        self.string_len()?;
        self.resize_and_write(bytes.len(), 0, bytes)
    }

    /// Consecutive calls copy the string only once.
    fn resize_and_write(&mut self, length: usize, offset: usize, bytes: &[u8]) -> CommandResult<()> {
        if length > self.setting.limits.value_bytes_max as usize {
            return Err(CommandError::other("string exceeds maximum allowed size (limits.value_bytes_max)"));
        }
        if !self.exists()? {
            self.set(Bytes::new(), None)?;
        }
        let State::Present(Record { value, .. }) = &mut self.state else { return Ok(()) };
        // A write of the whole string makes fewer pages.
        if matches!(value, Value::PagedString(_)) && bytes.len() >= length / 2 {
            *value = value.detached()?;
        }
        match value {
            Value::PagedString(string) => string.write(offset, bytes)?,
            Value::String(string) => {
                self.work_bytes += if string.is_unique() { length.saturating_sub(string.len()) } else { length };
                let mut buffer = BytesMut::from(std::mem::take(string));
                buffer.resize(length, 0);
                buffer[offset..][..bytes.len()].copy_from_slice(bytes);
                *string = buffer.freeze();
            }
            Value::Collection(_) => return Err(CommandError::WrongType),
        }
        self.is_modified = true;
        self.counter = None;
        Ok(())
    }
}
