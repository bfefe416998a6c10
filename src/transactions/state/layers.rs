//! The state's map. A read looks through these layers in order, and an empty value hides those below it.
//!
//! | layer | contents |
//! |---|---|
//! | open | executed by the leader, and not yet proposed |
//! | proposed | in the log, and not yet committed |
//! | committed | applied since the last checkpoint began |
//! | frozen | being written by a checkpoint |
//! | checkpointed | in the storage engine, with a cache on the leader |

mod batches;
mod committed;
mod pins;
mod scan;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use foldhash::HashMap;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::collection::{PageError, PageResult, PageSource};
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::shard::Shard;
use kv_core::sync::lock;
use kv_core::value::paged_string::StringPages;
use kv_wire::peer::TopicKind;

pub use self::committed::{CommittedState, StateReader};
use self::pins::Pins;
pub use self::scan::{Page, Pairs, SCAN_BYTES_MAX, merge_pages, page_of};
use super::batch::Header;
use super::cache::Cache;
use super::dependency::Dependency;
use super::entry::{Entry, EntryTable, HashedKey, KeyHash};
use super::indexes::SearchCache;
use super::keys;
use super::layer::{INDEX_COST, Layer, SCAN_STEP};
use super::locks::LockIndex;

const CACHE_STEPS: usize = 8;
/// About as many cache misses as a processor can have outstanding.
pub(super) const WARMED_KEYS: usize = 16;
/// The work units of a lookup in the storage engine.
const ENGINE_COST: usize = 256;
/// For lookups of a number in a hash table.
const LOOKUPS_PER_WORK_UNIT: usize = 4;

/// While values are hot, the log may grow to this many times the layer's limit. Each checkpoint writes all of them.
const HOT_LOG_DIVISOR: usize = 4;

/// A `WATCH` of an absent key fails once more keys than this have been created, or its shard's part of them.
const CREATED_MAX: usize = 1 << 18;
/// The followers of a larger bucket would probably wait for their disks to read a delta's base.
const RESIDENT_BYTES_MAX: usize = 1 << 30;

/// The part of the map that checkpoints have written.
pub trait Checkpointed: Send + Sync {
    /// A wait for the disk exceeds any [`allowance`].
    fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>>;

    /// About `limit` entries whose keys start with `prefix` and are greater than `after`, in order. The work is
    /// bounded, so large or deleted entries can make a page short or empty before the end of the range.
    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page>;

    /// Whether scans may wait for the disk, and so must not run on an event loop.
    fn is_slow(&self) -> bool {
        false
    }

    /// The entries as they are now.
    fn snapshot(&self) -> PageResult<Box<dyn Checkpointed>> {
        Err(PageError::Unreadable("a view has no snapshots".into()))
    }
}

pub fn describe_damage(error: &PageError) -> String {
    match error {
        PageError::Missing | PageError::Corrupt => "stored data fails its checksum".into(),
        PageError::Unreadable(reason) => reason.clone(),
        PageError::ReadLimit | PageError::TimeLimit => error.to_string(),
    }
}

/// Returns the number of a channel's subscribers in the cluster, if that is known without a wait.
pub type ReceiverCounter = Arc<dyn Fn(TopicKind, &[u8]) -> Option<u64> + Send + Sync>;

/// What only the leader has.
#[derive(Default)]
pub(super) struct Speculation {
    /// `None` unless this replica leads.
    term: Option<u64>,
    open: Layer,
    proposed: Layer,
    /// Continues [`Layers::created`] through both layers.
    pub created: Vec<u64>,
    /// The header after the open layer.
    pub header: Header,
    /// Of the running request.
    pub dependency: Dependency,
    pub locks: LockIndex,
    pub receiver_counter: Option<ReceiverCounter>,
}

