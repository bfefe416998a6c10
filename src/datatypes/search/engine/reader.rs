//! Reads from a [`Source`], and accounts for the work.

use bytes::Bytes;
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use kv_core::collection::{Collection, PageResult};

use super::Source;
use crate::Result;
use crate::entries::{self, Page, Statistics, document_key, last_u64};

/// The work units of a lookup, and of each entry of a scan.
const LOOKUP_COST: usize = 128;
pub const ENTRY_COST: usize = 16;
/// A scan of this many entries costs as much as a lookup.
pub const ENTRIES_PER_LOOKUP: usize = LOOKUP_COST / ENTRY_COST;
const PAGE_ENTRIES_MIN: usize = 16;
const PAGE_ENTRIES_MAX: usize = 512;

pub struct Reader<'a> {
    pub source: &'a mut dyn Source,
    statistics: Option<Statistics>,
}

impl<'a> Reader<'a> {
    pub fn new(source: &'a mut dyn Source) -> Reader<'a> {
        Reader { source, statistics: None }
    }

    /// Most writes change them, so a search that reads them waits for the commit of those writes.
    pub fn statistics(&mut self) -> Result<Statistics> {
        match self.statistics {
            Some(statistics) => Ok(statistics),
            None => Ok(*self.statistics.insert(Statistics::read(self.source)?)),
        }
    }

    pub fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.source.get(key)?;
        self.source.spend(LOOKUP_COST + value.as_ref().map_or(0, Bytes::len) / BYTES_PER_WORK_UNIT)?;
        Ok(value)
    }

    pub fn content(&mut self, name: &Bytes) -> Result<Option<Collection>> {
        let content = self.source.content(name)?;
        self.source.spend(LOOKUP_COST + content.as_ref().map_or(0, Collection::bytes) / 8)?;
        Ok(content)
    }

    pub fn names(&mut self, next: fn(&mut dyn Source) -> PageResult<Option<Vec<Bytes>>>) -> Result<Option<Vec<Bytes>>> {
        let names = next(self.source)?;
        self.source.spend(if names.is_some() { PAGE_ENTRIES_MAX * ENTRY_COST / 4 } else { 0 })?;
        Ok(names)
    }

    fn page(&mut self, prefix: &[u8], after: &[u8], limit: usize) -> Result<Page> {
        let page = self.source.scan(prefix, after, limit)?;
        let cost = page.0.iter().map(|(_, value)| ENTRY_COST + value.len() / BYTES_PER_WORK_UNIT);
        let has_passed_deleted = page.1.is_some() && page.0.len() < limit / 2;
        let deleted_cost = if has_passed_deleted { PAGE_ENTRIES_MAX * ENTRY_COST } else { 0 };
        self.source.spend(2 * LOOKUP_COST + deleted_cost + cost.sum::<usize>())?;
        Ok(page)
    }

    /// Removes some of the first of the sorted `ids`, and returns their records.
    pub fn records(&mut self, ids: &mut &[u64]) -> Result<Vec<(u64, Option<Bytes>)>> {
        let first = ids[0];
        let near = ids.partition_point(|id| *id < first + PAGE_ENTRIES_MAX as u64);
        let span = (ids[near - 1] - first) as usize + 1;
        if near < PAGE_ENTRIES_MIN || near * ENTRIES_PER_LOOKUP < 2 * span {
            *ids = &ids[1..];
            return Ok(vec![(first, self.get(&document_key(first))?)]);
        }
        let (found, end) = self.page(&[entries::DOCUMENT], &document_key(first - 1), span)?;
        let covered = end.map_or(ids.len(), |end| ids.partition_point(|id| *id <= last_u64(&end)));
        let find = |id: &u64| found.binary_search_by_key(id, |(key, _)| last_u64(key)).ok();
        let ids = ids.split_off(..covered).unwrap_or_default();
        Ok(ids.iter().map(|id| (*id, find(id).map(|at| found[at].1.clone()))).collect())
    }
}

/// Reads the entries with a prefix, in pages of growing size.
pub struct Scan {
    prefix: Vec<u8>,
    after: Option<Bytes>,
    page: std::vec::IntoIter<(Bytes, Bytes)>,
    limit: usize,
}

impl Scan {
    pub fn new(prefix: Vec<u8>) -> Scan {
        Scan { prefix, after: Some(Bytes::new()), page: Default::default(), limit: PAGE_ENTRIES_MIN }
    }

    pub fn after(prefix: Vec<u8>, key: Vec<u8>) -> Scan {
        Scan { after: Some(key.into()), ..Scan::new(prefix) }
    }

    /// Starts after `low`. It may continue beyond `high`.
    pub fn between(low: Vec<u8>, high: &[u8]) -> Scan {
        let common = low.iter().zip(high).take_while(|(low, high)| low == high).count();
        Scan::after(high[..common].into(), low)
    }

    pub fn next(&mut self, reader: &mut Reader) -> Result<Option<(Bytes, Bytes)>> {
        while self.page.len() == 0
            && let Some(after) = &self.after
        {
            let (page, end) = reader.page(&self.prefix, after, self.limit)?;
            self.page = page.into_iter();
            self.after = end;
            self.limit = PAGE_ENTRIES_MAX.min(4 * self.limit);
        }
        Ok(self.page.next())
    }
}
