//! The keys that a transaction keeps decoded, so that a script's many commands on a collection encode it once.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::Collection;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::value::{Record, Value};

use super::{Abort, ENTRY_COST, Transaction};
use crate::state::{StoredRecord, keys};

const KEYS_MAX: usize = 16;
/// Each write of a paged string copies the list of its changed leaves, so more than this are stored at once.
const LEAVES_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
pub(super) struct DecodedKeys {
    /// The most recently used one is last.
    keys: Vec<DecodedKey>,
    /// The pages that were read and the values that were changed since `keys` was last empty.
    bytes: usize,
    key_buffer: Vec<u8>,
}

pub(super) struct DecodedKey {
    name: Bytes,
    partition: Partition,
    pub stored: Option<StoredRecord>,
    pub current: Option<Record>,
    pub is_changed: bool,
    /// The share of `current` in [`DecodedKeys::bytes`].
    changed_bytes: usize,
}

impl DecodedKeys {
    pub fn clear(&mut self) {
        self.keys.clear();
        self.bytes = 0;
    }

    /// Whether the oldest key must make room for another. A script can alternate between two keys of any size.
    fn is_full(&self, bytes_max: usize) -> bool {
        let sizes = self.keys.iter().filter_map(|key| key.stored.as_ref()).map(|stored| stored.value.len());
        self.keys.len() == KEYS_MAX || self.keys.len() > 1 && sizes.sum::<usize>() > bytes_max
    }
}

impl Transaction {
    /// Releases the memory of earlier commands, if they hold much.
    pub(super) fn begin_command(&mut self) -> Result<(), Abort> {
        self.decoded.bytes += self.read_bytes.load(Ordering::Relaxed);
        self.read_bytes.store(0, Ordering::Relaxed);
        self.check_time()?;
        self.limit_decoded()
    }

    fn limit_decoded(&mut self) -> Result<(), Abort> {
        if self.decoded.bytes > self.settings.bytes_max / 4 { self.encode_all() } else { Ok(()) }
    }

    /// Returns whether the key existed.
    pub(super) fn change(&mut self, name: &Bytes, record: Option<Record>) -> Result<bool, Abort> {
        let bytes = record.as_ref().map_or(0, |record| record.value.changed_bytes());
        if bytes > self.settings.bytes_max {
            return Err(Abort::TooLarge);
        }
        let is_costly_to_change = match record.as_ref().map(|record| &record.value) {
            Some(Value::String(string)) => self.needs_pages(string),
            Some(Value::PagedString(_)) => bytes > LEAVES_BYTES_MAX,
            _ => false,
        };
        let key = self.load(name)?;
        let (existed, earlier_bytes) = (key.current.is_some(), key.changed_bytes);
        (key.current, key.is_changed, key.changed_bytes) = (record, true, bytes);
        self.decoded.bytes = self.decoded.bytes - earlier_bytes + bytes;
        if is_costly_to_change && let Some(key) = self.decoded.keys.pop() {
            self.decoded.bytes -= bytes;
            self.encode(key)?;
        }
        self.limit_decoded().map(|()| existed)
    }

    /// Deletes the key if it has expired.
    pub(super) fn load(&mut self, name: &Bytes) -> Result<&mut DecodedKey, Abort> {
        if let Some(index) = self.decoded.keys.iter().rposition(|key| key.name == *name) {
            self.decoded.keys[index..].rotate_left(1);
            return Ok(self.decoded.keys.last_mut().expect("the key was found"));
        }
        self.use_slot_of(name)?;
        while self.decoded.is_full(self.settings.bytes_max / 2) {
            let oldest = self.decoded.keys.remove(0);
            self.encode(oldest)?;
        }
        allowance::spend(ENTRY_COST)?;
        let partition = self.partition_of(name);
        keys::write_record(&mut self.decoded.key_buffer, self.header.namespace, partition, name);
        let encoded = self.layers.lock().get(&self.decoded.key_buffer)?;
        let stored = encoded.map(|encoded| StoredRecord::decode(name, encoded)).transpose()?;
        if stored.as_ref().and_then(StoredRecord::deadline_ms).is_some_and(|at_ms| at_ms <= self.now_ms()) {
            self.depend_on_open_batch();
        }
        let live = stored.as_ref().filter(|stored| !stored.is_expired(self.now_ms()));
        let current = live.map(|stored| self.decode(stored)).transpose()?;
        let is_changed = stored.is_some() && current.is_none();
        if let Some(expired) = stored.as_ref().filter(|_| is_changed) {
            self.wakes_waiters = true;
            self.notify_expired(name, expired)?;
        }
        let key = DecodedKey { name: name.clone(), partition, stored, current, is_changed, changed_bytes: 0 };
        Ok(self.decoded.keys.push_mut(key))
    }

    fn notify_expired(&mut self, name: &Bytes, record: &StoredRecord) -> Result<(), Abort> {
        match self.decode(record)?.value {
            Value::Collection(hash) if hash.own_expiry(record.expires_ms) != record.expires_ms => {
                self.notify(b'h', "hexpired", name)?;
                self.notify(b'g', "del", name)
            }
            _ => self.notify(b'x', "expired", name),
        }
    }

    fn decode(&self, stored: &StoredRecord) -> Result<Record, Abort> {
        let value = match stored.tree {
            None => Value::String(stored.value.clone()),
            Some(_) if let Some(string) = self.paged_string(stored) => Value::PagedString(string),
            Some(tree) => {
                let source = || Some((self.pages_of(tree), Key::bare("")));
                Value::Collection(Collection::decode(&stored.value, source)?)
            }
        };
        Ok(Record { value, metadata: stored.metadata.clone(), expires_ms: stored.expires_ms })
    }

    pub(in crate::state) fn encode_all(&mut self) -> Result<(), Abort> {
        if !self.decoded.keys.iter().any(|key| key.is_changed) {
            self.decoded.clear();
            return Ok(());
        }
        let mut keys = std::mem::take(&mut self.decoded.keys);
        let result = keys.drain(..).try_for_each(|key| self.encode(key));
        (self.decoded.keys, self.decoded.bytes) = (keys, 0);
        result
    }

    fn encode(&mut self, key: DecodedKey) -> Result<(), Abort> {
        let DecodedKey { name, partition, stored, current, is_changed: true, .. } = key else { return Ok(()) };
        let new = self.store_value(stored.as_ref(), current)?;
        self.replace(name, partition, stored, new)
    }
}
