//! The keys that a transaction keeps decoded, so that a script's many commands on a collection encode it once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::Collection;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::value::paged_string::INLINE_BYTES_MAX;
use kv_core::value::{Record, Value};

use super::resident::UnstoredBase;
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
    /// See [`Transaction::take_expired`].
    expired: u64,
}

pub(super) struct DecodedKey {
    pub name: Bytes,
    partition: Partition,
    pub stored: Option<StoredRecord>,
    pub current: Option<Record>,
    pub is_changed: bool,
    /// The share of `current` in [`DecodedKeys::bytes`].
    pub changed_bytes: usize,
    /// Set if earlier steps have changed the collection since `stored` was written.
    pub unstored: Option<UnstoredBase>,
    /// See [`Collection::item_bytes`].
    pub loaded_item_bytes: usize,
}

impl DecodedKeys {
    pub fn clear(&mut self) {
        self.keys.clear();
        self.bytes = 0;
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn take_keys(&mut self) -> Vec<DecodedKey> {
        self.bytes = 0;
        std::mem::take(&mut self.keys)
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
        self.decoded.bytes += self.collect_read_bytes();
        self.check_time()?;
        self.limit_decoded()
    }

    /// Returns the size of the pages that were read since the last call.
    #[inline]
    pub(super) fn collect_read_bytes(&mut self) -> usize {
        let bytes = self.read_bytes.load(Ordering::Relaxed);
        self.read_bytes.store(0, Ordering::Relaxed);
        self.resident.add_loaded(bytes);
        bytes
    }

    fn limit_decoded(&mut self) -> Result<(), Abort> {
        if self.decoded.bytes > self.settings.bytes_max / 4 {
            self.encode_all()?;
            self.resident.limit_memory();
        }
        Ok(())
    }

    /// Returns whether the key existed.
    pub(super) fn change(&mut self, name: &Bytes, record: Option<Record>) -> Result<bool, Abort> {
        let bytes = record.as_ref().map_or(0, |record| record.value.changed_bytes());
        if bytes > self.settings.current_bytes_max() {
            return Err(Abort::TooLarge);
        }
        let is_costly_to_change = match record.as_ref().map(|record| &record.value) {
            Some(Value::String(string)) => string.len() > INLINE_BYTES_MAX,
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
        while self.decoded.is_full(self.settings.bytes_max / 2) {
            let oldest = self.decoded.keys.remove(0);
            self.encode(oldest)?;
        }
        let (partition, stored) = self.look_up(name)?;
        let mut key = DecodedKey {
            name: name.clone(),
            partition,
            stored: None,
            current: None,
            is_changed: false,
            changed_bytes: 0,
            unstored: None,
            loaded_item_bytes: 0,
        };
        if let Some(record) = &stored {
            let value = match record.tree {
                None => Value::String(record.value.clone()),
                Some(tree) => self.decode_paged(record, tree, &mut key)?,
            };
            if record.is_expired(self.expired_until_ms()) {
                key.is_changed = true;
                self.wakes_waiters = true;
                self.decoded.expired += 1;
                self.notify_expired(name, value, record.expires_ms)?;
            } else {
                key.current = Some(Record { value, metadata: record.metadata.clone(), expires_ms: record.expires_ms });
            }
        }
        key.stored = stored;
        Ok(self.decoded.keys.push_mut(key))
    }

    /// The number of expired keys that were loaded since the last call.
    #[inline]
    pub(in crate::state) fn take_expired(&mut self) -> u64 {
        std::mem::take(&mut self.decoded.expired)
    }

    /// Ignores the decoded keys.
    #[inline]
    pub(super) fn look_up(&mut self, name: &Bytes) -> Result<(Partition, Option<StoredRecord>), Abort> {
        self.use_slot_of(name)?;
        allowance::spend(ENTRY_COST)?;
        let partition = self.partition_of(name);
        keys::write_record(&mut self.decoded.key_buffer, self.header.namespace, partition, name);
        let mut layers = self.layers.lock();
        if layers.speculation.locks.may_block(name) && layers.is_locked(name)? {
            return Err(Abort::Locked);
        }
        let encoded = layers.get(&self.decoded.key_buffer)?;
        drop(layers);
        let stored = encoded.map(|encoded| StoredRecord::decode(name, encoded)).transpose()?;
        if stored.as_ref().and_then(StoredRecord::deadline_ms).is_some_and(|at_ms| at_ms <= self.now_ms()) {
            self.depend_on_open_batch();
        }
        Ok((partition, stored))
    }

    fn notify_expired(&mut self, name: &Bytes, value: Value, expires_ms: Option<u64>) -> Result<(), Abort> {
        match value {
            Value::Collection(hash) if hash.own_expiry(expires_ms) != expires_ms => {
                self.notify(b'h', "hexpired", name)?;
                self.notify(b'g', "del", name)
            }
            _ => self.notify(b'x', "expired", name),
        }
    }

    fn decode_paged(&mut self, record: &StoredRecord, tree: u64, key: &mut DecodedKey) -> Result<Value, Abort> {
        if let Some(string) = self.paged_string(record) {
            return Ok(Value::PagedString(string.into()));
        }
        let collection = match self.find_resident(record) {
            Some((resident, unstored)) => {
                key.unstored = unstored;
                resident.clone()
            }
            None => {
                let source = || Some((self.pages_of(tree), Key::bare("")));
                let decoded = Arc::new(Collection::decode(&record.value, source)?);
                self.make_resident(record, &decoded);
                decoded
            }
        };
        key.loaded_item_bytes = collection.item_bytes();
        Ok(Value::Collection(collection))
    }

    /// Writes the step's changes so far to the open layer.
    pub(in crate::state) fn encode_all(&mut self) -> Result<(), Abort> {
        self.drain_changed(Transaction::encode)
    }

    /// Like [`Transaction::encode_all`], at the end of the step.
    pub(super) fn encode_or_stage_all(&mut self) -> Result<(), Abort> {
        self.drain_changed(
            |this, key| if this.can_stay_unstored(&key) { this.stage_unstored(key) } else { this.encode(key) },
        )
    }

    #[inline]
    fn drain_changed(
        &mut self,
        write: impl Fn(&mut Transaction, DecodedKey) -> Result<(), Abort>,
    ) -> Result<(), Abort> {
        if !self.decoded.keys.iter().any(|key| key.is_changed) {
            self.decoded.clear();
            return Ok(());
        }
        let mut keys = self.decoded.take_keys();
        let result = keys.drain(..).filter(|key| key.is_changed).try_for_each(|key| write(self, key));
        self.decoded.keys = keys;
        result
    }

    fn encode(&mut self, key: DecodedKey) -> Result<(), Abort> {
        if !key.is_changed {
            return Ok(());
        }
        self.stage_drop(&key);
        let DecodedKey { name, partition, stored, current, .. } = key;
        let new = self.store_value(stored.as_ref(), current)?;
        self.replace(name, partition, stored, new)
    }
}
