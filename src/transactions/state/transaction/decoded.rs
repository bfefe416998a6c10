//! The keys that a transaction keeps decoded, so that a script's many commands on a collection encode it once.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::patch::{self, PageId};
use kv_core::collection::{Collection, PageError, PageSource, is_reduction};
use kv_core::id::Partition;
use kv_core::key::Key;

use super::{Abort, ENTRY_COST, Transaction};
use crate::state::{Record, StoredRecord, Value, keys};

const KEYS_MAX: usize = 16;
/// The pages of a larger collection are deleted in the background. So are those of any collection, once the
/// transaction's changes have this size.
const DELETE_BYTES_MAX: usize = 256 << 10;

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
        let key = self.load(name)?;
        let (existed, earlier_bytes) = (key.current.is_some(), key.changed_bytes);
        (key.current, key.is_changed, key.changed_bytes) = (record, true, bytes);
        self.decoded.bytes = self.decoded.bytes - earlier_bytes + bytes;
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
            Some(tree) => {
                let source = || Some((self.pages_of(tree), Key::bare("")));
                Value::Collection(Collection::decode(&stored.value, source)?)
            }
        };
        Ok(Record { value, metadata: stored.metadata.clone(), expires_ms: stored.expires_ms })
    }

    pub(super) fn encode_all(&mut self) -> Result<(), Abort> {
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
        let (mut old_tree, mut removed) = (stored.as_ref().and_then(|stored| stored.tree), BTreeSet::new());
        match current.as_ref().map(|record| &record.value) {
            Some(Value::Collection(new)) if new.has_source() && new.is_paged() => {
                removed.extend(new.removed_branches().filter(|_| !self.input.has_older_nodes));
            }
            // A new collection gets a new tree, because discarded branches may still occupy slots of the old one.
            _ if let Some((tree, old)) = old_tree.take().zip(stored.as_ref()) => self.delete_tree(tree, &old.value)?,
            _ => {}
        }
        let tree = old_tree.unwrap_or(self.next_version());
        let mut new = current.map(|Record { value, metadata, expires_ms }| {
            let (value, tree) = match value {
                Value::String(bytes) => (bytes, None),
                Value::Collection(collection) => (collection.encode(), Some(tree)),
            };
            StoredRecord { checksum: 0, version: 0, expires_ms, tree, metadata, value }
        });
        let [old_root, new_root] = [&stored, &new].map(|record| record.as_ref().and_then(StoredRecord::root));
        self.adds_data |= self.input.is_disk_full
            && match old_root.zip(new_root) {
                Some((old, new)) => !is_reduction(old, new),
                None => new.as_ref().is_some_and(|new| stored.as_ref().is_none_or(|old| old.value != new.value)),
            };
        if new_root.is_some() {
            self.replace_pages(tree, old_tree.and(old_root), new_root, &removed)?;
        }
        if let Some(new) = new.as_mut().filter(|new| new.tree.is_some()) {
            new.value = patch::root_of(&new.value);
        }
        self.replace(name, partition, stored, new)
    }

    fn delete_tree(&mut self, tree: u64, root: &Bytes) -> Result<(), Abort> {
        match patch::whole_bytes(root) - root.len() {
            0 => Ok(()),
            bytes if bytes.max(self.bytes) > DELETE_BYTES_MAX => self.discard_tree(tree),
            _ => self.replace_pages(tree, Some(root), None, &BTreeSet::new()),
        }
    }

    /// The `removed` branches are deleted in the background.
    fn replace_pages(
        &mut self,
        tree: u64,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
        removed: &BTreeSet<PageId>,
    ) -> Result<(), Abort> {
        let tree = self.tree_key(tree);
        let plan = patch::plan_except(old, new, removed, &|slot| self.layers.page(&tree, slot))?;
        if plan.is_incomplete {
            return Err(PageError::Corrupt.into());
        }
        removed.iter().try_for_each(|branch| self.discard_branch(&tree.name, *branch))?;
        let mut changes = plan.removals.into_iter().map(|slot| (slot, Bytes::new())).chain(plan.puts);
        // A slice would keep all of `new` in memory after its other pages have been overwritten.
        changes.try_for_each(|(slot, page)| self.put(keys::page(&tree.name, slot), Bytes::copy_from_slice(&page)))
    }
}
