//! A replica's record cache, which also tracks the writes that are in flight to the disk.
//!
//! A key with writes in flight has two current records: the *durable* one, which reads return, and the *newest* one,
//! which the next write builds on. For any other key both are what the engine holds, and the entry only saves a lookup.
//!
//! An entry is pinned while it has a write in flight; admission control bounds the number of those. Other entries share
//! a byte budget and are evicted by the CLOCK algorithm. The cache stays coherent because only this replica writes its
//! keys, and because a failed write evicts every unpinned entry.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kv_core::blob;
use kv_core::hash::HashMap;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::merkle::UNREADABLE;
use kv_core::version::{Record, Summary};
use kv_storage::{Engine, Space, StorageError};

use crate::store::disk::Ticket;

/// An encoded record, or `None` if the key has none.
pub type Stored = Option<Bytes>;

/// Approximate size of an entry without its key and record.
const OVERHEAD: usize = 192;
/// How many entries the clock hand visits at most per insertion.
const STEPS_MAX: usize = 32;
/// The entries are preallocated for records of this size. Their memory is not touched until they are used.
const TYPICAL_BYTES: usize = 512;
/// Growing one large table would stall the event loop, and a preallocated one is resident after a few insertions. The
/// number is prime, because a replica's partitions are evenly spaced.
const SHARDS: usize = 61;

/// One version of a key's record.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CachedRecord {
    pub record: Stored,
    /// Computed when the record is first decoded.
    summary: Option<Summary>,
    /// Known only for a record that this replica has just written.
    pub has_expiring_sibling: bool,
}

/// A handle to an entry, valid until the next insertion or eviction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheIndex(usize);

struct Entry {
    key: Bytes,
    durable: CachedRecord,
    /// The sequence number of the key's last write in flight.
    newest: Option<u64>,
    /// The engine may return a write that failed, so reads must use this entry instead.
    overrides_engine: bool,
    is_referenced: bool,
    is_transient: bool,
}

struct InFlight {
    ticket: Ticket,
    slot: usize,
    cached: CachedRecord,
}

pub struct KeyCache {
    bytes_max: usize,
    bytes: usize,
    slots: Box<[HashMap<Bytes, usize>; SHARDS]>,
    entries: Vec<Option<Entry>>,
    vacant: Vec<usize>,
    hand: usize,
    /// An entry larger than half the budget, which the next insertion evicts.
    oversized: Option<usize>,
    /// Writes in flight, oldest first. `first` is the sequence number of the oldest.
    writes: VecDeque<InFlight>,
    first: u64,
    /// The entries that override the engine. Bounded, because the store accepts no writes after such a failure.
    failed: Vec<usize>,
}

/// Copies bytes of the engine, which may be a slice of a whole block and would keep that in memory.
pub fn detached(bytes: &[u8]) -> Bytes {
    blob::compact(bytes.len(), |room| room.copy_from_slice(bytes))
}

/// By the low byte of the key's partition.
fn shard(stored: &[u8]) -> usize {
    stored.get(1).map_or(0, |byte| usize::from(*byte) % SHARDS)
}

impl CachedRecord {
    /// A record that was just encoded as `stored`.
    pub fn new(record: &Record, stored: Bytes) -> CachedRecord {
        let has_expiring_sibling = record.object.has_expiring_sibling();
        CachedRecord { record: Some(stored), summary: Some(record.summary()), has_expiring_sibling }
    }

    /// A record as read from the engine.
    pub fn found(record: Stored) -> CachedRecord {
        CachedRecord { record, ..CachedRecord::default() }
    }

    /// Like [`CachedRecord::found`], for a caller that needs the summary repeatedly.
    pub fn summarized(record: Bytes) -> CachedRecord {
        let found = CachedRecord::found(Some(record));
        CachedRecord { summary: found.summary(), ..found }
    }

    /// `None` if there is no record. An undecodable record has the version [`UNREADABLE`].
    #[inline(always)]
    pub fn summary(&self) -> Option<Summary> {
        self.record.as_ref().map(|record| self.summary.unwrap_or_else(|| summarize(record)))
    }
}

