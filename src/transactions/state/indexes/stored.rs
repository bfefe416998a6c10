//! The entries of the kind `i`. Each value starts with a checksum, which is part of the shard's digest.
//!
//! | after the kind | value |
//! |---|---|
//! | `c` | the catalog |
//! | `e`, index, an entry's key | see `kv_search` |
//! | `e`, index, `o`, name | nothing: the key is too large for entries |
//! | `t`, index, `b` | the last record that a build has read |
//! | `t`, index, `d` | the last entry of a dropped index that has been deleted |
//! | `t`, index, `u`, name | nothing: the key's entries must be updated |
//! | `t`, index, `p`, a task of `kv_search` | nothing: a partition of vectors needs a step |

use bytes::{Buf, Bytes};
use kv_core::collection::{Collection, PageError, PageResult};
use kv_search::{Entries, Page};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::state::{Abort, StoredRecord, Transaction, keys};

pub const CATALOG: &[u8] = b"c";
pub const TASKS: &[u8] = b"t";
pub const OVERSIZED: &[u8] = b"o";
pub const BUILD: u8 = b'b';
pub const DROP: u8 = b'd';
pub const UPDATE: u8 = b'u';
pub const PARTITION: u8 = b'p';

pub fn entry_key(index: u64, key: &[u8]) -> Vec<u8> {
    [b"e", &index.to_be_bytes()[..], key].concat()
}

pub fn task_key(index: u64, kind: u8, name: &[u8]) -> Vec<u8> {
    [TASKS, &index.to_be_bytes(), &[kind], name].concat()
}

fn checksum(key: &[u8], payload: &[u8]) -> u64 {
    xxh3_64_with_seed(payload, xxh3_64(key))
}

/// Verifies an entry.
pub fn checksum_of(key: &[u8], mut value: &[u8]) -> PageResult<u64> {
    value.try_get_u64().ok().filter(|stored| *stored == checksum(key, value)).ok_or(PageError::Corrupt)
}

/// Reads the entries whose keys start alike, without that start and their checksums.
pub struct Area<'a> {
    transaction: &'a Transaction,
    start: Vec<u8>,
}

impl Entries for Area<'_> {
    fn get(&mut self, key: &[u8]) -> PageResult<Option<Bytes>> {
        let key = [&self.start, key].concat();
        let value = self.transaction.layers.lock().get(&key)?;
        value.map(|value| checksum_of(&key, &value).map(|_| value.slice(size_of::<u64>()..))).transpose()
    }

    fn scan(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        let prefix = [&self.start, prefix].concat();
        let (mut pairs, end) =
            self.transaction.layers.lock().scan_range(&prefix, &[&self.start, after].concat(), limit)?;
        for (key, value) in &mut pairs {
            checksum_of(key, value)?;
            key.advance(self.start.len());
            value.advance(size_of::<u64>());
        }
        Ok((pairs, end.map(|end| end.slice(self.start.len()..))))
    }
}

impl Transaction {
    pub(super) fn area(&self, start: &[u8]) -> Area<'_> {
        Area { transaction: self, start: [&keys::section(self.header.namespace, keys::INDEX), start].concat() }
    }

    pub(super) fn entries(&self, index: u64) -> Area<'_> {
        self.area(&entry_key(index, b""))
    }

    /// `old` must be the current value.
    pub(super) fn replace_entry(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) -> Result<(), Abort> {
        if key.starts_with(TASKS) {
            let tasks = &mut self.header.totals.indexes.tasks;
            *tasks = (*tasks + u64::from(new.is_some())).saturating_sub(old.is_some().into());
        }
        let key = self.area(key).start;
        let sum = new.map_or(0, |new| checksum(&key, new));
        let change = sum ^ old.map_or(0, |old| checksum(&key, old));
        self.header.totals.digest ^= change;
        self.header.totals.indexes.digest ^= change;
        self.put(key, new.map(|new| [&sum.to_be_bytes(), new].concat()).unwrap_or_default())
    }

    pub(super) fn set_entry(&mut self, key: &[u8], new: Option<&[u8]>) -> Result<(), Abort> {
        let old = self.area(key).get(b"")?;
        if old.as_deref() == new { Ok(()) } else { self.replace_entry(key, old.as_deref(), new) }
    }

    /// Unlike a command's read, this does not delete an expired key.
    pub(in crate::state) fn read_record(&self, name: &Bytes) -> PageResult<Option<StoredRecord>> {
        let encoded = self.layers.lock().get(&keys::record(self.header.namespace, self.partition_of(name), name))?;
        encoded.map(|encoded| StoredRecord::decode(name, encoded)).transpose()
    }

    /// The record must be a collection.
    pub(super) fn content_of(&self, record: &StoredRecord) -> PageResult<Collection> {
        Collection::decode(&record.value, || Some((self.layers.clone(), self.tree_key(record.tree?))))
    }
}
