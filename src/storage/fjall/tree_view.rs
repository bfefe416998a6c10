//! Reads one version of a keyspace: a fixed list of memtables and tables.
//!
//! A tree's own reads take a lock that flushes and compactions hold across five fsyncs, and its snapshots keep every
//! later table. A [`TreeView`] does not take that lock, and keeps only what existed when it was captured.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::sync::lock;
use lsm_tree::merge::Merger;
use lsm_tree::table::filter::standard_bloom::Builder as BloomFilter;
use lsm_tree::{AbstractTree, Error, InternalValue, MemtableId, Result, SeqNo, Slice, Table, TableId};

use super::keyspaces::Keyspace;
use super::memtable::Memtable;
use super::new_ranges::NewRanges;
use super::table_reader::{ReadMode, TableReader};
use super::table_scan::{SliceRange, TableScan};
use super::{is_corruption, outline, watermark};
use crate::{KeyRange, ScanPage};

/// A page ends after this many tombstones and replaced versions.
pub(super) const SKIPPED_MAX: usize = 2048;

/// In key order, and the versions of a key from the newest.
type Entries<'a> = Box<dyn Iterator<Item = Result<InternalValue>> + 'a>;

#[derive(Clone, Default)]
pub(super) struct TreeView {
    /// Newest first. The first is still being written, and the others are *sealed* and wait for their flush.
    pub memtables: Vec<Arc<Memtable>>,
    pub tables: Arc<Tables>,
    new_ranges: Arc<NewRanges>,
}

#[derive(Default)]
pub(super) struct Tables {
    /// The number of their manifest.
    pub version: u64,
    /// See [`Keyspace::flushed_below`].
    pub flushed_below: MemtableId,
    /// The sorted runs of all levels, newest first.
    runs: Vec<Vec<Arc<TableReader>>>,
    /// How many of them are in level 0.
    pub young_runs: usize,
    pub level_bytes: Vec<u64>,
}

impl Tables {
    pub fn capture(space: &Keyspace, previous: Option<&Arc<Tables>>) -> Arc<Tables> {
        let flushed_below = lock(&space.flushed_below);
        let version = space.tree.current_version();
        previous.filter(|previous| previous.version == version.id()).cloned().unwrap_or_else(|| {
            let known: HashMap<_, _> =
                previous.iter().flat_map(|previous| previous.iter()).map(|reader| (reader.id(), reader)).collect();
            let reader = |table: &Table| match known.get(&table.id()) {
                Some(reader) => Arc::clone(reader),
                None => Arc::new(TableReader::new(&space.tree, table.clone())),
            };
            let runs = version.iter_levels().flat_map(|level| level.iter());
            Arc::new(Tables {
                version: version.id(),
                flushed_below: *flushed_below,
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

impl TreeView {
    /// Its memtables are expected to grow to `memtable_bytes`.
    pub fn new(space: &Keyspace, memtable_bytes: u64) -> TreeView {
        let memtables = vec![Arc::new(Memtable::new(0, memtable_bytes))];
        TreeView { memtables, tables: Tables::capture(space, None), new_ranges: Arc::default() }
    }

    /// Seals the active memtable.
    pub fn with_new_memtable(&self) -> TreeView {
        let mut view = self.clone();
        view.memtables.insert(0, Arc::new(self.memtables[0].successor()));
        view
    }

    /// Keeps its own tables if those are newer.
    pub fn with_tables(&self, tables: Arc<Tables>) -> TreeView {
        let mut view = self.clone();
        if tables.version > view.tables.version {
            view.memtables.retain(|memtable| memtable.id >= tables.flushed_below);
            view.tables = tables;
        }
        view
    }

    /// No key in the range may have been written yet. A table gets its ID after its contents are fixed, so all tables
    /// up to the newest one lack the range.
    pub fn with_new_range(&self, range: KeyRange) -> TreeView {
        let mut view = self.clone();
        if let Some(newest) = self.tables.iter().map(|table| table.id()).max() {
            Arc::make_mut(&mut view.new_ranges).insert(range, newest + 1);
        }
        view
    }

    /// The number of memtables that wait for their flush.
    pub fn sealed(&self) -> usize {
        self.memtables.len().saturating_sub(1)
    }

    pub fn memory_bytes(&self) -> u64 {
        self.memtables.iter().map(|memtable| memtable.memory_bytes()).sum()
    }

    /// Ignores the batches from `seqno` on.
    pub fn get(&self, key: &[u8], seqno: SeqNo, mode: ReadMode) -> Result<Option<Bytes>> {
        let hash = BloomFilter::get_hash(key);
        if let Some(change) = self.memtables.iter().find_map(|memtable| memtable.get(key, hash, seqno)) {
            return Ok(change);
        }
        let first_table = self.new_ranges.first_table_of_key(key);
        for run in &self.tables.runs {
            let candidate = run.get(run.partition_point(|table| last_key(table) < key));
            if let Some(table) = candidate.filter(|table| first_key(table) <= key && table.id() >= first_table)
                && let Some(entry) = table.find(key, hash, mode)?
            {
                return Ok((!entry.is_tombstone()).then(|| entry.value.into()));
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
                        value = self.get(&key.user_key, seqno, ReadMode::Scan)?.ok_or(Error::Unrecoverable)?.into();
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

    /// Includes tombstones and replaced versions, which a tree's own iterators would pass without a limit.
    fn entries(&self, range: &KeyRange, seqno: SeqNo, skips_damage: bool) -> Entries<'_> {
        let first_table = self.new_ranges.first_table_of_range(range);
        let [start, end] = [&range.0, &range.1].map(|bound| match bound {
            Bound::Included(key) | Bound::Excluded(key) if key.is_empty() => Bound::Unbounded,
            bound => bound.as_ref().map(|key| Slice::from(&key[..])),
        });
        let range = (start, end);
        let memtables = self
            .memtables
            .iter()
            .map(|memtable| -> Entries { Box::new(memtable.entries(range.clone(), seqno).map(Ok)) });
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
