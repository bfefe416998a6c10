//! Reads and writes a replica's records, and keeps the cache, the Merkle trees and the reap queue consistent with them.

mod paged;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::reap::queue;
use kv_core::version::{Record, Summary};
use kv_storage::{Batch, Engine, Space, StorageError};
use kv_wire::message::ReplicaError;

pub(crate) use self::paged::{needs_long_join, page_bytes};
use super::cache::{CacheIndex, CachedRecord, KeyCache, Stored};
use super::damage::DamageTracker;
use super::exchange::{BUDGET, LOOKUPS_MAX};
use super::expiry::ExpiryCursors;
use super::gaps::Gaps;
use super::merkle::{MerkleIndex, recent_keys_bytes};
use super::pages::{PageChanges, PageWriter};
use super::parts::ReplicaParts;
use super::turn::{Turn, malformed, unreadable};
use super::walk::{Budget, Walk};
use crate::redis::RedisState;
use crate::stats::{Counter, Gauge, Stats};
use crate::store::disk::{Chain, Ticket};
use crate::store::pages::PageStore;

/// Any method that finds a corrupt record reports it, which marks the partition for repair.
pub(super) struct RecordStore {
    engine: Arc<dyn Engine>,
    stats: Arc<Stats>,
    cache: KeyCache,
    merkle: MerkleIndex,
    damage: DamageTracker,
    pages: PageWriter,
    /// False for a Replica outside a node, whose pages no other store can fetch.
    shares_pages: bool,
    /// The size of replaced pages and reap queue entries, not yet reported to the engine.
    replaced_bytes: usize,
    pub expiry: ExpiryCursors,
    pub gaps: Gaps,
    /// The keys that another thread is reading, and that have not been written since.
    loading: BTreeSet<Bytes>,
    /// The slots that a batch's fetches and then its other requests will probably load, in that order.
    preloaded: (VecDeque<CacheIndex>, VecDeque<CacheIndex>),
    /// Zero if the cache is too small to keep what is read ahead.
    read_ahead_bytes: usize,
    /// Reused for encoding keys, so that a cache hit allocates nothing.
    key_buffer: Vec<u8>,
}

/// The record that an incoming object is merged into.
pub(super) struct MergeBase {
    pub slot: CacheIndex,
    pub record: Record,
    /// The stored record is unreadable, and `record` is empty.
    pub is_corrupt: bool,
}

impl RecordStore {
    pub fn new(parts: &ReplicaParts, merkle: MerkleIndex) -> Self {
        let (engine, stats) = (parts.engine.clone(), parts.stats.clone());
        let damage = DamageTracker::new(parts.needs_sync.clone(), stats.clone());
        let (expiry, gaps) = (ExpiryCursors::default(), Gaps::default());
        let pages = PageWriter::new(Arc::new(PageStore::new(engine.clone())));
        RecordStore {
            engine,
            stats,
            cache: KeyCache::new(parts.recent_bytes_max - recent_keys_bytes(parts)),
            merkle,
            damage,
            pages,
            shares_pages: false,
            replaced_bytes: 0,
            expiry,
            gaps,
            loading: BTreeSet::new(),
            preloaded: Default::default(),
            read_ahead_bytes: if parts.recent_bytes_max >= 4 * BUDGET.bytes { BUDGET.bytes } else { 0 },
            key_buffer: vec![],
        }
    }

    /// Lets other actors see the pages that are in flight.
    pub fn share_pages(&mut self, redis: &RedisState) {
        self.pages = PageWriter::new(redis.pages.clone());
        self.shares_pages = true;
    }

    pub fn pages(&self) -> &Arc<PageStore> {
        self.pages.store()
    }

    pub fn chain(&self) -> Option<Chain> {
        self.pages.chain()
    }

    /// The engine's view includes writes that are not durable yet; [`RecordStore::cache`] corrects it.
    pub fn engine(&self) -> &dyn Engine {
        &*self.engine
    }

    pub fn cache(&self) -> &KeyCache {
        &self.cache
    }

    pub fn merkle(&mut self) -> &mut MerkleIndex {
        &mut self.merkle
    }

    /// The stored form of a slot's key.
    pub fn key(&self, slot: CacheIndex) -> &Bytes {
        self.cache.key(slot)
    }

