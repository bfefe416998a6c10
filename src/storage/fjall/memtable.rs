//! The writes of one keyspace that are not in its tables yet.
//!
//! A write costs mostly the cache misses of finding its place. So the ordered index has each key once, with short keys
//! inside its nodes, and the versions are appended to arrays. Those are also quick to free.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{OnceLock, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{InternalValue, MemtableId, SeqNo, Slice};
use smallvec::SmallVec;

use super::key_filter::KeyFilter;
use super::table_scan::SliceRange;

/// A longer value is shared with its writer instead of being copied.
const COPIED_BYTES_MAX: usize = 512;
const CHUNK_BYTES: usize = 8 << 10;
/// A key's share of the index, whose nodes are about two thirds full.
const INDEX_BYTES_PER_KEY: usize = 88;
/// A shared value's handle and reference count.
const SHARED_OVERHEAD_BYTES: usize = 80;
/// What a table stores for an entry besides its key and value.
const TABLE_OVERHEAD_BYTES: usize = 16;
/// The lock is held for at most this many keys, so that readers and the writer hardly delay each other.
const STEP_KEYS_MAX: usize = 64;
/// Many scans want only their first entry.
const FIRST_STEP_KEYS: usize = 4;

type Key = SmallVec<[u8; 36]>;

pub(super) struct Memtable {
    /// Counts the keyspace's memtables since the engine was opened.
    pub id: MemtableId,
    expected_bytes: u64,
    filter: OnceLock<KeyFilter>,
    contents: RwLock<Contents>,
    journal_position: OnceLock<u64>,
    highest_seqno: AtomicU64,
    data_bytes: AtomicU64,
    memory_bytes: AtomicU64,
}

#[derive(Default)]
struct Contents {
    /// The position of each key's newest version.
    index: BTreeMap<Key, u32>,
    versions: Vec<Version>,
    chunks: Vec<Vec<u8>>,
}

struct Version {
    seqno: SeqNo,
    previous: Option<u32>,
    value: Value,
}

enum Value {
    Removed,
    Copied { chunk: u32, start: u16, end: u16 },
    Shared(Box<Bytes>),
}

/// A batch, and where it begins in the [journals](super::journal_writer).
#[derive(Clone, Copy)]
pub(super) struct BatchId {
    pub seqno: SeqNo,
    pub journal_position: u64,
}

impl Memtable {
    pub fn new(id: MemtableId, expected_bytes: u64) -> Memtable {
        Memtable {
            id,
            expected_bytes,
            filter: OnceLock::new(),
            contents: RwLock::default(),
            journal_position: OnceLock::new(),
            highest_seqno: AtomicU64::new(0),
            data_bytes: AtomicU64::new(0),
            memory_bytes: AtomicU64::new(0),
        }
    }

    pub fn successor(&self) -> Memtable {
        Memtable::new(self.id + 1, self.expected_bytes)
    }

    /// That of its first batch. `None` while it is empty.
    pub fn journal_position(&self) -> Option<u64> {
        self.journal_position.get().copied()
    }

    pub fn highest_seqno(&self) -> SeqNo {
        self.highest_seqno.load(Relaxed)
    }

    /// The size of everything that was written to it.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes.load(Relaxed)
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Relaxed)
    }

    pub fn key_count(&self) -> usize {
        self.read().index.len()
    }

    fn read(&self) -> RwLockReadGuard<'_, Contents> {
        self.contents.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds changes of a batch, where `None` removes the key. Only one thread at a time may call this.
    pub fn insert<'a>(&self, batch: BatchId, changes: impl Iterator<Item = (&'a [u8], Option<&'a Bytes>)>) {
        let mut changes = changes.peekable();
        while changes.peek().is_some() {
            self.journal_position.get_or_init(|| batch.journal_position);
            self.highest_seqno.store(batch.seqno, Relaxed);
            let filter = self.filter.get_or_init(|| KeyFilter::new(self.expected_bytes));
            let mut contents = self.contents.write().unwrap_or_else(PoisonError::into_inner);
            let mut data_bytes = 0;
            let mut memory_bytes = 0;
            for (key, value) in changes.by_ref().take(STEP_KEYS_MAX) {
                data_bytes += TABLE_OVERHEAD_BYTES + key.len() + value.map_or(0, Bytes::len);
                memory_bytes += contents.insert(batch.seqno, key, value, filter);
            }
            self.data_bytes.fetch_add(data_bytes as u64, Relaxed);
            self.memory_bytes.fetch_add(memory_bytes as u64, Relaxed);
        }
    }

    /// The key's last change before the batch `seqno`, which may be a removal. `hash` is that of the tables' filters.
    pub fn get(&self, key: &[u8], hash: u64, seqno: SeqNo) -> Option<Option<Bytes>> {
        self.filter.get().filter(|filter| filter.may_contain(hash))?;
        let contents = self.read();
        let version = contents.version_before(*contents.index.get(key)?, seqno)?;
        Some(contents.value_of(version))
    }

    /// The last change of each key in the range before the batch `seqno`.
    pub fn entries(&self, (mut start, end): SliceRange, seqno: SeqNo) -> impl Iterator<Item = InternalValue> {
        let mut step_keys = self.journal_position().is_some().then_some(FIRST_STEP_KEYS);
        let next_step = move || {
            let limit = step_keys.take()?;
            let contents = self.read();
            let bounds = (start.as_ref().map(|key| &key[..]), end.as_ref().map(|key| &key[..]));
            let mut entries = Vec::with_capacity(limit);
            let mut last = None;
            for (passed, (key, newest)) in (1..=limit).zip(contents.index.range::<[u8], _>(bounds)) {
                entries.extend(contents.version_before(*newest, seqno).map(|version| contents.entry(key, version)));
                last = (passed == limit).then_some(key);
            }
            if let Some(last) = last {
                start = Bound::Excluded(Slice::from(&last[..]));
                step_keys = Some(STEP_KEYS_MAX.min(4 * limit));
            }
            Some(entries)
        };
        std::iter::from_fn(next_step).flatten()
    }
}

