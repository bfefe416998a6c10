//! Passes each match of an aggregation to its first stage, as soon as it is found.
//!
//! A cursor reads the matches in batches, in the order of their IDs. A document keeps its ID through updates, so the
//! cursor returns it once if it matches the whole time.

use super::{Scope, Search};
use crate::aggregate::{Collected, Stage};
use crate::found::{Found, Phase, Position};
use crate::matches::Row;
use crate::query::Query;
use crate::request::Request;
use crate::{Result, invalid};

/// Each batch reads its postings again. With more than these, the records that follow its start are cheaper to check.
const BATCH_POSTINGS_MAX: usize = 1 << 16;

pub struct Stream<'a> {
    stage: &'a Stage,
    collected: Collected,
    /// The last ID of the previous batch, or zero.
    after: u64,
    /// `None` unless the search is for a batch.
    batch_bytes: Option<usize>,
    /// Set to the last ID of a batch once it is full.
    last: Option<u64>,
}

impl<'a> Stream<'a> {
    /// `None` if the rows must be ranked or returned before any step runs.
    pub fn new(request: &'a Request, query: &Query, scope: Scope) -> Result<Option<Stream<'a>>> {
        let Some(pipeline) = &request.pipeline else { return Ok(None) };
        let (batch_bytes, after) = match *scope.phase {
            _ if !request.is_unlimited() || query.nearest.is_some() => return Ok(None),
            Phase::Rows | Phase::Load(_) => return Ok(None),
            Phase::Whole | Phase::Part { .. } => (None, None),
            Phase::Batch { bytes, after } => (Some(bytes), after),
        };
        if after.is_some_and(|position| position.index != scope.index) {
            return invalid("the cursor's index has been altered or recreated; run the aggregation again");
        }
        let after = after.map_or(0, |position| position.id);
        let collected = Collected::default();
        Ok(Some(Stream { stage: pipeline.first_stage(), collected, after, batch_bytes, last: None }))
    }

    /// Makes the batch the last one, because the keys that a build has yet to reach have no lasting IDs.
    pub fn read_to_end(&mut self) {
        self.batch_bytes = None;
    }

    pub fn finish(mut self, found: &mut Found, index: u64) {
        if let Some(id) = self.last {
            // The keys with outdated entries were added first. Those beyond the batch belong to a later one.
            found.matches.total -= self.collected.cut_after(id);
            found.next = Some(Position { index, id });
        }
        found.collected = Some(self.collected);
    }
}

impl Search<'_> {
    pub(super) fn batch_start(&self) -> u64 {
        self.stream.as_ref().map_or(0, |stream| stream.after)
    }

    pub(super) fn has_full_batch(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.last.is_some())
    }

    pub(super) fn add_to_stream(&mut self, mut row: Row) -> Result<()> {
        if row.id <= self.batch_start() {
            return Ok(());
        }
        self.load(&mut row)?;
        self.matches.total += 1;
        let Some(stream) = &mut self.stream else { return Ok(()) };
        let meter = &mut |units| self.reader.source.spend(units);
        stream.stage.push(&mut stream.collected, row, &mut self.request.context(self.scope.bytes_max, meter))
    }

    pub(super) fn stream_indexed(&mut self) -> Result<()> {
        let is_batch = self.stream.as_ref().is_some_and(|stream| stream.batch_bytes.is_some());
        let ids = self.candidates(if is_batch { BATCH_POSTINGS_MAX } else { usize::MAX })?.ids;
        let later = ids.as_deref().map(|ids| &ids[ids.partition_point(|id| *id <= self.batch_start())..]);
        self.visit(later, usize::MAX, &mut |search, id, record| {
            search.add_document(id, record, None)?;
            if let Some(stream) = &mut search.stream
                && stream.batch_bytes.is_some_and(|bytes| stream.collected.bytes() >= bytes)
            {
                stream.last = Some(id);
            }
            Ok(())
        })
    }
}
