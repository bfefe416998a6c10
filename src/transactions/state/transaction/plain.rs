//! Reads and writes of a short string that need one lookup, and no decoded key.

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::value::paged_string::INLINE_BYTES_MAX;

use super::{Abort, Transaction};
use crate::state::StoredRecord;

/// A key that is absent, or that has a string in its record.
pub struct PlainKey {
    name: Bytes,
    partition: Partition,
    stored: Option<StoredRecord>,
}

impl PlainKey {
    pub fn value(&self) -> Option<&Bytes> {
        self.stored.as_ref().map(|stored| &stored.value)
    }
}

impl Transaction {
    /// Whether the step needs no notifications, no tracking and no check for room.
    #[inline]
    pub fn allows_plain_access(&self) -> bool {
        self.header.events.is_empty() && self.tracked.is_none() && !self.input.is_disk_full && !self.is_full()
    }

    #[inline]
    pub fn is_plain_name(&self, name: &[u8]) -> bool {
        (1..=self.settings.limits.key_bytes_max as usize).contains(&name.len())
    }

    #[inline]
    pub fn is_plain_value(&self, value: &[u8]) -> bool {
        value.len() <= INLINE_BYTES_MAX.min(self.settings.limits.value_bytes_max as usize)
    }

    /// Counts as a use of the key. `None` if it needs [`Transaction::get`] and [`Transaction::set`] instead.
    #[inline]
    pub fn read_plain(&mut self, name: Bytes) -> Result<Option<PlainKey>, Abort> {
        // A decoded key may be newer than its record.
        if !self.decoded.is_empty() {
            return Ok(None);
        }
        let (partition, stored) = self.look_up(&name)?;
        if let Some(stored) = &stored {
            if stored.tree.is_some() || stored.is_expired(self.expired_until_ms()) {
                return Ok(None);
            }
            if !self.no_touch {
                self.touch(&name);
            }
        }
        Ok(Some(PlainKey { name, partition, stored }))
    }

    /// Also removes the key's TTL and metadata.
    #[inline]
    pub fn replace_plain(&mut self, key: PlainKey, value: Bytes) -> Result<(), Abort> {
        let new = StoredRecord { checksum: 0, version: 0, expires_ms: None, tree: None, metadata: None, value };
        self.write_plain(key, new)
    }

    /// Keeps the key's TTL and metadata.
    pub fn update_plain(&mut self, key: PlainKey, value: Bytes) -> Result<(), Abort> {
        let Some(old) = &key.stored else { return self.replace_plain(key, value) };
        let new = StoredRecord { value, metadata: old.metadata.clone(), ..*old };
        self.write_plain(key, new)
    }

    #[inline]
    fn write_plain(&mut self, key: PlainKey, new: StoredRecord) -> Result<(), Abort> {
        self.wakes_waiters = true;
        self.replace(key.name, key.partition, key.stored, Some(new))
    }
}
