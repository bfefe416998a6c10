//! One step's view of all keys of a shard.
//!
//! A transaction keeps its most recent keys `decoded`. Other changes are in the open layer, with an `undo` log. The
//! limit applies to what the layer holds for the transaction, however often that was overwritten. Large collections
//! stay `resident` from step to step.

mod decoded;
mod plain;
mod resident;
mod undo;
mod values;
mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::bucket::OnSiblings;
use kv_core::collection::{Environment, Kind};
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::listing::Cursor;
use kv_core::request::Setting;
use kv_core::value::Record;
use kv_core::version::from_wall_us;
use kv_core::{containment, mutant};
use kv_wire::history::FlushCommand;
use kv_wire::peer::TopicKind;
use xxhash_rust::xxh3::xxh3_64;

use self::decoded::DecodedKeys;
use self::resident::ResidentCollections;
use self::undo::{Change, UndoLog};
pub use self::watch::WatchToken;
use super::abort::Abort;
use super::batch::Header;
use super::cache::Cache;
use super::cleanup::Cleanup;
use super::dependency::Dependency;
use super::entry::{Entry, KeyHash};
use super::eviction::Evictor;
use super::hash_slots::SlotUse;
use super::keys;
use super::layers::{Pairs, SharedLayers, WARMED_KEYS};
use super::record::StoredRecord;
use super::settings::{Input, Settings};
use super::waiters::Interest;

/// The work units of reading or writing an entry, besides its bytes.
const ENTRY_COST: usize = 16;
/// What a change occupies in the layer and in the undo log, besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 64;
pub(super) const PLACEHOLDER: &[u8] = &[0];
const CURSOR_BYTES_MAX: usize = 2 << 20;
const MEMO_BYTES_MAX: usize = 256 << 10;

/// A message's kind, channel and payload.
pub type Publication = (TopicKind, Bytes, Bytes);

type NamedRecords = Vec<(Bytes, StoredRecord)>;

pub enum Progress {
    Done,
    /// The step would rather wait for a collection of this kind at one of the keys. Its reply is that of a timeout.
    Blocked(Vec<Interest>, Kind),
}

/// Reused from step to step, between `begin` and a commit or rollback.
pub struct Transaction {
    pub settings: Arc<Settings>,
    /// Set when a blocked step runs again: the key that has become ready.
    pub ready_key: Option<Bytes>,
    /// For `SCAN`: the names that its recent cursors stand for. This is not replicated.
    pub cursors: Cache,
    /// Likewise for what only saves work. It is apart from the cursors, so that it cannot evict them.
    pub memo: Cache,
    pub(super) layers: Arc<SharedLayers>,
    pub(super) header: Header,
    pub(super) evictor: Evictor,
    pub(super) cleanup: Cleanup,
    pub(super) slot_use: SlotUse,
    /// Whether the step has succeeded with several hash slots, and the header is to count it.
    pub(super) is_cross_slot: bool,
    /// The names that this transaction has written.
    pub(super) written: Vec<Bytes>,
    /// Whether any of those writes may concern a blocked request.
    pub(super) wakes_waiters: bool,
    /// The names that it has read, if its client tracks them.
    pub(super) tracked: Option<BTreeSet<Bytes>>,
    /// Whether the step leaves its keyspace notifications to the transaction.
    pub(super) is_native: bool,
    /// See [`super::LeaderRequest::no_touch`].
    pub no_touch: bool,
    /// The messages of the whole request.
    pub(super) messages: Vec<Publication>,
    earlier_messages: usize,
    earlier_header: Header,
    pub(super) input: Input,
    /// The reading of the stopwatch at [`Input::now_ms`].
    pub(super) input_at: Duration,
    /// The end of the last [`Transaction::limit_step`].
    pub(super) deadline: Duration,
    /// False in [`super::read_committed`], which knows nothing of the bucket's quota or disks.
    pub(super) is_on_leader: bool,
    decoded: DecodedKeys,
    /// The size of the pages that the current command has read.
    pub(super) read_bytes: Arc<AtomicUsize>,
    resident: ResidentCollections,
    undo: UndoLog,
    pub(super) bytes: usize,
    adds_data: bool,
    created: Vec<u64>,
    seed: u64,
}

