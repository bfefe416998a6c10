//! An entry of the state's map in memory.
//!
//! A lookup passes up to six tables, and an entry moves through all of them. Most of that time would go to hashing,
//! copying and cache misses. A key is therefore hashed once, and stays in one allocation with its value.

use std::hash::BuildHasher;
use std::sync::LazyLock;

use bytes::Bytes;
use foldhash::quality::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry as TableEntry;
use kv_core::blob;

use super::keys;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyHash(u32);

impl KeyHash {
    #[inline]
    pub fn of(key: &[u8]) -> KeyHash {
        match keys::split_record(key) {
            Some((namespace, name)) => KeyHash::of_record(namespace, name),
            None => KeyHash(HASHER.hash_one(key) as u32),
        }
    }

    /// It leaves out the partition, so that a prefetch need not compute that.
    #[inline]
    pub fn of_record(namespace: u64, name: &[u8]) -> KeyHash {
        KeyHash(HASHER.hash_one((namespace, name)) as u32)
    }

    /// Chooses one of `count` tables.
    pub fn shard(self, count: usize) -> usize {
        ((u64::from(self.0) * count as u64) >> u32::BITS) as usize
    }

    /// A table uses both the lowest and the highest bits.
    pub fn for_table(self) -> u64 {
        u64::from(self.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// A key to look up.
#[derive(Clone, Copy)]
pub struct HashedKey<'a> {
    pub bytes: &'a [u8],
    pub hash: KeyHash,
}

impl HashedKey<'_> {
    #[inline]
    pub fn new(bytes: &[u8]) -> HashedKey<'_> {
        HashedKey { bytes, hash: KeyHash::of(bytes) }
    }
}

/// An empty value removes the key.
#[derive(Clone)]
pub struct Entry {
    bytes: Bytes,
    key_bytes: u32,
    hash: KeyHash,
}

impl Entry {
    /// Copies both, so that no slice keeps a whole log entry or engine block in memory.
    pub fn new(key: &[u8], value: &[u8]) -> Entry {
        Entry::from_bytes(blob::concat([key, value]), key.len())
    }

    /// `bytes` has the key and then the value.
    #[inline]
    pub fn from_bytes(bytes: Bytes, key_bytes: usize) -> Entry {
        Entry { hash: KeyHash::of(&bytes[..key_bytes]), bytes, key_bytes: key_bytes as u32 }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.bytes[..self.key_bytes as usize]
    }

    #[inline]
    pub fn hashed_key(&self) -> HashedKey<'_> {
        HashedKey { bytes: self.key(), hash: self.hash }
    }

    #[inline]
    pub fn value(&self) -> &[u8] {
        &self.bytes[self.key_bytes as usize..]
    }

    #[inline]
    pub fn shared_value(&self) -> Bytes {
        self.bytes.slice(self.key_bytes as usize..)
    }

    /// Of the key and the value.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub fn has_key(&self, key: HashedKey) -> bool {
        self.hash == key.hash && self.key() == key.bytes
    }

    /// Starts loading the beginning of the entry into the processor's cache.
    #[inline]
    pub fn touch(&self) {
        const LINE_BYTES: usize = 64;
        let start = &self.bytes[..self.bytes.len().min(4 * LINE_BYTES)];
        let bytes = start.iter().step_by(LINE_BYTES).chain(start.last());
        std::hint::black_box(bytes.fold(0, |all, byte| all ^ byte));
    }
}

#[derive(Clone, Default)]
pub struct EntryTable(HashTable<Entry>);

impl EntryTable {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn capacity(&self) -> usize {
        self.0.capacity()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter()
    }

    #[inline]
    pub fn get(&self, key: HashedKey) -> Option<&Entry> {
        self.0.find(key.hash.for_table(), |entry| entry.has_key(key))
    }

    /// Almost always the entry of the key with this hash, without waiting for the memory of any key.
    #[inline]
    pub fn guess(&self, hash: KeyHash) -> Option<&Entry> {
        self.0.find(hash.for_table(), |entry| entry.hash == hash)
    }

    /// Returns the entry that it replaces.
    #[inline]
    pub fn insert(&mut self, entry: Entry) -> Option<Entry> {
        let key = entry.hashed_key();
        match self.0.entry(key.hash.for_table(), |other| other.has_key(key), |other| other.hash.for_table()) {
            TableEntry::Occupied(found) => Some(std::mem::replace(found.into_mut(), entry)),
            TableEntry::Vacant(vacant) => {
                vacant.insert(entry);
                None
            }
        }
    }

    pub fn remove(&mut self, key: HashedKey) -> Option<Entry> {
        let found = self.0.find_entry(key.hash.for_table(), |entry| entry.has_key(key)).ok()?;
        Some(found.remove().0)
    }

    pub fn reserve(&mut self, additional: usize) {
        self.0.reserve(additional, |entry| entry.hash.for_table());
    }

    /// Keeps the capacity.
    pub fn drain(&mut self) -> impl Iterator<Item = Entry> {
        self.0.drain()
    }
}

impl IntoIterator for EntryTable {
    type Item = Entry;
    type IntoIter = hashbrown::hash_table::IntoIter<Entry>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