#[inline(never)]
fn summarize(record: &Bytes) -> Summary {
    let unreadable = Summary { clock: UNREADABLE, since_ms: 0, fades: false, has_value: false };
    Record::decode(record).map_or(unreadable, |record| record.summary())
}

impl Entry {
    fn bytes(&self) -> usize {
        OVERHEAD + self.key.len() + self.durable.record.as_ref().map_or(0, Bytes::len)
    }

    fn is_settled(&self) -> bool {
        self.newest.is_none() && !self.overrides_engine
    }
}

impl KeyCache {
    /// Keeps about `bytes_max` bytes, or more while writes are in flight.
    pub fn new(bytes_max: usize) -> KeyCache {
        KeyCache {
            bytes_max,
            bytes: 0,
            slots: Box::new(std::array::from_fn(|_| HashMap::default())),
            entries: Vec::with_capacity(bytes_max / TYPICAL_BYTES),
            vacant: vec![],
            hand: 0,
            oversized: None,
            writes: VecDeque::new(),
            first: 1,
            failed: vec![],
        }
    }

    pub fn find(&mut self, stored: &[u8]) -> Option<CacheIndex> {
        let slot = *self.slots[shard(stored)].get(stored)?;
        let entry = self.entry_mut(CacheIndex(slot));
        (entry.is_referenced, entry.is_transient) = (true, false);
        Some(CacheIndex(slot))
    }

    /// Finds a key's entry, loading it from the engine on a miss.
    pub fn look_up(&mut self, engine: &dyn Engine, stored: &[u8]) -> Result<CacheIndex, StorageError> {
        if let Some(slot) = self.find(stored) {
            return Ok(slot);
        }
        Ok(self.insert_found(stored, engine.get(Space::Objects, stored)?))
    }

    /// Like [`KeyCache::insert`], for what the engine has just returned.
    pub fn insert_found(&mut self, stored: &[u8], record: Stored) -> CacheIndex {
        self.insert(detached(stored), CachedRecord::found(record.as_deref().map(detached)))
    }

    /// The entry is evicted after its write, unless another request uses it meanwhile.
    pub fn make_transient(&mut self, slot: CacheIndex) {
        self.entry_mut(slot).is_transient = true;
    }

    pub fn is_transient(&self, slot: CacheIndex) -> bool {
        self.entry(slot).is_transient
    }

    /// Whether a slot, which may no longer be valid, has this key. It costs less than a search.
    #[inline]
    pub fn is_slot_of(&self, slot: CacheIndex, partition: Partition, key: &Key) -> bool {
        let Some(Some(entry)) = self.entries.get(slot.0) else { return false };
        let [p0, p1, l0, l1, ref rest @ ..] = entry.key[..] else { return false };
        u16::from_be_bytes([p0, p1]) == partition.0
            && rest.split_at_checked(u16::from_be_bytes([l0, l1]).into()) == Some((&key.bucket, &key.name))
    }

    pub fn contains(&self, stored: &[u8]) -> bool {
        self.slots[shard(stored)].contains_key(stored)
    }

    /// Adds an entry for a key that has none. `durable` must be what the engine holds.
    pub fn insert(&mut self, stored: Bytes, durable: CachedRecord) -> CacheIndex {
        self.make_room();
        let entry = Entry {
            key: stored.clone(),
            durable,
            newest: None,
            overrides_engine: false,
            is_referenced: false,
            is_transient: false,
        };
        let bytes = entry.bytes();
        self.bytes += bytes;
        let slot = self.vacant.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        self.entries[slot] = Some(entry);
        let replaced = self.slots[shard(&stored)].insert(stored, slot);
        debug_assert!(replaced.is_none(), "a second entry of a key would hide its writes in flight");
        if bytes > self.bytes_max / 2 {
            self.oversized = Some(slot);
        }
        CacheIndex(slot)
    }