impl Transaction {
    pub(super) fn new(settings: Arc<Settings>, layers: Arc<SharedLayers>, seed: u64) -> Transaction {
        Transaction {
            settings,
            ready_key: None,
            cursors: Cache::new(CURSOR_BYTES_MAX),
            memo: Cache::new(MEMO_BYTES_MAX),
            layers,
            header: Header::default(),
            evictor: Evictor::default(),
            cleanup: Cleanup::default(),
            slot_use: SlotUse::Unrestricted,
            is_cross_slot: false,
            written: vec![],
            wakes_waiters: false,
            tracked: None,
            is_native: false,
            no_touch: false,
            messages: vec![],
            earlier_messages: 0,
            earlier_header: Header::default(),
            input: Input::default(),
            input_at: Duration::ZERO,
            deadline: Duration::MAX,
            is_on_leader: true,
            decoded: DecodedKeys::default(),
            read_bytes: Arc::default(),
            resident: ResidentCollections::default(),
            undo: UndoLog::default(),
            bytes: 0,
            adds_data: false,
            created: vec![],
            seed,
        }
    }

    pub(super) fn begin(&mut self) {
        debug_assert!(self.is_between_steps(), "the previous step must have committed or rolled back");
        (self.earlier_header, self.earlier_messages) = (self.header, self.messages.len());
        (self.bytes, self.adds_data, self.wakes_waiters) = (0, false, false);
        self.is_cross_slot = false;
    }

    /// Whether no write is left to commit or to roll back.
    fn is_between_steps(&self) -> bool {
        self.undo.is_empty() && self.created.is_empty() && !self.resident.has_staged_changes()
    }

    /// Runs `body`, and turns its panic into an error, after which the caller must roll back.
    #[inline(always)]
    pub(super) fn contain<T>(&mut self, body: impl FnOnce(&mut Transaction) -> Result<T, Abort>) -> Result<T, Abort> {
        containment::contain("a transaction", || body(self)).unwrap_or_else(|_| Err(self.on_panic()))
    }

    /// Resets what a rollback does not cover.
    #[cold]
    fn on_panic(&mut self) -> Abort {
        self.end_step(false);
        self.layers.lock().search.clear();
        if mutant!(CommitAfterPanic) && self.commit().is_ok() {
            self.begin();
        }
        Abort::Panic
    }

    /// Returns whether the transaction has any effect. After an error the caller must roll back.
    pub(super) fn commit(&mut self) -> Result<bool, Abort> {
        self.encode_or_stage_all()?;
        // This also fails if the step has ignored the end of its allowance or time limit.
        allowance::spend(ENTRY_COST)?;
        if self.input.is_disk_full && self.adds_data && self.header.totals.bytes >= self.earlier_header.totals.bytes {
            return Err(Abort::DiskFull);
        }
        if !self.created.is_empty() {
            self.layers.lock().speculation.created.append(&mut self.created);
        }
        self.undo.clear();
        self.commit_resident();
        let has_effect = self.has_effect();
        // This comes last, because the count does not make a read a write.
        if self.is_cross_slot {
            self.count_cross_slot();
        }
        Ok(has_effect)
    }

    pub(super) fn has_effect(&self) -> bool {
        // Nearly every effect changes the version, which is quicker to compare.
        self.header.version != self.earlier_header.version
            || self.header != self.earlier_header
            || self.messages.len() > self.earlier_messages
    }

    /// Whether the step has so far only read the committed state.
    pub(super) fn is_committed_read(&mut self) -> Result<bool, Abort> {
        self.encode_all()?;
        Ok(self.take_dependency() == Dependency::Committed && !self.has_effect() && !self.is_first_cross_slot())
    }

