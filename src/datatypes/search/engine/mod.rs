//! Runs a query in one shard.
//!
//! `words` expands the query's words, the `planner` finds candidates, the `matcher` checks and scores them, and
//! `nearest` compares vectors. Only the rows of the result are read from their keys, by the `loader`. An aggregation of
//! all matches keeps no rows here, but passes each to a `stream`.

mod approximate;
mod columns;
mod loader;
mod matcher;
mod nearest;
mod planner;
mod proximity;
mod reader;
mod stream;
mod words;

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::collection::{Collection, PageError, PageResult};

use self::columns::Columns;
use self::planner::Candidates;
use self::reader::Reader;
use self::stream::Stream;
use self::words::Vocabulary;
use crate::aggregate::Pipeline;
use crate::document::{Document, Record};
use crate::entries::{self, Entries, first_u64};
use crate::found::{Found, Phase};
use crate::matches::{Matches, Order, Row};
use crate::query::{self, Query};
use crate::request::Request;
use crate::schema::Schema;
use crate::vector_cache::VectorCache;
use crate::{Result, check_size};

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

    /// Starts both lists of names again, for another query.
    fn rewind(&mut self) -> PageResult<()>;

    /// See [`crate::Meter`].
    fn spend(&mut self, units: usize) -> Result<()>;
}

#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub index: u64,
    pub schema: &'a Schema,
    /// The prefixes of the names that the user may read, unless that is all of the index.
    pub readable: Option<&'a [Bytes]>,
    pub phase: &'a Phase,
    /// For the rows, and again for the candidates.
    pub bytes_max: usize,
    pub vectors: &'a VectorCache,
}

pub fn search(request: &Request, scope: Scope, source: &mut dyn Source) -> Result<Found> {
    let found = match &request.hybrid {
        Some(hybrid) => {
            let scope = Scope { phase: &Phase::Rows, ..scope };
            let text = find(&hybrid.text, scope, source)?;
            source.rewind()?;
            Found { neighbours: Some(find(&hybrid.vector, scope, source)?.matches), ..text }
        }
        None => find(request, scope, source)?,
    };
    if !matches!(scope.phase, Phase::Whole) {
        return Ok(found);
    }
    let is_deferred = found.is_deferred;
    let page = request.finish(found, scope.bytes_max, &mut |units| source.spend(units))?;
    if !is_deferred {
        return Ok(page.into());
    }
    let phase = &Phase::Load(page.rows.iter().map(|row| row.name.clone()).collect());
    let loaded = find(request, Scope { phase, ..scope }, source)?;
    let page = request.complete(page, loaded, scope.bytes_max, &mut |units| source.spend(units))?;
    Ok(page.expect("both phases have read the same state").into())
}

fn find(request: &Request, scope: Scope, source: &mut dyn Source) -> Result<Found> {
    // A long query must be interrupted before it is parsed.
    source.spend(request.query.len() + request.columns.len() * scope.schema.fields.len() / 8)?;
    let query = query::parse(request, scope.schema)?;
    let end = match scope.phase {
        Phase::Load(_) => usize::MAX,
        _ if request.count == 0 => 0,
        _ => request.offset.saturating_add(request.count),
    };
    let is_deferred = defers_loading(request, query.nearest.unwrap_or(end), scope.phase);
    let is_grouped = request.pipeline.as_ref().is_some_and(|pipeline| pipeline.is_grouped);
    let columns = Columns::new(request, &query, scope, is_deferred || is_grouped)?;
    let mut reader = Reader::new(source);
    let mut search = Search {
        request,
        scope,
        query: &query,
        columns: &columns,
        vocabulary: Vocabulary::expand(&query, scope, &mut reader)?,
        reader,
        outdated: BTreeSet::new(),
        matches: Matches { order: order(request, &query), nearest: query.nearest, end, ..Matches::default() },
        bytes: 0,
        stream: Stream::new(request, &query, scope)?,
    };
    search.check_formats()?;
    match (scope.phase, &request.keys) {
        (Phase::Load(names), _) | (_, Some(names)) => search.add_keys(names)?,
        _ => {
            search.add_unindexed()?;
            search.add_indexed()?;
        }
    }
    search.matches.prune();
    if matches!(scope.phase, Phase::Whole) {
        search.matches.select_page(0);
        search.load_rows(request.offset)?;
    } else {
        search.load_rows(0)?;
    }
    let mut found = Found { matches: search.matches, is_deferred, ..Found::default() };
    if let Some(stream) = search.stream {
        stream.finish(&mut found, scope.index);
    }
    Ok(found)
}