    fn make_room(&mut self) {
        if let Some(oversized) = self.oversized.take() {
            self.evict_at(oversized);
        }
        for _ in 0..STEPS_MAX.min(self.entries.len()) {
            if self.bytes <= self.bytes_max {
                return;
            }
            self.hand = (self.hand + 1) % self.entries.len();
            let was_referenced = self.entries[self.hand].as_mut().map(|entry| std::mem::take(&mut entry.is_referenced));
            if was_referenced == Some(false) {
                self.evict_at(self.hand);
            }
        }
    }

    /// Evicts an entry unless it is pinned.
    fn evict_at(&mut self, slot: usize) {
        if let Some(entry) = self.entries[slot].take_if(|entry| entry.is_settled()) {
            self.bytes -= entry.bytes();
            self.slots[shard(&entry.key)].remove(&entry.key);
            self.vacant.push(slot);
        }
    }

    /// Evicts a key's entry unless it is pinned.
    pub fn evict(&mut self, stored: &[u8]) {
        if let Some(slot) = self.slots[shard(stored)].get(stored) {
            self.evict_at(*slot);
        }
    }

    pub fn evict_all(&mut self) {
        (0..self.entries.len()).for_each(|slot| self.evict_at(slot));
    }

    fn entry(&self, slot: CacheIndex) -> &Entry {
        self.entries[slot.0].as_ref().expect("a slot is valid until the next insertion")
    }

    fn entry_mut(&mut self, slot: CacheIndex) -> &mut Entry {
        self.entries[slot.0].as_mut().expect("a slot is valid until the next insertion")
    }

    fn write_of(&self, entry: &Entry) -> Option<&InFlight> {
        entry.newest.map(|number| &self.writes[(number - self.first) as usize])
    }

    /// The key in its stored form, with the partition prefix.
    pub fn key(&self, slot: CacheIndex) -> &Bytes {
        &self.entry(slot).key
    }

    /// The last record written, durable or not.
    pub fn newest(&self, slot: CacheIndex) -> &CachedRecord {
        let entry = self.entry(slot);
        self.write_of(entry).map_or(&entry.durable, |write| &write.cached)
    }

    /// Remembers the summary of the newest record, which the caller has decoded as `record`.
    pub fn cache_summary(&mut self, slot: CacheIndex, record: &Record) {
        let entry = self.entry_mut(slot);
        if entry.newest.is_none() && entry.durable.record.is_some() {
            entry.durable.summary.get_or_insert_with(|| record.summary());
        }
    }

    pub fn durable(&self, slot: CacheIndex) -> &CachedRecord {
        &self.entry(slot).durable
    }

    /// Whether the engine may return a write of this key that has failed.
    pub fn overrides_engine(&self, slot: CacheIndex) -> bool {
        self.entry(slot).overrides_engine
    }

    /// The ticket of the newest record's write, if that is still in flight.
    pub fn ticket(&self, slot: CacheIndex) -> Option<Ticket> {
        self.write_of(self.entry(slot)).map(|write| write.ticket)
    }

    /// The newest record of a key, if it has a write in flight.
    pub fn in_flight(&self, stored: &[u8]) -> Option<&CachedRecord> {
        let entry = self.entry(CacheIndex(*self.slots[shard(stored)].get(stored)?));
        self.write_of(entry).map(|write| &write.cached)
    }

    /// The durable record of a key, if the engine may return a different one.
    pub fn unsettled(&self, stored: &[u8]) -> Option<&CachedRecord> {
        let entry = self.entry(CacheIndex(*self.slots[shard(stored)].get(stored)?));
        (!entry.is_settled()).then_some(&entry.durable)
    }

    /// All unsettled keys with this prefix, each with its durable and its newest record.
    pub fn all_unsettled(&self, prefix: &[u8]) -> impl Iterator<Item = (&Bytes, &CachedRecord, &CachedRecord)> {
        let in_flight = (self.first..).zip(&self.writes).filter_map(move |(number, write)| {
            let entry = self.entry(CacheIndex(write.slot));
            (entry.newest == Some(number)).then_some((&entry.key, &entry.durable, &write.cached))
        });
        let failed =
            self.failed.iter().map(|slot| self.entry(CacheIndex(*slot))).filter(|entry| entry.newest.is_none());
        let failed = failed.map(|entry| (&entry.key, &entry.durable, &entry.durable));
        in_flight.chain(failed).filter(move |(key, ..)| key.starts_with(prefix))
    }

