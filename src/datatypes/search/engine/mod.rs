//! Runs a query in one shard.
//!
//! `words` expands the query's words, the `planner` finds candidates, the `matcher` checks and scores them, and
//! `nearest` compares vectors. Only the rows of the result are read from their keys, by the `loader`.

mod loader;
mod matcher;
mod nearest;
mod planner;
mod reader;
mod words;

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::collection::{Collection, PageError, PageResult};

use self::planner::Candidates;
use self::reader::Reader;
use self::words::Vocabulary;
use crate::document::{Document, Record};
use crate::entries::{self, Entries, first_u64};
use crate::matches::{Matches, Order, Row};
use crate::query::{self, Query};
use crate::request::Request;
use crate::schema::Schema;
use crate::vector_cache::VectorCache;
use crate::{Error, Result};

/// The rows that are collected beyond twice the result's, before they are sorted and cut.
const SPARE_ROWS: usize = 64;
const ROW_COST: usize = 16;

/// One consistent state of a shard.
pub trait Source: Entries {
    /// A key's value, if it has the schema's type. What has expired is absent.
    fn content(&mut self, name: &Bytes) -> PageResult<Option<Collection>>;

    /// More names whose entries may be outdated. They may repeat.
    fn next_outdated(&mut self) -> PageResult<Option<Vec<Bytes>>>;

    /// More names that a build has yet to reach.
    fn next_unbuilt(&mut self) -> PageResult<Option<Vec<Bytes>>>;

    /// See [`crate::Meter`].
    fn spend(&mut self, units: usize) -> Result<()>;
}

#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub index: u64,
    pub schema: &'a Schema,
    /// The prefixes of the names that the user may read, unless that is all of the index.
    pub readable: Option<&'a [Bytes]>,
    /// Whether the caller merges the matches with others, and then calls [`Request::finish`].
    pub is_partial: bool,
    /// For the rows, and again for the candidates.
    pub bytes_max: usize,
    pub vectors: &'a VectorCache,
}

pub fn search(request: &Request, scope: Scope, source: &mut dyn Source) -> Result<Matches> {
    // A long query must be interrupted before it is parsed.
    source.spend(request.query.len())?;
    let query = query::parse(request, scope.schema)?;
    let order = match request.sort_by {
        Some(_) if request.is_descending => Order::Descending,
        Some(_) => Order::Ascending,
        None if query.nearest.is_some() => Order::Distance,
        None if request.is_aggregation() || query.terms.is_empty() => Order::Id,
        None => Order::Score,
    };
    let end = if request.count == 0 { 0 } else { request.offset.saturating_add(request.count) };
    let mut reader = Reader::new(source);
    let mut search = Search {
        request,
        scope,
        query: &query,
        vocabulary: Vocabulary::expand(&query, scope, &mut reader)?,
        reader,
        outdated: BTreeSet::new(),
        matches: Matches { order, nearest: query.nearest, end, ..Matches::default() },
        bytes: 0,
    };
    search.check_names()?;
    search.add_unindexed()?;
    search.add_indexed()?;
    search.matches.prune();
    if !scope.is_partial {
        search.matches.select_page(request.offset);
    }
    search.load_rows()?;
    if !scope.is_partial && request.is_aggregation() {
        request.finish(&mut search.matches, scope.bytes_max, &mut |units| search.reader.source.spend(units))?;
    }
    Ok(search.matches)
}

struct Search<'a> {
    request: &'a Request,
    scope: Scope<'a>,
    query: &'a Query<'a>,
    reader: Reader<'a>,
    vocabulary: Vocabulary,
    /// The IDs whose entries must be ignored.
    outdated: BTreeSet<u64>,
    matches: Matches,
    /// The size of the rows.
    bytes: usize,
}