fn order(request: &Request, query: &Query) -> Order {
    match request.sort_by {
        Some(_) if request.is_descending => Order::Descending,
        Some(_) => Order::Ascending,
        None if query.nearest.is_some() => Order::Distance,
        None if request.is_subquery => Order::Score,
        None if request.is_aggregation() || query.terms.is_empty() => Order::Id,
        None => Order::Score,
    }
}

/// Whether the fields that only the reply needs are left to [`Phase::Load`]. All shards must decide alike. `kept` is
/// the number of rows that the search returns.
fn defers_loading(request: &Request, kept: usize, phase: &Phase) -> bool {
    let has_other_fields = request.loads_all || request.columns.iter().any(|column| !request.computes_on(&column.name));
    let is_grouped = request.pipeline.as_ref().is_some_and(|pipeline| pipeline.is_grouped);
    let has_later_limit = request.pipeline.as_ref().is_some_and(Pipeline::has_limit);
    let is_worthwhile = match phase {
        Phase::Whole => has_later_limit,
        Phase::Part { may_defer: true } => has_later_limit || kept > request.count.saturating_mul(2),
        _ => false,
    };
    is_worthwhile && has_other_fields && !is_grouped
}

struct Search<'a> {
    request: &'a Request,
    scope: Scope<'a>,
    query: &'a Query<'a>,
    columns: &'a Columns<'a>,
    reader: Reader<'a>,
    vocabulary: Vocabulary,
    /// The IDs whose entries must be ignored.
    outdated: BTreeSet<u64>,
    matches: Matches,
    /// The size of the rows.
    bytes: usize,
    /// If it is set, it gets the rows instead of `matches`.
    stream: Option<Stream<'a>>,
}

impl Search<'_> {
    fn check_size(&self, bytes: usize) -> Result<()> {
        check_size(bytes, self.scope.bytes_max)
    }

    fn add(&mut self, row: Row) -> Result<()> {
        self.reader.source.spend(ROW_COST)?;
        if self.stream.is_some() {
            return self.add_to_stream(row);
        }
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
                if let Some(stream) = &mut self.stream {
                    stream.read_to_end();
                }
                let id = self.reader.statistics()?.last_id + unbuilt;
                self.add_key(id, name)?;
            }
        }
        Ok(())
    }

    /// Reads the keys themselves, so it needs no postings.
    fn add_keys(&mut self, names: &[Bytes]) -> Result<()> {
        for name in BTreeSet::from_iter(names) {
            self.reader.source.spend(self.scope.schema.prefixes.len())?;
            if self.scope.schema.covers(name) {
                let id = self.reader.get(&entries::key(entries::NAME, name))?.as_deref().map_or(u64::MAX, first_u64);
                self.add_key(id, name)?;
            }
        }
        Ok(())
    }

    fn add_key(&mut self, id: u64, name: &Bytes) -> Result<()> {
        let Some(content) = self.reader.content(name)? else { return Ok(()) };
        let Some(Ok(document)) = Document::extract(self.scope.schema, name, &content)? else { return Ok(()) };
        self.add_document(id, Record(&document.record), Some(&document))
    }

    fn add_document(&mut self, id: u64, record: Record, unindexed: Option<&Document>) -> Result<()> {
        let Some(score) = self.score(id, record, unindexed)? else { return Ok(()) };
        self.row(id, record, unindexed, score)?.map_or(Ok(()), |row| self.add(row))
    }

    fn add_indexed(&mut self) -> Result<()> {
        if let Some(count) = self.query.nearest {
            let ids = self.nearest(count)?;
            return self.visit(Some(&ids), usize::MAX, &mut |search, id, record| search.add_document(id, record, None));
        }
        if self.stream.is_some() {
            return self.stream_indexed();
        }
        let Candidates { mut ids, is_exact, names } = self.candidates(usize::MAX)?;
        if is_exact && (self.matches.order == Order::Id || self.matches.end == 0) {
            // The postings give the count, so only the first documents are needed.
            let count = match &mut ids {
                Some(ids) => ids.len(),
                None => (self.reader.statistics()?.documents as usize).saturating_sub(self.outdated.len()),
            };
            let needed = count.min(self.matches.end);
            self.matches.total += count - needed;
            let first = ids.as_deref().map(|ids| &ids[..needed]);
            let needs_only_names =
                self.query.terms.is_empty() && self.query.vectors.is_empty() && !self.columns.needs_record();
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

    /// Reads the records of `ids`, or else the first `count` of all documents. The end of a cursor's batch stops it.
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
                    if self.has_full_batch() {
                        return Ok(());
                    }
                }
            }
            return Ok(());
        }
        let mut scan = reader::Scan::after(vec![entries::DOCUMENT], entries::document_key(self.batch_start()));
        while count > 0
            && !self.has_full_batch()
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