    /// Discards everything that the step has done so far.
    pub fn roll_back(&mut self) {
        for Change { written, replaced } in self.undo.drain() {
            self.layers.lock().undo(written.hashed_key(), replaced);
        }
        self.undo.clear();
        self.roll_back_resident();
        self.decoded.clear();
        self.written.clear();
        self.created.clear();
        self.messages.truncate(self.earlier_messages);
        self.header = self.earlier_header;
        self.begin();
    }

    /// Whether the bucket exceeded `max_bytes` when the step began, and has nothing to evict.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.evictor.is_full(&self.earlier_header.totals)
    }

    pub(super) fn has_grown(&mut self) -> Result<bool, Abort> {
        self.encode_all()?;
        Ok(self.header.totals.bytes > self.earlier_header.totals.bytes)
    }

    pub fn random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(1);
        xxh3_64(&self.seed.to_le_bytes())
    }

    pub fn setting<'a>(&self, limits: &'a Limits) -> Setting<'a> {
        Setting { limits, now_ms: self.now_ms(), on_siblings: OnSiblings::Error }
    }

    pub fn environment(&mut self) -> Environment {
        let (node, bytes_max, pages) = (self.settings.node, usize::MAX, self.layers.clone());
        Environment { node, pages, bytes_max, seed: self.random(), writer: None }
    }

    pub fn key(&self, name: &Bytes) -> Key {
        Key { bucket: self.settings.bucket.clone(), name: name.clone() }
    }

    /// A paged value from here stays readable only until the transaction's next access to a key.
    pub fn get(&mut self, name: &Bytes) -> Result<Option<Record>, Abort> {
        self.begin_command()?;
        Ok(self.load(name)?.current.clone())
    }

    /// Counts as a use of an existing key, for LRU eviction.
    #[inline]
    pub fn touch(&mut self, name: &[u8]) {
        if self.evictor.records_reads() {
            self.evictor.on_read(name, self.next_version(), self.settings.shard);
        }
    }

    /// `None` deletes. A paged value must be new, or derive from the last [`Transaction::get`] of this key.
    pub fn set(&mut self, name: &Bytes, record: Option<Record>) -> Result<(), Abort> {
        self.wakes_waiters = true;
        self.set_without_waking(name, record)
    }

    /// Like [`Transaction::set`], for a change that cannot end the wait of a blocked request.
    pub fn set_without_waking(&mut self, name: &Bytes, record: Option<Record>) -> Result<(), Abort> {
        let exists = record.is_some();
        let existed = self.change(name, record)?;
        if exists && !existed {
            self.notify(b'n', "new", name)?;
        }
        match self.is_native {
            true if exists => self.notify(b'$', "set", name),
            true if existed => self.notify(b'g', "del", name),
            _ => Ok(()),
        }
    }

    /// Records that the client may cache what it has read of these keys.
    pub fn track<'a>(&mut self, mut names: impl Iterator<Item = &'a Bytes>) -> Result<(), Abort> {
        names.try_for_each(|name| {
            let is_new = self.tracked.as_mut().is_some_and(|tracked| tracked.insert(name.clone()));
            if is_new { self.charge(name.len()) } else { Ok(()) }
        })
    }

    #[inline]
    pub fn is_tracking(&self) -> bool {
        self.tracked.is_some()
    }

    /// The key as it would be stored now.
    pub(super) fn stored(&mut self, name: &Bytes) -> Result<Option<StoredRecord>, Abort> {
        self.begin_command()?;
        let key = self.load(name)?;
        if key.unstored.is_some() {
            return Err(Abort::NeedsStoredRecords);
        }
        if key.is_changed {
            self.encode_all()?;
        }
        Ok(self.load(name)?.stored.clone())
    }

    /// Replaces `destination` with the different key `source`, in constant time if it does not exist.
    pub fn rename(&mut self, source: &Bytes, destination: &Bytes) -> Result<(), Abort> {
        let record = self.stored(source)?;
        self.set(destination, None)?;
        self.encode_all()?;
        self.replace(source.clone(), self.partition_of(source), record.clone(), None)?;
        self.notify(b'n', "new", destination)?;
        self.replace(destination.clone(), self.partition_of(destination), None, record)
    }

    /// Creates an absent key from a record whose pages are stored already.
    pub(super) fn insert_stored(&mut self, name: &Bytes, record: StoredRecord) -> Result<(), Abort> {
        self.encode_all()?;
        self.wakes_waiters = true;
        self.notify(b'n', "new", name)?;
        self.notify(b'$', "set", name)?;
        self.replace(name.clone(), self.partition_of(name), None, Some(record))
    }

    /// Deletes all keys in constant time.
    pub fn flush(&mut self) -> Result<(), Abort> {
        self.use_all_slots()?;
        self.await_transfers()?;
        // The batch must have the earlier writes, so that an archive can return to the state before the flush.
        self.require_stored_records()?;
        self.encode_all()?;
        self.header = Header {
            namespace: self.header.namespace + 1,
            totals: Default::default(),
            deadlines: 0,
            discarded_trees: 0,
            ..self.header
        };
        Ok(())
    }

    /// Like [`Transaction::flush`], for a client. `command` is `None` if this is its only part.
    pub fn flush_for(&mut self, command: Option<&FlushCommand>) -> Result<(), Abort> {
        let mark = keys::flush_mark(self.header.namespace);
        self.flush()?;
        if self.input.marks_flushes { self.put(mark, kv_core::msgpack::encode(&command)) } else { Ok(()) }
    }

    /// The number of keys. As in Redis, it can include expired ones for a moment if very many expire together.
    pub fn count(&mut self) -> Result<u64, Abort> {
        self.use_all_slots()?;
        self.encode_all()?;
        self.depend_on_open_batch();
        Ok(self.header.totals.keys)
    }

    /// About `limit` keys of one partition that start with `prefix`, and the cursor to continue at.
    pub fn list(
        &mut self,
        from: &Cursor,
        prefix: &[u8],
        limit: usize,
    ) -> Result<(NamedRecords, Option<Cursor>), Abort> {
        self.require_stored_records()?;
        if self.count()? == 0 {
            return Ok((vec![], None));
        }
        let key = |name: &[u8]| keys::record(self.header.namespace, from.partition, name);
        let after = from.after.as_deref().map(key).unwrap_or_default();
        let (pairs, end) = self.layers.lock().scan_range(&key(prefix), &after, limit)?;
        let mut found = Vec::with_capacity(pairs.len());
        for (key, value) in pairs {
            let name = Bytes::copy_from_slice(&keys::parse_record(&key).1);
            let record = StoredRecord::decode(&name, value)?;
            if !record.is_expired(self.expired_until_ms()) {
                found.push((name, record));
            }
        }
        Ok((found, from.advance(end.map(|key| keys::parse_record(&key).1), self.settings.partitions)))
    }

    /// Queues a message for the commit, and returns its position among the request's messages.
    pub fn publish(&mut self, message: Publication) -> Result<usize, Abort> {
        self.charge(message.1.len() + message.2.len())?;
        self.messages.push(message);
        Ok(self.messages.len() - 1)
    }

    pub(super) fn scan(&self, prefix: &[u8], after: &[u8]) -> Result<(Pairs, Option<Bytes>), Abort> {
        Ok(self.layers.lock().scan(prefix, after)?)
    }

    /// An empty value removes the key.
    pub(super) fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Abort> {
        self.put_entry(Entry::new(key.as_ref(), value.as_ref())).map(drop)
    }

    /// Returns whether it is the transaction's first write of the key.
    fn put_entry(&mut self, entry: Entry) -> Result<bool, Abort> {
        let bytes = entry.bytes();
        let replaced = self.layers.lock().put(entry.clone());
        let earlier = self.undo.record(entry, replaced);
        if let Some(earlier) = &earlier {
            self.bytes -= CHANGE_OVERHEAD_BYTES + earlier.bytes();
        }
        self.charge(bytes).map(|()| earlier.is_none())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Abort> {
        allowance::spend(ENTRY_COST)?;
        self.count_changes(CHANGE_OVERHEAD_BYTES + bytes)
    }

    fn count_changes(&mut self, bytes: usize) -> Result<(), Abort> {
        self.bytes += bytes;
        allowance::spend(bytes / BYTES_PER_WORK_UNIT)?;
        if self.bytes > self.settings.current_bytes_max() { Err(Abort::TooLarge) } else { Ok(()) }
    }

    /// Speeds up the lookups of some keys that are about to be used.
    pub fn warm_up<'a>(&self, names: impl Iterator<Item = &'a [u8]>) {
        let mut hashes = [KeyHash::default(); WARMED_KEYS];
        let mut count = 0;
        for (hash, name) in hashes.iter_mut().zip(names) {
            *hash = KeyHash::of_record(self.header.namespace, name);
            count += 1;
        }
        if count > 1 {
            self.layers.lock().warm_up(&hashes[..count]);
        }
    }

    pub(super) fn partition_of(&self, name: &[u8]) -> Partition {
        self.settings.partition_of(name)
    }

    /// Stands for a collection in [`kv_core::collection::PageSource::page`].
    pub(super) fn tree_key(&self, tree: u64) -> Key {
        Key { bucket: Bytes::new(), name: keys::tree(self.header.namespace, tree) }
    }

    pub(super) fn next_version(&self) -> u64 {
        from_wall_us(self.now_ms() * 1000).max(self.header.version + 1)
    }

    /// Writes a record with the next version.
    pub(super) fn replace(
        &mut self,
        name: Bytes,
        partition: Partition,
        old: Option<StoredRecord>,
        mut new: Option<StoredRecord>,
    ) -> Result<(), Abort> {
        let version = self.next_version();
        self.header.version = version;
        if old.is_none() {
            self.header.creations += 1;
            self.created.push(xxh3_64(&name));
            self.bytes += size_of::<u64>();
        }
        if let Some(new) = &mut new {
            new.version = version;
        }
        self.write_record(name, partition, old, new)
    }

    /// Also updates the totals and the indexes.
    #[inline(always)]
    pub(super) fn write_record(
        &mut self,
        name: Bytes,
        partition: Partition,
        old: Option<StoredRecord>,
        mut new: Option<StoredRecord>,
    ) -> Result<(), Abort> {
        let namespace = self.header.namespace;
        let entry = match &mut new {
            Some(new) => new.to_entry(namespace, partition, &name),
            None => Entry::new(&keys::record(namespace, partition, &name), b""),
        };
        let is_first_write = self.put_entry(entry)?;
        let totals = &mut self.header.totals;
        for (record, sign) in old.iter().map(|old| (old, -1)).chain(new.iter().map(|new| (new, 1))) {
            totals.count(&name, record, sign);
        }
        if !totals.indexes.is_unused() {
            self.update_indexes(&name, old.as_ref(), new.as_ref())?;
        }
        let [before, after] = [old, new].map(|record| record.and_then(|record| record.deadline_ms()));
        self.header.deadlines =
            (self.header.deadlines + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        if let Some(at_ms) = before.filter(|_| before != after) {
            self.put(keys::expiry(namespace, at_ms, &name), Bytes::new())?;
        }
        if let Some(at_ms) = after.filter(|_| before != after) {
            self.put(keys::expiry(namespace, at_ms, &name), PLACEHOLDER)?;
            let others_ms = if self.header.deadlines > 1 { self.header.next_expiry_ms } else { u64::MAX };
            self.header.next_expiry_ms = others_ms.min(at_ms);
            self.cleanup.on_deadline(at_ms);
        }
        after.into_iter().for_each(|at_ms| self.evictor.on_deadline(at_ms, &name));
        self.written.extend(is_first_write.then_some(name));
        Ok(())
    }
}