impl Speculation {
    #[inline]
    fn get(&mut self, key: HashedKey) -> Option<&Entry> {
        let (entry, dependency) = match self.open.get(key) {
            Some(entry) => (entry, Dependency::Open),
            None => (self.proposed.get(key)?, Dependency::Proposed),
        };
        let is_ignored = match entry.value().is_empty() {
            true => mutant!(ReadUncommittedDelete),
            false => mutant!(ReadUncommittedWrite),
        };
        if !is_ignored {
            self.dependency = self.dependency.max(dependency);
        }
        Some(entry)
    }
}

pub struct Layers {
    pub(super) speculation: Speculation,
    header: Header,
    /// The latest of [`Batch::created`](super::Batch::created). Every replica keeps them, so that `WATCH` survives a change of leader.
    created: VecDeque<u64>,
    created_max: usize,
    resident_bytes_max: usize,
    committed: Layer,
    frozen: Layer,
    cache: Cache,
    checkpointed: Box<dyn Checkpointed>,
    checkpoints: u64,
    pins: Pins,
    /// Whether these layers are a [view](SharedLayers::pin) of others.
    pub(super) is_pinned: bool,
    pub(crate) search: Arc<SearchCache>,
}

impl Layers {
    pub fn new(header: Header, checkpointed: Box<dyn Checkpointed>) -> Layers {
        let (speculation, created, committed, frozen) = Default::default();
        Layers {
            speculation,
            header,
            created,
            created_max: CREATED_MAX,
            resident_bytes_max: RESIDENT_BYTES_MAX,
            committed,
            frozen,
            cache: Cache::new(0),
            checkpointed,
            checkpoints: 0,
            pins: Pins::default(),
            is_pinned: false,
            search: Arc::default(),
        }
    }

    #[must_use]
    pub fn of_shard(self, shard: Shard) -> Layers {
        Layers {
            created_max: shard.share_of(CREATED_MAX),
            resident_bytes_max: shard.share_of(RESIDENT_BYTES_MAX),
            ..self
        }
    }

    /// The header of the committed state.
    pub fn header(&self) -> Header {
        self.header
    }

    /// What calls for a checkpoint: the memory of the committed layer, or the log that a restart would replay.
    pub fn committed_bytes(&self) -> usize {
        let log_divisor = if self.has_hot_values() { HOT_LOG_DIVISOR } else { 1 };
        self.committed.memory().max(self.committed.log_bytes / log_divisor)
    }

    /// Whether writes keep changing the same values, so that a later checkpoint would write little more.
    pub fn has_hot_values(&self) -> bool {
        self.committed.replaced_bytes > self.committed.bytes / 4
    }

    /// Returns the entries that a lower limit has removed, which may take long to drop.
    pub fn resize_cache(&mut self, bytes_max: usize) -> Option<impl Send + use<>> {
        // Vectors take their share in steps, because a lower limit empties the other cache.
        let step = bytes_max / CACHE_STEPS;
        let exists = |index| !self.header.totals.indexes.is_unused() && self.search.has_index(index);
        let vectors = self.search.vectors.resize((CACHE_STEPS - 1) * step, &exists);
        let entries =
            self.cache.resize(bytes_max.saturating_sub(self.search.vectors.bytes().next_multiple_of(step.max(1))));
        (vectors.is_some() || entries.is_some()).then_some((vectors, entries))
    }

    /// The replica must have applied an entry of `term`.
    pub fn begin_term(&mut self, term: u64) {
        debug_assert!(!self.is_leading(term), "a second executor would not know the attempts of term {term}");
        self.end_term();
        (self.speculation.term, self.speculation.header) = (Some(term), self.header);
        self.speculation.locks = LockIndex::of_new_term();
    }

    /// Drops everything that is not committed.
    pub fn end_term(&mut self) {
        self.speculation.term = None;
        if !mutant!(ApplyOnWrongBase) {
            self.speculation = Speculation::default();
        }
    }

    /// Zero unless this replica leads.
    pub(super) fn term(&self) -> u64 {
        self.speculation.term.unwrap_or(0)
    }

