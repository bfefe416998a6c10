//! The readable blocks of one keyspace's tables.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io;
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes};
use kv_core::sort::ColdSort;
use kv_core::sync::lock;
use lsm_tree::InternalValue;
use lsm_tree::SeqNo;

use super::super::manifest;
use super::blocks::{DataBlocks, Found, is_bad_sector};
use super::{Removals, Version, is_placeholder, reaches};
use crate::{StorageError, disk};

/// The uncompressed size of a span. It grows with the tables, which limits the memory of their index.
const SPAN_BYTES_MIN: u64 = 16 << 10;
const SPANS_MAX: u64 = 1 << 19;
/// A span is also this many times as large as a key, of which the index has two.
const SPAN_KEYS_MIN: u64 = 128;
/// For each run. A backup reads records and their pages in turn.
const CACHED_SPANS_MAX: usize = 3;

/// Consecutive intact blocks, which are read together.
struct Span {
    table: Arc<PathBuf>,
    at: Range<u64>,
    first: Bytes,
    last: Bytes,
}

/// Spans in the order of their keys, from any number of tables.
#[derive(Default)]
struct Run {
    spans: Vec<Span>,
    cache: Mutex<VecDeque<(usize, Arc<Vec<InternalValue>>)>>,
}

/// The keys that an unreadable part may have had, including both ends.
struct LostRange {
    from: Bytes,
    to: Option<Bytes>,
}

#[derive(Default)]
pub(super) struct Tables {
    runs: Vec<Run>,
    lost: Vec<LostRange>,
    pub highest: Option<SeqNo>,
    pub damage: Vec<String>,
}

impl Tables {
    pub fn missing(tree: &Path) -> Tables {
        let mut tables = Tables::default();
        tables.lose_any(format!("{} is missing", tree.display()));
        tables
    }

    pub fn open(tree: &Path, is_outdated: bool) -> Result<Tables, StorageError> {
        let mut tables = Tables::default();
        if is_outdated {
            tables.lost.push(LostRange { from: Bytes::new(), to: None });
        }
        let mut files = table_files(tree)?;
        let total_bytes: u64 = files.values().filter_map(|path| Some(path.metadata().ok()?.len())).sum();
        let span_bytes = SPAN_BYTES_MIN.max(total_bytes / SPANS_MAX);
        let mut pieces = vec![];
        match listed_tables(tree) {
            Ok(listed) => {
                for id in listed.into_keys() {
                    match files.remove(&id) {
                        Some(path) => pieces.extend(tables.read_table(path, span_bytes)?),
                        None => tables.lose_any(format!("{}/tables/{id} is missing", tree.display())),
                    }
                }
            }
            Err(error @ StorageError::NotWritable { .. }) => return Err(error),
            Err(error) => tables.lose_any(error.to_string()),
        }
        // The other files are the inputs and outputs of compactions. They may have keys whose removal is gone, so they
        // are read only in place of something that is lost.
        if !tables.lost.is_empty() {
            for path in files.into_values() {
                pieces.extend(tables.read_table(path, span_bytes)?);
            }
        }
        pieces.cold_sort_by_key(|spans| spans[0].first.clone());
        for spans in pieces {
            match tables.runs.iter_mut().find(|run| run.spans.last().is_some_and(|end| end.last < spans[0].first)) {
                Some(run) => run.spans.extend(spans),
                None => tables.runs.push(Run { spans, ..Run::default() }),
            }
        }
        Ok(tables)
    }

    fn lose_any(&mut self, damage: String) {
        self.lost.push(LostRange { from: Bytes::new(), to: None });
        self.damage.push(damage);
    }

    /// Returns sequences of spans, each in order and not empty.
    fn read_table(&mut self, path: PathBuf, span_bytes: u64) -> Result<Vec<Vec<Span>>, StorageError> {
        let table = Arc::new(path);
        let mut blocks = match DataBlocks::open(&table, 0) {
            Ok(blocks) => blocks,
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_bad_sector(&error) => {
                self.lose_any(format!("{} cannot be read: {error}", table.display()));
                return Ok(vec![]);
            }
            Err(error) => return Err(StorageError::io(&table, error)),
        };
        let mut pieces: Vec<Vec<Span>> = vec![];
        let mut damaged_at = vec![];
        let mut follows_damage = false;
        let mut bytes = 0;
        while let Some(found) = blocks.read_next().map_err(|error| StorageError::io(&table, error))? {
            let previous = pieces.last_mut().and_then(|spans| spans.last_mut());
            let (at, entries) = match found {
                Found::Block { at, entries } => (at, entries),
                Found::Damage { at } => {
                    if !follows_damage {
                        let from = previous.map(|span| span.last.clone()).unwrap_or_default();
                        self.lost.push(LostRange { from, to: None });
                        damaged_at.push(at);
                    }
                    follows_damage = true;
                    continue;
                }
            };
            // A slice would keep its whole block in memory.
            let first = Bytes::copy_from_slice(&entries[0].key.user_key);
            let last = Bytes::copy_from_slice(&entries[entries.len() - 1].key.user_key);
            if let Some(range) = self.lost.last_mut().filter(|_| follows_damage) {
                range.to = Some(first.clone());
            }
            self.highest = self.highest.max(entries.iter().map(|entry| entry.key.seqno).max());
            let is_in_order = previous.as_ref().is_some_and(|span| span.last <= first);
            let has_room = bytes < span_bytes.max(SPAN_KEYS_MIN * last.len() as u64);
            if let Some(span) = previous.filter(|_| is_in_order && has_room && !follows_damage) {
                span.at.end = at.end;
                span.last = last;
            } else {
                let span = Span { table: table.clone(), at, first, last };
                match pieces.last_mut() {
                    Some(spans) if is_in_order => spans.push(span),
                    _ => pieces.push(vec![span]),
                }
                bytes = 0;
            }
            bytes += entries.iter().map(|entry| (entry.key.user_key.len() + entry.value.len()) as u64).sum::<u64>();
            follows_damage = false;
        }
        if let Some(first) = damaged_at.first() {
            let others = match damaged_at.len() - 1 {
                0 => String::new(),
                count => format!(" and in {count} more places"),
            };
            self.damage.push(format!("{} is unreadable at byte {first}{others}", table.display()));
        }
        Ok(pieces)
    }