impl Contents {
    /// Returns the memory that this takes.
    fn insert(&mut self, seqno: SeqNo, key: &[u8], value: Option<&Bytes>, filter: &KeyFilter) -> usize {
        let mut memory_bytes = size_of::<Version>() + value.map_or(0, Bytes::len);
        let position = u32::try_from(self.versions.len()).expect("a memtable is flushed long before that");
        let previous = match self.index.entry(Key::from_slice(key)) {
            Entry::Occupied(mut newest) => Some(newest.insert(position)),
            Entry::Vacant(vacant) => {
                memory_bytes += INDEX_BYTES_PER_KEY + if vacant.key().spilled() { key.len() } else { 0 };
                filter.insert(BloomFilter::get_hash(key));
                vacant.insert(position);
                None
            }
        };
        let value = match value {
            None => Value::Removed,
            Some(value) if value.len() <= COPIED_BYTES_MAX => self.copy(value),
            Some(value) => {
                memory_bytes += SHARED_OVERHEAD_BYTES;
                Value::Shared(Box::new(value.clone()))
            }
        };
        self.versions.push(Version { seqno, previous, value });
        memory_bytes
    }

    fn copy(&mut self, value: &[u8]) -> Value {
        let chunk = match self.chunks.last_mut() {
            Some(last) if last.len() + value.len() <= CHUNK_BYTES => last,
            _ => self.chunks.push_mut(Vec::with_capacity(CHUNK_BYTES)),
        };
        let start = chunk.len() as u16;
        chunk.extend_from_slice(value);
        let end = chunk.len() as u16;
        Value::Copied { chunk: self.chunks.len() as u32 - 1, start, end }
    }

    fn version_before(&self, newest: u32, seqno: SeqNo) -> Option<&Version> {
        let at = |position: u32| &self.versions[position as usize];
        std::iter::successors(Some(at(newest)), |version| version.previous.map(at))
            .find(|version| version.seqno < seqno)
    }

    fn value_of(&self, version: &Version) -> Option<Bytes> {
        match &version.value {
            Value::Removed => None,
            Value::Copied { chunk, start, end } => {
                Some(Bytes::copy_from_slice(&self.chunks[*chunk as usize][usize::from(*start)..usize::from(*end)]))
            }
            Value::Shared(value) => Some(Bytes::clone(value)),
        }
    }

    fn entry(&self, key: &[u8], version: &Version) -> InternalValue {
        match self.value_of(version) {
            Some(value) => InternalValue::from_components(key, value, version.seqno, lsm_tree::ValueType::Value),
            None => InternalValue::new_tombstone(key, version.seqno),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Keys and values on both sides of the sizes at which they are stored differently.
    fn change() -> impl Strategy<Value = (Vec<u8>, Option<Bytes>)> {
        let key = (0..150_u8).prop_map(|number| vec![number; 1 + usize::from(number % 2) * 40]);
        let value = (any::<u8>(), 0..2 * COPIED_BYTES_MAX).prop_map(|(byte, length)| vec![byte; length].into());
        (key, proptest::option::of(value))
    }

    proptest! {
        #[test]
        fn every_earlier_state_stays_readable(batches in vec(vec(change(), 0..100), 1..6), after in 0..150_u8) {
            let memtable = Memtable::new(0, 1 << 20);
            let mut states = vec![BTreeMap::new()];
            for (seqno, changes) in (0..).zip(&batches) {
                let batch = BatchId { seqno, journal_position: 0 };
                memtable.insert(batch, changes.iter().map(|(key, value)| (&key[..], value.as_ref())));
                states.push(states[seqno as usize].clone().into_iter().chain(changes.iter().cloned()).collect());
            }
            for (seqno, state) in (0..).zip(&states) {
                for (key, _) in batches.iter().flatten() {
                    prop_assert_eq!(memtable.get(key, BloomFilter::get_hash(key), seqno), state.get(key).cloned());
                }
                let entries = memtable.entries((Bound::Excluded(Slice::from(&[after][..])), Bound::Unbounded), seqno);
                let found = entries.map(|entry| {
                    let value = (!entry.is_tombstone()).then(|| Bytes::from(entry.value));
                    (entry.key.user_key.to_vec(), value)
                });
                let expected = state.clone().into_iter().filter(|(key, _)| key[..] > [after][..]);
                prop_assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
            }
        }
    }
}