    pub fn is_leading(&self, term: u64) -> bool {
        self.speculation.term == Some(term)
    }

    /// Begins a checkpoint, and returns the changes that it must write.
    pub fn freeze(&mut self) -> Arc<EntryTable> {
        debug_assert!(self.frozen.entries.is_empty(), "the changes of an unfinished checkpoint would be lost");
        self.frozen = std::mem::take(&mut self.committed);
        self.pins.on_freeze();
        if mutant!(CheckpointAheadOfLog) {
            for entry in self.speculation.proposed.entries.iter().chain(self.speculation.open.entries.iter()) {
                self.frozen.insert(entry.clone());
            }
        }
        self.frozen.entries.share()
    }

    /// Must be called with all of the frozen changes before [`Layers::end_checkpoint`].
    pub fn refresh_cache(&mut self, changes: &[Entry]) {
        for entry in changes {
            self.cache.add(entry.clone());
        }
    }

    pub(super) fn cache_bytes(&self) -> usize {
        self.cache.bytes_max()
    }

    pub fn end_checkpoint(&mut self) {
        self.pins.on_checkpoint(std::mem::take(&mut self.frozen));
        self.checkpoints += 1;
    }

    /// Replaces the lowest layer by a repaired copy, and drops what was read from the damaged one.
    pub fn switch_to(&mut self, checkpointed: Box<dyn Checkpointed>) {
        self.checkpointed = checkpointed;
        self.cache = Cache::new(0);
        self.checkpoints += 1;
    }

    /// How many checkpoints have ended.
    pub fn checkpoints(&self) -> u64 {
        self.checkpoints
    }

    /// Caches a value that the leader of `term` began to read from the storage engine after this many checkpoints,
    /// unless it may be outdated.
    pub fn cache_prefetched(&mut self, term: u64, checkpoints: u64, key: &[u8], value: &[u8]) {
        if self.is_leading(term) && checkpoints == self.checkpoints && !self.is_in_memory(key) {
            self.cache.insert(key, value);
        }
    }

    /// Whether [`Layers::get`] needs no read of the storage engine.
    pub(super) fn is_in_memory(&self, key: &[u8]) -> bool {
        let key = HashedKey::new(key);
        let layers = [&self.speculation.open, &self.speculation.proposed, &self.committed, &self.frozen];
        layers.iter().any(|layer| layer.get(key).is_some()) || self.cache.peek(key).is_some()
    }

    /// Loads the entries of these keys into the processor's cache. Their misses then overlap, where each lookup would
    /// wait for its own.
    pub(super) fn warm_up(&self, hashes: &[KeyHash]) {
        let mut found = [None; WARMED_KEYS];
        for (found, hash) in found.iter_mut().zip(hashes) {
            let recent = self.committed.entries.guess(*hash).or_else(|| self.frozen.entries.guess(*hash));
            *found = recent.or_else(|| self.cache.guess(*hash));
        }
        for entry in found.into_iter().flatten() {
            entry.touch();
        }
    }

    #[inline]
    pub(super) fn get(&mut self, key: &[u8]) -> PageResult<Option<Bytes>> {
        let key = HashedKey::new(key);
        let value = match self.speculation.get(key) {
            Some(entry) => entry.shared_value(),
            None => self.get_committed(key)?,
        };
        allowance::spend(value.len() / BYTES_PER_WORK_UNIT)?;
        Ok(Some(value).filter(|value| !value.is_empty()))
    }

    /// Empty if the key is absent.
    #[inline]
    fn get_committed(&mut self, key: HashedKey) -> PageResult<Bytes> {
        if let Some(entry) = self.committed.get(key).or_else(|| self.frozen.get(key)) {
            return Ok(entry.shared_value());
        }
        self.cache.get_hashed(key).map_or_else(|| self.get_checkpointed(key.bytes), Ok)
    }