impl Search<'_> {
    fn check_size(&self, bytes: usize) -> Result<()> {
        if bytes > self.scope.bytes_max { Err(Error::TooLarge(self.scope.bytes_max)) } else { Ok(()) }
    }

    fn add(&mut self, row: Row) -> Result<()> {
        self.reader.source.spend(ROW_COST)?;
        self.matches.total += 1;
        self.bytes += self.matches.rows.push_mut(row).bytes();
        let kept = self.matches.nearest.unwrap_or(self.matches.end);
        let spare = self.matches.rows.len().saturating_sub(kept);
        if spare > kept.saturating_add(SPARE_ROWS) || self.bytes > self.scope.bytes_max && spare > kept / 8 {
            self.matches.prune();
            self.bytes = self.matches.bytes();
        }
        self.check_size(self.bytes)
    }

    fn add_unindexed(&mut self) -> Result<()> {
        let mut seen = BTreeSet::new();
        let mut bytes = 0;
        while let Some(names) = self.reader.names(|source| source.next_outdated())? {
            for name in names.into_iter().filter(|name| seen.insert(Bytes::copy_from_slice(name))) {
                bytes += size_of::<Bytes>() + name.len();
                self.check_size(bytes)?;
                let id = self.reader.get(&entries::key(entries::NAME, &name))?.as_deref().map(first_u64);
                self.outdated.extend(id);
                self.add_key(id.unwrap_or(u64::MAX), &name)?;
            }
        }
        // The build assigns IDs in the same order, so that pages stay in place while it advances.
        let mut unbuilt = 0;
        while let Some(names) = self.reader.names(|source| source.next_unbuilt())? {
            for name in names.iter().filter(|name| !seen.contains(*name)) {
                unbuilt += 1;
                let id = self.reader.statistics()?.last_id + unbuilt;
                self.add_key(id, name)?;
            }
        }
        Ok(())
    }

    fn add_key(&mut self, id: u64, name: &Bytes) -> Result<()> {
        let Some(content) = self.reader.content(name)? else { return Ok(()) };
        let Ok(document) = Document::extract(self.scope.schema, name, &content)? else { return Ok(()) };
        self.add_document(id, Record(&document.record), Some(&document))
    }

    fn add_document(&mut self, id: u64, record: Record, unindexed: Option<&Document>) -> Result<()> {
        let Some(score) = self.score(id, record, unindexed)? else { return Ok(()) };
        self.row(id, record, unindexed, score)?.map_or(Ok(()), |row| self.add(row))
    }

    fn add_indexed(&mut self) -> Result<()> {
        let Candidates { mut ids, is_exact, names } = self.candidates()?;
        let is_exact = is_exact && self.scope.readable.is_none();
        if let Some(ids) = &mut ids {
            ids.retain(|id| !self.outdated.contains(id));
        }
        if let Some(count) = self.query.nearest {
            if !is_exact {
                ids = Some(self.filter(ids.as_deref())?);
            }
            ids = Some(self.nearest(count, ids.as_deref())?);
        } else if is_exact && (self.matches.order == Order::Id || self.matches.end == 0) {
            // The postings give the count, so only the first documents are needed.
            let count = match &mut ids {
                Some(ids) => ids.len(),
                None => (self.reader.statistics()?.documents as usize).saturating_sub(self.outdated.len()),
            };
            let needed = count.min(self.matches.end);
            self.matches.total += count - needed;
            let first = ids.as_deref().map(|ids| &ids[..needed]);
            let needs_only_names = self.query.terms.is_empty() && self.query.vectors.is_empty();
            if let Some(first) = first.filter(|first| needs_only_names && first.iter().all(|id| names.contains_key(id)))
            {
                let score = self.scope.schema.score;
                let row = |id: &u64| Row { id: *id, name: names[id].clone(), score, ..Row::default() };
                return first.iter().try_for_each(|id| self.add(row(id)));
            }
            return self.visit(first, needed, &mut |search, id, record| search.add_document(id, record, None));
        }
        self.visit(ids.as_deref(), usize::MAX, &mut |search, id, record| search.add_document(id, record, None))
    }

    fn filter(&mut self, candidates: Option<&[u64]>) -> Result<Vec<u64>> {
        let mut ids = vec![];
        self.visit(candidates, usize::MAX, &mut |search, id, record| {
            ids.extend(search.score(id, record, None)?.map(|_| id));
            search.check_size(size_of_val(&ids[..]))
        })?;
        Ok(ids)
    }

    /// Reads the records of `ids`, or else the first `count` of all documents.
    fn visit(
        &mut self,
        ids: Option<&[u64]>,
        mut count: usize,
        visit: &mut dyn FnMut(&mut Self, u64, Record) -> Result<()>,
    ) -> Result<()> {
        if let Some(mut ids) = ids {
            self.reader.source.spend(reader::ENTRY_COST * ids.len())?;
            while !ids.is_empty() {
                for (id, record) in self.reader.records(&mut ids)? {
                    visit(self, id, Record(&record.ok_or(PageError::Missing)?))?;
                }
            }
            return Ok(());
        }
        let mut scan = reader::Scan::new(vec![entries::DOCUMENT]);
        while count > 0
            && let Some((key, record)) = scan.next(&mut self.reader)?
        {
            let id = entries::last_u64(&key);
            if !self.outdated.contains(&id) {
                visit(self, id, Record(&record))?;
                count -= 1;
            }
        }
        Ok(())
    }
}