    /// The sequence number up to which the tables have every write.
    pub fn complete_until(&self) -> Option<SeqNo> {
        self.highest.filter(|_| self.lost.is_empty())
    }

    pub fn may_lack(&self, key: &[u8]) -> bool {
        self.lost.iter().any(|range| range.from <= key && range.to.as_ref().is_none_or(|to| key <= to))
    }

    /// The newest version of the first key from `start` on, if that has the prefix.
    pub fn first(
        &self,
        start: Bound<&[u8]>,
        prefix: &[u8],
        removals: Removals,
    ) -> Result<Option<Version>, StorageError> {
        let mut best: Option<Version> = None;
        for run in &self.runs {
            if let Some(found) = run.first(start, prefix, removals)?
                && best.as_ref().is_none_or(|best| (&found.key, best.seqno) < (&best.key, found.seqno))
            {
                best = Some(found);
            }
        }
        Ok(best)
    }
}

impl Run {
    fn first(&self, start: Bound<&[u8]>, prefix: &[u8], removals: Removals) -> Result<Option<Version>, StorageError> {
        for index in self.spans.partition_point(|span| !reaches(&span.last, start))..self.spans.len() {
            let first = &self.spans[index].first;
            if reaches(first, start) && !first.starts_with(prefix) {
                break;
            }
            let entries = self.load(index)?;
            for entry in &entries[entries.partition_point(|entry| !reaches(&entry.key.user_key, start))..] {
                if !entry.key.user_key.starts_with(prefix) {
                    return Ok(None);
                }
                let is_removal = entry.is_tombstone() || is_placeholder(&entry.key.user_key, &entry.value);
                if removals == Removals::Honored || !is_removal {
                    let value = (!is_removal).then(|| entry.value.clone().into());
                    return Ok(Some(Version { key: entry.key.user_key.clone().into(), seqno: entry.key.seqno, value }));
                }
            }
        }
        Ok(None)
    }

    fn load(&self, index: usize) -> Result<Arc<Vec<InternalValue>>, StorageError> {
        let mut cache = lock(&self.cache);
        let cached = cache.iter().position(|(cached, _)| *cached == index).and_then(|at| cache.remove(at));
        let entries = match cached {
            Some((_, entries)) => entries,
            None => {
                let span = &self.spans[index];
                Arc::new(span.read().map_err(|error| StorageError::io(&span.table, error))?)
            }
        };
        cache.push_front((index, entries.clone()));
        cache.truncate(CACHED_SPANS_MAX);
        Ok(entries)
    }
}

impl Span {
    fn read(&self) -> io::Result<Vec<InternalValue>> {
        let mut blocks = DataBlocks::open(&self.table, self.at.start)?;
        let mut all = vec![];
        loop {
            let Some(Found::Block { at, entries }) = blocks.read_next()? else {
                return Err(io::Error::other("a block has just become unreadable; copy the directory to another disk"));
            };
            all.extend(entries);
            if at.end >= self.at.end {
                return Ok(all);
            }
        }
    }
}

fn table_files(tree: &Path) -> Result<BTreeMap<u64, PathBuf>, StorageError> {
    let folder = tree.join("tables");
    let paths = match disk::list(&folder) {
        Ok(paths) => paths,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(StorageError::io(&folder, error)),
        // The manifest names the tables that are missing then.
        Err(_) => vec![],
    };
    let id = |path: &Path| path.file_name()?.to_str()?.parse().ok();
    Ok(paths.into_iter().filter(|path| path.is_file()).filter_map(|path| Some((id(&path)?, path))).collect())
}

/// The ID and the checksum of each table in the manifest (lsm-tree 3.1, `version/recovery.rs`).
pub(super) fn listed_tables(tree: &Path) -> Result<BTreeMap<u64, u128>, StorageError> {
    let number = manifest::verify_tree(tree)?;
    let path = tree.join(format!("v{number}"));
    if tree.join(format!("v{}", number + 1)).exists() {
        return Err(StorageError::corrupt(&path, "a later manifest exists"));
    }
    let content = fs::read(&path).map_err(|error| StorageError::io(&path, error))?;
    let decode = || {
        let archive = sfa::Reader::from_reader(&mut io::Cursor::new(&content)).ok()?;
        let mut section = content.get(archive.toc().section(b"tables")?.pos() as usize..)?;
        let mut tables = BTreeMap::new();
        for _level in 0..section.try_get_u8().ok()? {
            for _run in 0..section.try_get_u8().ok()? {
                for _table in 0..section.try_get_u32_le().ok()? {
                    let id = section.try_get_u64_le().ok()?;
                    let _checksum_type = section.try_get_u8().ok()?;
                    tables.insert(id, section.try_get_u128_le().ok()?);
                    let _global_seqno = section.try_get_u64_le().ok()?;
                }
            }
        }
        Some(tables)
    };
    decode().ok_or_else(|| StorageError::corrupt(&path, "it is not in fjall 3 format"))
}
