//! Reads one version of a keyspace: a fixed list of memtables and tables.
//!
//! Fjall's own reads take a lock that flushes and compactions hold across five fsyncs, and its snapshots keep every
//! later memtable and table. A [`TreeView`] takes no lock, and keeps only what existed when it was captured.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use ::fjall::{AbstractTree, Keyspace, SeqNo, Slice};
use bytes::Bytes;
use lsm_tree::merge::Merger;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{Error, InternalValue, Memtable, Result, Table, TableId};

use super::key_filter::KeyFilter;
use super::new_ranges::NewRanges;
use super::table_reader::{ReadMode, TableReader, would_block};
use super::table_scan::{SliceRange, TableScan};
use super::{is_corruption, outline, watermark};
use crate::{KeyRange, ScanPage};

/// A page ends after this many tombstones and replaced versions.
pub(super) const SKIPPED_MAX: usize = 2048;
/// The memory of a memtable's entry that fjall does not count: the skip list's tower and two allocations.
const ENTRY_OVERHEAD_BYTES: u64 = 96;

/// In key order, and the versions of a key from the newest.
type Entries<'a> = Box<dyn Iterator<Item = Result<InternalValue>> + 'a>;
type ReadRange = dyn Fn(&KeyRange, SeqNo) -> Entries<'static> + Send + Sync;

#[derive(Default)]
pub(super) struct TreeView {
    /// Newest first. The first is still being written.
    pub memtables: Vec<Arc<Memtable>>,
    /// For each of `memtables`, unless it had entries when it was first captured. Set by its first write.
    filters: Vec<Option<Arc<OnceLock<KeyFilter>>>>,
    /// The number of memtables that wait for their flush.
    pub sealed: usize,
    pub tables: Arc<Tables>,
    new_ranges: Arc<NewRanges>,
    /// Fjall's slower reader of the same version, if `memtables` is incomplete. Fjall shows only the active memtable,
    /// so one that recovery has sealed is unknown here.
    fallback: Option<Box<ReadRange>>,
}

#[derive(Default)]
pub(super) struct Tables {
    pub version: u64,
    /// The sorted runs of all levels, newest first.
    runs: Vec<Vec<Arc<TableReader>>>,
    /// How many of them are in level 0.
    pub young_runs: usize,
    pub level_bytes: Vec<u64>,
}