    /// Corrects `shown`, the engine's scan of `prefix` over the range `(after, last]`, to the durable state. The engine
    /// returns writes and applies removals before they are durable.
    pub fn durable_among(
        &self,
        shown: Vec<(Bytes, Bytes)>,
        prefix: &[u8],
        after: Option<&[u8]>,
        last: Option<&[u8]>,
    ) -> Vec<(Bytes, Bytes)> {
        let within = |key: &Bytes| after.is_none_or(|after| *key > after) && last.is_none_or(|last| *key <= last);
        let mut unsettled = self.all_unsettled(prefix).filter(|(key, ..)| within(key)).peekable();
        if unsettled.peek().is_none() {
            return shown;
        }
        let mut records: BTreeMap<Bytes, Bytes> = shown.into_iter().collect();
        for (key, durable, _) in unsettled {
            match &durable.record {
                Some(record) => records.insert(key.clone(), record.clone()),
                None => records.remove(key),
            };
        }
        records.into_iter().collect()
    }

    /// Registers a write as in flight. Writes of one key under one ticket collapse into the last.
    pub fn write(&mut self, ticket: Ticket, slot: CacheIndex, cached: CachedRecord) {
        debug_assert!(
            self.writes.back().is_none_or(|last| last.ticket <= ticket),
            "writes are queued in the order of their batches"
        );
        let (first, next) = (self.first, self.first + self.writes.len() as u64);
        let newest = self.entry(slot).newest.map(|number| (number - first) as usize);
        match newest.map(|index| &mut self.writes[index]).filter(|write| write.ticket == ticket) {
            Some(write) => write.cached = cached,
            None => {
                self.writes.push_back(InFlight { ticket, slot: slot.0, cached });
                self.entry_mut(slot).newest = Some(next);
            }
        }
    }

    /// Marks all writes up to `ticket` as durable. Calls `note` with each key and its previous and new durable record.
    pub fn flushed(&mut self, ticket: Ticket, mut note: impl FnMut(&Bytes, &CachedRecord, &CachedRecord)) {
        self.settle(ticket, |_, entry, cached, bytes| {
            note(&entry.key, &entry.durable, &cached);
            *bytes -= entry.bytes();
            entry.durable = cached;
            *bytes += entry.bytes();
        });
    }

    /// Discards the failed writes up to `ticket` and evicts every unpinned entry. Later writes of the same keys remain
    /// valid, since they contain everything merged before them. If the engine may still return a failed write, its
    /// entry stays pinned for reads. Calls `note` with each key that has lost its newest record, and that record.
    pub fn failed(&mut self, ticket: Ticket, engine_shows_it: bool, mut note: impl FnMut(&Bytes, &Stored)) {
        let mut failed = std::mem::take(&mut self.failed);
        self.settle(ticket, |slot, entry, cached, _| {
            if engine_shows_it && !std::mem::replace(&mut entry.overrides_engine, true) {
                failed.push(slot);
            }
            if entry.newest.is_none() {
                note(&entry.key, &cached.record);
            }
        });
        self.failed = failed;
        self.evict_all();
    }

    /// Removes all writes up to `ticket` from the queue.
    fn settle(&mut self, ticket: Ticket, mut each: impl FnMut(usize, &mut Entry, CachedRecord, &mut usize)) {
        while let Some(InFlight { slot, cached, .. }) = self.writes.pop_front_if(|write| write.ticket <= ticket) {
            let number = self.first;
            self.first += 1;
            debug_assert!(
                self.entries[slot].as_ref().is_some_and(|entry| entry.newest.is_some()),
                "an entry stays pinned until its last write has settled"
            );
            let Some(entry) = &mut self.entries[slot] else { continue };
            entry.newest.take_if(|newest| *newest == number);
            each(slot, entry, cached, &mut self.bytes);
            if entry.is_transient || entry.bytes() > self.bytes_max / 2 {
                self.evict_at(slot);
            }
        }
    }
}

#[cfg(test)]
mod tests;