    fn get_checkpointed(&mut self, key: &[u8]) -> PageResult<Bytes> {
        allowance::spend(ENGINE_COST)?;
        let value = self.checkpointed.get(key)?.unwrap_or_default();
        self.cache.insert(key, &value);
        Ok(value)
    }

    /// Some entries whose keys start with `prefix` and follow `after`, and the key to continue after, if any.
    pub(super) fn scan(&mut self, prefix: &[u8], after: &[u8]) -> PageResult<Page> {
        self.speculation.dependency = Dependency::Open;
        self.scan_range(prefix, after, SCAN_STEP)
    }

    /// Like [`Layers::scan`], but depends only on the layers that have entries in the range.
    pub(super) fn scan_range(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        allowance::spend(if self.is_slow() { usize::MAX } else { ENGINE_COST + limit * INDEX_COST })?;
        let mut pages = vec![self.checkpointed.scan(prefix, after, limit)?];
        for (layer, dependency) in [
            (&mut self.frozen, Dependency::Committed),
            (&mut self.committed, Dependency::Committed),
            (&mut self.speculation.proposed, Dependency::Proposed),
            (&mut self.speculation.open, Dependency::Open),
        ] {
            if !pages.push_mut(page_of(layer.scan(prefix, after, limit)?, limit)).0.is_empty() {
                self.speculation.dependency = self.speculation.dependency.max(dependency);
            }
        }
        allowance::spend(
            pages.iter().flat_map(|(pairs, _)| pairs).map(|(_, value)| value.len() / BYTES_PER_WORK_UNIT).sum(),
        )?;
        Ok(merge_pages(pages))
    }

    pub(super) fn is_slow(&self) -> bool {
        self.checkpointed.is_slow()
    }

    /// Whether any of the names may have been created lately. `counts` maps the hash of each to the number of the
    /// latest creations that concern it.
    pub(super) fn may_have_created(&self, counts: &HashMap<u64, u64>) -> PageResult<bool> {
        let count = counts.values().copied().max().unwrap_or(0);
        if count > (self.created.len() + self.speculation.created.len()) as u64 {
            return Ok(true);
        }
        allowance::spend(count as usize / LOOKUPS_PER_WORK_UNIT)?;
        let newest_first = self.created.iter().chain(&self.speculation.created).rev();
        Ok((0..count).zip(newest_first).any(|(age, hash)| counts.get(hash).is_some_and(|count| age < *count)))
    }

    /// Writes to the open layer, and returns what [`Layers::undo`] needs.
    pub(super) fn put(&mut self, entry: Entry) -> Option<Entry> {
        self.speculation.dependency = Dependency::Open;
        self.speculation.open.insert(entry)
    }

    pub(super) fn undo(&mut self, key: HashedKey, replaced: Option<Entry>) {
        self.speculation.open.undo(key, replaced);
    }

    pub(super) fn open_bytes(&self) -> usize {
        self.speculation.open.memory()
    }
}

/// The layers, shared with the collections that read their pages from them. The lock is held for single operations.
pub struct SharedLayers(Mutex<Layers>);

impl SharedLayers {
    pub fn new(layers: Layers) -> Arc<SharedLayers> {
        Arc::new(SharedLayers(Mutex::new(layers)))
    }

    pub fn lock(&self) -> MutexGuard<'_, Layers> {
        lock(&self.0)
    }
}

impl StringPages for SharedLayers {
    fn string_page(&self, tree: &[u8], slot: u64) -> PageResult<Option<Bytes>> {
        self.lock().get(&keys::page(tree, slot))
    }
}

impl PageSource for SharedLayers {
    /// The name in `tree` is from [`keys::tree`].
    fn page(&self, tree: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        let page = self.string_page(&tree.name, slot)?;
        // This accounts for what commands do with the elements.
        allowance::spend(page.as_ref().map_or(0, Bytes::len) / 4).map(|()| page)
    }
}