impl Tables {
    fn capture(space: &Keyspace, previous: Option<&Arc<Tables>>) -> Arc<Tables> {
        let version = space.tree.current_version();
        previous.filter(|previous| previous.version == version.id()).cloned().unwrap_or_else(|| {
            let known: HashMap<_, _> =
                previous.iter().flat_map(|previous| previous.iter()).map(|reader| (reader.id(), reader)).collect();
            let reader = |table: &Table| match known.get(&table.id()) {
                Some(reader) => Arc::clone(reader),
                None => Arc::new(TableReader::new(space, table.clone())),
            };
            let runs = version.iter_levels().flat_map(|level| level.iter());
            Arc::new(Tables {
                version: version.id(),
                runs: runs.map(|run| run.iter().map(reader).collect()).collect(),
                young_runs: version.l0().run_count(),
                level_bytes: version.iter_levels().map(|level| level.size()).collect(),
            })
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<TableReader>> {
        self.runs.iter().flatten()
    }

    pub fn bytes(&self) -> u64 {
        self.level_bytes.iter().sum()
    }
}

pub(super) fn memory_bytes(memtable: &Memtable) -> u64 {
    memtable.size() + ENTRY_OVERHEAD_BYTES * memtable.len() as u64
}

/// The active memtable, and the number of sealed ones at the same moment. Their IDs precede its own.
pub(super) fn memtables_of(space: &Keyspace) -> (Arc<Memtable>, usize) {
    loop {
        let active = space.tree.active_memtable();
        let sealed = space.tree.sealed_memtable_count();
        if active.id() == space.tree.active_memtable().id() {
            return (active, sealed);
        }
    }
}

impl TreeView {
    /// No batch may be applied meanwhile.
    pub fn capture(space: &Keyspace, previous: Option<&TreeView>) -> TreeView {
        let (active, sealed) = memtables_of(space);
        // The tables are captured last, so they have everything that the memtables lack.
        let tables = Tables::capture(space, previous.map(|previous| &previous.tables));
        let unflushed = active.id().saturating_sub(sealed as u64)..active.id();
        let known = previous.iter().flat_map(|previous| &previous.memtables);
        let known = known.filter(|memtable| unflushed.contains(&memtable.id())).cloned();
        let memtables = Vec::from_iter(std::iter::once(active).chain(known));
        let filter = |memtable: &Arc<Memtable>| {
            let mut known = previous.iter().flat_map(|previous| previous.memtables.iter().zip(&previous.filters));
            match known.find(|(other, _)| other.id() == memtable.id()) {
                Some((_, filter)) => filter.clone(),
                None => memtable.is_empty().then(Arc::default),
            }
        };
        let filters = memtables.iter().map(filter).collect();
        let fallback = (memtables.len() <= sealed).then(|| -> Box<ReadRange> {
            let version = space.tree.get_version_history_lock().latest_version();
            Box::new(move |range, seqno| {
                Box::new(lsm_tree::Tree::create_internal_range::<Vec<u8>, _>(version.clone(), range, seqno, None))
            })
        });
        let new_ranges = previous.map(|previous| previous.new_ranges.clone()).unwrap_or_default();
        TreeView { memtables, filters, sealed, tables, new_ranges, fallback }
    }

    /// No key in the range may have been written yet. A table gets its ID after its contents are fixed, so all tables
    /// up to the newest one lack the range.
    pub fn add_new_range(&mut self, range: KeyRange) {
        if let Some(newest) = self.tables.iter().map(|table| table.id()).max() {
            Arc::make_mut(&mut self.new_ranges).insert(range, newest + 1);
        }
    }

    /// Must be called before `key` is written. A memtable is expected to grow to `memtable_bytes`.
    pub fn note_write(&self, key: &[u8], memtable_bytes: u64) {
        if let Some(filter) = &self.filters[0] {
            filter.get_or_init(|| KeyFilter::new(memtable_bytes)).insert(BloomFilter::get_hash(key));
        }
    }

    /// Whether fjall has rotated the memtable since the capture.
    pub fn lacks_memtable(&self, space: &Keyspace) -> bool {
        self.memtables[0].id() != space.tree.active_memtable().id()
    }

    /// Whether fjall has rotated, flushed or compacted anything since the capture.
    pub fn is_outdated(&self, space: &Keyspace) -> bool {
        self.lacks_memtable(space)
            || self.sealed != space.tree.sealed_memtable_count()
            || self.tables.version != space.tree.current_version().id()
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memtables.iter().map(|memtable| memory_bytes(memtable)).sum()
    }

    /// Whether [`TreeView::readable_page`] must wait for the flush of a memtable that recovery has sealed.
    pub fn has_unknown_memtable(&self) -> bool {
        self.fallback.is_some()
    }

    /// Ignores the batches from `seqno` on.
    pub fn get(&self, key: &[u8], seqno: SeqNo, mode: ReadMode) -> Result<Option<Bytes>> {
        let newest = match &self.fallback {
            Some(_) if !mode.may_wait() => return Err(would_block()),
            Some(read) => {
                read(&(Bound::Included(key.into()), Bound::Included(key.into())), seqno).next().transpose()?
            }
            None => self.find(key, seqno, mode)?,
        };
        Ok(newest.filter(|entry| !entry.is_tombstone()).map(|entry| entry.value.into()))
    }

    fn find(&self, key: &[u8], seqno: SeqNo, mode: ReadMode) -> Result<Option<InternalValue>> {
        let hash = BloomFilter::get_hash(key);
        for (memtable, filter) in self.memtables.iter().zip(&self.filters) {
            if filter.as_ref().is_none_or(|filter| filter.get().is_some_and(|filter| filter.may_contain(hash)))
                && let Some(entry) = memtable.get(key, seqno)
            {
                return Ok(Some(entry));
            }
        }
        let first_table = self.new_ranges.first_table_of_key(key);
        for run in &self.tables.runs {
            let candidate = run.get(run.partition_point(|table| last_key(table) < key));
            if let Some(table) = candidate.filter(|table| first_key(table) <= key && table.id() >= first_table)
                && let Some(entry) = table.find(key, hash, mode)?
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Ignores the batches from `seqno` on. `limit` must not be zero.
    pub fn page(&self, range: &KeyRange, seqno: SeqNo, limit: usize, bytes_max: usize) -> Result<ScanPage> {
        let (mut entries, mut bytes, mut skipped, mut last) = (vec![], 0, 0, None::<Slice>);
        for entry in self.entries(range, seqno, false) {
            let entry = entry?;
            let omitted_bytes = outline::omitted_bytes(&entry);
            let InternalValue { key, mut value } = entry;
            let is_replaced = last.as_ref() == Some(&key.user_key);
            // A replaced value takes as long to read as a current one.
            bytes += omitted_bytes.unwrap_or(value.len());
            match is_replaced || key.is_tombstone() || *key.user_key == *watermark::KEY {
                true => skipped += 1,
                false => {
                    if omitted_bytes.is_some() {
                        value = self.find(&key.user_key, seqno, ReadMode::Scan)?.ok_or(Error::Unrecoverable)?.value;
                    }
                    bytes += key.user_key.len();
                    entries.push((key.user_key.clone().into(), value.into()));
                }
            }
            if entries.len() == limit || bytes >= bytes_max || skipped == SKIPPED_MAX {
                return Ok(ScanPage { entries, next: Some(key.user_key.into()) });
            }
            last = Some(key.user_key);
        }
        Ok(ScanPage { entries, next: None })
    }

    /// Like [`TreeView::page`], with the keys that [`TreeView::get`] can read. Most keys in the range of a damaged
    /// block are in other tables or in a memtable.
    pub fn readable_page(&self, range: &KeyRange, seqno: SeqNo, limit: usize, bytes_max: usize) -> Result<ScanPage> {
        if self.has_unknown_memtable() {
            return Err(Error::Io(std::io::Error::other("the store is still flushing its journal; try again")));
        }
        let mut entries = vec![];
        let mut bytes = 0;
        let mut last = None::<Slice>;
        for (passed, entry) in self.entries(range, seqno, true).enumerate() {
            let key = entry?.key.user_key;
            if last.as_ref() != Some(&key) && *key != *watermark::KEY {
                // The lookup fails if a damaged block may have a newer version.
                match self.get(&key, seqno, ReadMode::Scan) {
                    Ok(Some(value)) => {
                        bytes += key.len() + value.len();
                        entries.push((key.clone().into(), value));
                    }
                    Err(error) if !is_corruption(&error) => return Err(error),
                    Ok(None) | Err(_) => {}
                }
            }
            if entries.len() == limit || bytes >= bytes_max || passed == SKIPPED_MAX {
                return Ok(ScanPage { entries, next: Some(key.into()) });
            }
            last = Some(key);
        }
        Ok(ScanPage { entries, next: None })
    }

    /// Includes tombstones and replaced versions, which fjall's iterators would pass without a limit.
    fn entries(&self, range: &KeyRange, seqno: SeqNo, skips_damage: bool) -> Entries<'_> {
        if let Some(read) = &self.fallback {
            return read(range, seqno);
        }
        let first_table = self.new_ranges.first_table_of_range(range);
        let [start, end] = [&range.0, &range.1].map(|bound| match bound {
            Bound::Included(key) | Bound::Excluded(key) if key.is_empty() => Bound::Unbounded,
            bound => bound.as_ref().map(|key| Slice::from(&key[..])),
        });
        let range = (start, end);
        let memtables = self.memtables.iter().map(|memtable| memtable_entries(memtable, range.clone(), seqno));
        let runs = self.tables.runs.iter().filter_map(|run| run_entries(run, &range, first_table, skips_damage));
        Box::new(Merger::new(memtables.chain(runs).collect()))
    }
}

fn first_key(table: &Table) -> &[u8] {
    table.metadata.key_range.min()
}

fn last_key(table: &Table) -> &[u8] {
    table.metadata.key_range.max()
}

fn memtable_entries(memtable: &Memtable, (start, end): SliceRange, seqno: SeqNo) -> Entries<'_> {
    let position = |key: Slice, seqno| InternalValue::new_tombstone(key, seqno).key;
    // The versions of a key are sorted from the highest sequence number to the lowest.
    let bound = |bound, included: SeqNo, excluded: SeqNo| match bound {
        Bound::Included(key) => Bound::Included(position(key, included)),
        Bound::Excluded(key) => Bound::Excluded(position(key, excluded)),
        Bound::Unbounded => Bound::Unbounded,
    };
    let entries = memtable.items.range((bound(start, SeqNo::MAX, 0), bound(end, 0, SeqNo::MAX)));
    let visible = entries.filter(move |entry| entry.key().seqno < seqno);
    Box::new(visible.map(|entry| Ok(InternalValue { key: entry.key().clone(), value: entry.value().clone() })))
}

/// `None` if no table overlaps the range.
fn run_entries<'a>(
    run: &'a [Arc<TableReader>],
    range: &SliceRange,
    first_table: TableId,
    skips_damage: bool,
) -> Option<Entries<'a>> {
    let first = run.partition_point(|table| match &range.0 {
        Bound::Included(start) => last_key(table) < &start[..],
        Bound::Excluded(start) => last_key(table) <= &start[..],
        Bound::Unbounded => false,
    });
    let end = run.partition_point(|table| match &range.1 {
        Bound::Included(end) => first_key(table) <= &end[..],
        Bound::Excluded(end) => first_key(table) < &end[..],
        Bound::Unbounded => true,
    });
    let (tables, range) = (run.get(first..end).filter(|tables| !tables.is_empty())?, range.clone());
    let tables = tables.iter().filter(move |table| table.id() >= first_table);
    Some(Box::new(tables.flat_map(move |table| TableScan::new(table, range.clone()).skip_damage(skips_damage))))
}