    pub fn walk(&self, partition: Partition) -> Walk<'_> {
        Walk::new(&*self.engine, &self.cache, partition)
    }

    /// Calls `then` with a key's stored form, without allocating.
    pub fn with_stored_key<T>(
        &mut self,
        partition: Partition,
        key: &Key,
        then: impl FnOnce(&mut Self, &[u8]) -> T,
    ) -> T {
        let mut stored = std::mem::take(&mut self.key_buffer);
        stored.clear();
        key.store_in(partition, &mut stored);
        let result = then(self, &stored);
        self.key_buffer = stored;
        result
    }

    /// Loads a key into the cache, unless that would wait for the disk or fail. Returns whether the key is cached.
    #[inline]
    pub fn try_load(&mut self, stored: &[u8]) -> bool {
        self.cache.contains(stored) || self.try_read(stored).is_some()
    }

    fn try_read(&mut self, stored: &[u8]) -> Option<CacheIndex> {
        Some(self.cache.insert_found(stored, self.engine.try_get(Space::Objects, stored)?))
    }

    /// Like [`RecordStore::try_load`], and saves the key's request a second search of the cache.
    #[inline]
    pub fn preload(&mut self, stored: &[u8], is_fetch: bool, may_read: bool) -> bool {
        let Some(slot) = self.cache.find(stored).or_else(|| may_read.then(|| self.try_read(stored))?) else {
            return false;
        };
        if is_fetch { &mut self.preloaded.0 } else { &mut self.preloaded.1 }.push_back(slot);
        true
    }

    pub fn clear_preloaded(&mut self) {
        self.preloaded.0.clear();
        self.preloaded.1.clear();
    }

    #[inline]
    fn look_up(&mut self, partition: Partition, key: &Key) -> Result<CacheIndex, StorageError> {
        match self.preloaded.0.pop_front().or_else(|| self.preloaded.1.pop_front()) {
            Some(slot) if self.cache.is_slot_of(slot, partition, key) => Ok(slot),
            _ => self.with_stored_key(partition, key, |this, stored| this.cache.look_up(&*this.engine, stored)),
        }
    }

    /// Another thread is about to read a key that is not cached.
    pub fn begin_read(&mut self, stored: Bytes) {
        self.loading.insert(stored);
    }

    /// Caches the result of that read, unless the read failed or the key has been written meanwhile.
    pub fn end_read(&mut self, stored: &[u8], record: Option<Stored>) {
        if mutant!(WriteOvertakesRead) {
            self.cache.evict(stored);
        }
        let is_current = self.loading.remove(stored) || mutant!(WriteOvertakesRead);
        if let Some(record) = record.filter(|_| is_current && !self.cache.contains(stored)) {
            self.cache.insert_found(stored, record);
        }
    }

    /// Loads a key into the cache. Fails if its newest record is unreadable or has a bad header.
    pub fn load(&mut self, partition: Partition, key: &Key) -> Result<CacheIndex, ReplicaError> {
        let found = self.look_up(partition, key);
        self.check_loaded(found, || key.stored(partition))
    }

    pub fn load_stored(&mut self, stored: &[u8]) -> Result<CacheIndex, ReplicaError> {
        let found = self.cache.look_up(&*self.engine, stored);
        self.check_loaded(found, || Bytes::copy_from_slice(stored))
    }

    #[inline]
    fn check_loaded(
        &mut self,
        found: Result<CacheIndex, StorageError>,
        stored: impl Fn() -> Bytes,
    ) -> Result<CacheIndex, ReplicaError> {
        let slot = match found {
            Err(error @ StorageError::Corrupt { .. }) => {
                self.report_corrupt(&stored());
                return Err(unreadable(error));
            }
            slot => slot.map_err(unreadable)?,
        };
        if let Some(Err(error)) = self.cache.newest(slot).record.as_deref().map(Record::check_header) {
            self.report_corrupt(&stored());
            return Err(malformed(error));
        }
        Ok(slot)
    }

    /// Loads and decodes a key's newest record. A corrupt record is not an error here, since the merge replaces it.
    pub fn load_for_merge(&mut self, partition: Partition, key: &Key) -> Result<MergeBase, ReplicaError> {
        match self.look_up(partition, key) {
            Ok(slot) => {
                let newest = self.cache.newest(slot).record.as_ref();
                if let Ok(record) = newest.map_or(Ok(Record::default()), Record::decode) {
                    self.cache.cache_summary(slot, &record);
                    return Ok(MergeBase { slot, record, is_corrupt: false });
                }
            }
            Err(StorageError::Corrupt { .. }) => {}
            Err(error) => return Err(unreadable(error)),
        }
        let stored = key.stored(partition);
        self.report_corrupt(&stored);
        let slot = self.cache.look_up(&*self.engine, &stored);
        let slot = slot.unwrap_or_else(|_| self.cache.insert(stored, CachedRecord::default()));
        Ok(MergeBase { slot, record: Record::default(), is_corrupt: true })
    }

    /// The key's slot, if it is known to have no record without a disk read.
    pub fn reserve_new(&mut self, partition: Partition, key: &Key) -> Option<CacheIndex> {
        if mutant!(IngestOverNewerWrite) {
            return self.look_up(partition, key).ok();
        }
        self.with_stored_key(partition, key, |this, stored| {
            let is_unused = !this.cache.contains(stored) && !this.loading.contains(stored);
            let is_new = is_unused && this.engine.try_get(Space::Objects, stored) == Some(None);
            is_new.then(|| this.cache.insert_found(stored, None))
        })
    }

    /// Like [`RecordStore::write`], for a record that a rebalance adds or drops. It does not stay in the cache.
    pub fn write_moved(&mut self, turn: &mut Turn, slot: CacheIndex, new: CachedRecord) {
        self.cache.make_transient(slot);
        self.write(turn, slot, new);
    }

    /// Caches the records that follow an uncached key, for requests that come in key order. One scan costs much less
    /// than their lookups.
    pub fn read_ahead(&mut self, stored: &[u8]) {
        if self.cache.contains(stored) || self.engine.has_slow_reads() || self.read_ahead_bytes == 0 {
            return;
        }
        let (partition, limits) = (&stored[..size_of::<Partition>()], (LOOKUPS_MAX, self.read_ahead_bytes));
        let page = self.engine.scan_bytes(Space::Objects, partition, Some(stored), limits).unwrap_or_default();
        for (key, record) in page.entries {
            if !self.cache.contains(&key) {
                self.cache.insert_found(&key, Some(record));
            }
        }
    }

    pub fn evict(&mut self, partition: Partition, key: &Key) {
        self.with_stored_key(partition, key, |this, stored| this.cache.evict(stored));
    }

    /// Decodes a key's newest record, durable or not. A key without one has the empty record.
    pub fn decode_newest(&mut self, slot: CacheIndex) -> Result<Record, ReplicaError> {
        match self.cache.newest(slot).record.as_ref().map_or(Ok(Record::default()), Record::decode) {
            Ok(record) => {
                self.cache.cache_summary(slot, &record);
                Ok(record)
            }
            Err(error) => {
                let stored = self.key(slot).clone();
                self.report_corrupt(&stored);
                Err(malformed(error))
            }
        }
    }

    /// The summary of a key's newest record, after checking that the record decodes.
    pub fn checked_summary(&mut self, slot: CacheIndex) -> Result<Option<Summary>, ReplicaError> {
        self.decode_newest(slot)?;
        Ok(self.cache.newest(slot).summary())
    }

    /// Like [`RecordStore::write_with_pages`], for a record that keeps the collection of the previous one or has none.
    pub fn write(&mut self, turn: &mut Turn, slot: CacheIndex, new: CachedRecord) {
        let old = self.cache.newest(slot).record.as_ref().filter(|record| Record::is_paged(record));
        let pages = old.and_then(|_| Key::from_stored(self.key(slot))).and_then(|(_, key)| {
            let is_kept = new.record.as_deref().is_some_and(Record::is_paged);
            if is_kept { Some(PageChanges::none(key)) } else { self.pages.plan(key, old, false, None).ok() }
        });
        self.write_with_pages(turn, slot, new, pages);
    }

    /// Adds a key's new record, or its removal, to the turn's batch, and moves its entry in the reap queue. The
    /// previous record may never have reached the disk, so nothing relies on its queue entry existing.
    pub fn write_with_pages(
        &mut self,
        turn: &mut Turn,
        slot: CacheIndex,
        new: CachedRecord,
        pages: Option<PageChanges>,
    ) {
        // This record may replace a paged one on disk, if the write that removes those pages is rejected.
        let may_orphan_pages = self.cache.durable(slot).record.as_deref().is_some_and(Record::is_paged);
        let key = || may_orphan_pages.then(|| Key::from_stored(self.cache.key(slot))).flatten().map(|(_, key)| key);
        if let Some(changes) = pages.or_else(|| key().map(PageChanges::none)) {
            self.replaced_bytes += changes.replaced_bytes();
            self.pages.write(turn, changes);
        }
        let stored = self.key(slot).clone();
        let queue_entry = |summary: Summary| queue::Entry::of(&stored, &summary);
        if let Some(old) = self.cache.newest(slot).summary().and_then(queue_entry) {
            self.stats.shift(reap_gauge(&old), -1);
            let (key, value) = old.encode();
            self.replaced_bytes += key.len() + value.len();
            turn.batch.remove(Space::Queues, key);
        }
        if let Some(entry) = new.summary().and_then(queue_entry) {
            self.stats.shift(reap_gauge(&entry), 1);
            let (key, value) = entry.encode();
            turn.batch.put(Space::Queues, key, value);
        }
        if !self.loading.is_empty() {
            self.loading.remove(&stored);
        }
        self.merkle.on_write(&stored, self.cache.newest(slot), &new, self.cache.is_transient(slot));
        turn.batch.changes.push((Space::Objects, stored, new.record.clone()));
        self.cache.write(turn.ticket, slot, new);
    }

    pub fn on_flushed(&mut self, ticket: Ticket) {
        self.pages.on_settled(ticket);
        let mut replaced_bytes = std::mem::take(&mut self.replaced_bytes);
        self.cache.flushed(ticket, |key, before, after| {
            self.merkle.on_flushed(key, before, after);
            self.expiry.on_flushed(key, after);
            self.gaps.on_flushed(key, after);
            if after.has_expiring_sibling {
                self.stats.count_expiring_sibling_write();
            }
            replaced_bytes += before.record.as_ref().map_or(0, |record| key.len() + record.len());
        });
        replaced_bytes += self.merkle.on_batch_flushed(ticket);
        self.engine.note_replaced(replaced_bytes as u64);
    }

    pub fn on_failed(&mut self, ticket: Ticket, engine_shows_it: bool) {
        self.pages.on_settled(ticket);
        self.cache.failed(ticket, engine_shows_it, |_, _| {});
        self.merkle.on_failed();
        self.loading.clear();
        self.expiry.rewind();
        self.gaps = Gaps::default();
    }

    /// Scans one page for the oldest incomplete tree. Damage found this way is already reflected in that tree.
    pub fn scan_tree_page(&mut self, budget: Budget) {
        let findings = self.merkle.update(|trees| trees.scan_page(&*self.engine, &self.cache, budget));
        for stored in &findings.damaged {
            self.damage.report_record(&mut self.cache, stored);
        }
        if let Some(partition) = findings.gap {
            self.damage.report_gap(&mut self.cache, partition);
        }
        if let Some((partition, wrong_leaves)) = findings.verified {
            self.stats.count(Counter::MerkleVerified);
            if wrong_leaves > 0 {
                self.damage.report_mismatch(&mut self.cache, partition, wrong_leaves);
            }
        }
    }

    /// Also drops the partition's tree, which still contains the record as it was written.
    pub fn report_corrupt(&mut self, stored: &[u8]) {
        if let Some(partition) = self.damage.report_record(&mut self.cache, stored) {
            self.merkle.update(|trees| trees.invalidate(partition));
        }
    }

    /// Like [`RecordStore::report_corrupt`], for an unreadable range.
    pub fn report_gap(&mut self, partition: Partition) {
        if self.damage.report_gap(&mut self.cache, partition) {
            self.merkle.update(|trees| trees.invalidate(partition));
        }
    }

    pub fn has_unreadable_range(&self, partition: Partition) -> bool {
        self.damage.has_gap(partition)
    }

    /// Call it only for a partition that needs repair.
    #[cold]
    pub fn check_not_outdated(&self, partition: Partition, key: &Key) -> Result<(), ReplicaError> {
        if self.damage.may_be_outdated(partition, &key.stored(partition)) {
            let reason = "its copy may be outdated after corruption, until it has been compared with all primaries";
            return Err(ReplicaError::Unreadable(reason.into()));
        }
        Ok(())
    }

    pub fn on_repaired(&mut self, slot: CacheIndex) {
        self.damage.on_repaired(self.cache.key(slot));
    }

    pub fn take_repair_marks(&mut self) -> Batch {
        self.damage.take_marks()
    }
}

/// The gauge that counts an entry of the reap queue.
pub(super) fn reap_gauge(entry: &queue::Entry) -> Gauge {
    if entry.expires { Gauge::ExpiringValues } else { Gauge::Tombstones }
}

/// The encoded object within a record.
#[inline(always)]
pub(super) fn object_of(cached: &CachedRecord) -> Result<Option<Bytes>, ReplicaError> {
    let split = |record| Record::split(record).map(|(_, object)| object);
    cached.record.as_ref().map(split).transpose().map_err(malformed)
}
