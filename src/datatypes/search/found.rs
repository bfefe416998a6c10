//! How the shards of a bucket answer a request together.
//!
//! Each shard returns what it has [`Found`] in one [`Phase`]. The client's node [merges](Request::merge) those, and
//! [finishes](Request::finish) the result. If the page is a small part of the rows that decide it, the shards leave out
//! the fields that only the reply needs. The node then asks for just the page's keys, and
//! [completes](Request::complete) the rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::aggregate::{Collected, Context};
use crate::matches::{Matches, Row};
use crate::request::Request;
use crate::{Error, Meter, Result};

#[derive(Clone, Serialize, Deserialize)]
pub enum Phase {
    /// The only shard computes the whole result.
    Whole,
    /// The rows up to the end of the page, before any step. For the two queries of `FT.HYBRID`.
    Rows,
    Part {
        may_defer: bool,
    },
    /// The rows of those of these keys that still match, with all their fields.
    Load(Vec<Bytes>),
    /// About this many bytes of the rows of a [streaming cursor](Request::has_streaming_cursor).
    Batch {
        bytes: usize,
        after: Option<Position>,
    },
}

/// Where a cursor continues in one shard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Position {
    pub(crate) index: u64,
    pub(crate) id: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Found {
    /// After [`Phase::Whole`], this is the result.
    pub matches: Matches,
    /// Set if the first stage of an aggregation has taken the rows.
    pub(crate) collected: Option<Collected>,
    /// Those of the vector query of `FT.HYBRID`.
    pub(crate) neighbours: Option<Matches>,
    /// Whether the page needs [`Phase::Load`].
    pub is_deferred: bool,
    /// Set if more rows follow a batch.
    pub next: Option<Position>,
}

impl From<Matches> for Found {
    fn from(matches: Matches) -> Found {
        Found { matches, ..Found::default() }
    }
}

impl Found {
    pub fn bytes(&self) -> usize {
        self.matches.bytes()
            + self.collected.as_ref().map_or(0, Collected::bytes)
            + self.neighbours.as_ref().map_or(0, Matches::bytes)
    }
}

impl Request {
    pub(crate) fn context<'a>(&'a self, bytes_max: usize, meter: Meter<'a>) -> Context<'a> {
        Context { parameters: &self.parameters, bytes_max, meter }
    }

    pub fn merge(&self, mut all: Found, more: Found, bytes_max: usize, meter: Meter) -> Result<Found> {
        all.matches = all.matches.merge(more.matches);
        all.neighbours = all.neighbours.zip(more.neighbours).map(|(all, more)| all.merge(more));
        if let (Some(pipeline), Some(all), Some(more)) = (&self.pipeline, &mut all.collected, more.collected) {
            pipeline.first_stage().merge(all, more, &mut self.context(bytes_max, meter))?;
        }
        if all.bytes() > bytes_max { Err(Error::TooLarge(bytes_max)) } else { Ok(all) }
    }

    /// Turns what all shards have found into the result.
    pub fn finish(&self, found: Found, bytes_max: usize, meter: Meter) -> Result<Matches> {
        let Found { mut matches, collected, neighbours, .. } = found;
        matches.select_page(self.offset);
        if let Some(hybrid) = &self.hybrid {
            matches = hybrid.fuse(matches, neighbours.unwrap_or_default(), &self.columns);
        }
        if let Some(pipeline) = &self.pipeline {
            pipeline.run(&mut matches, collected, &mut self.context(bytes_max, meter))?;
        }
        Ok(matches)
    }

    /// Replaces the rows of a deferred `page` with the `loaded` ones. `None` if a write in between has changed what put
    /// one of them on the page.
    pub fn complete(
        &self,
        mut page: Matches,
        loaded: Found,
        bytes_max: usize,
        meter: Meter,
    ) -> Result<Option<Matches>> {
        let mut by_name = BTreeMap::from_iter(loaded.matches.rows.into_iter().map(|row| (row.name.clone(), row)));
        let mut context = self.context(bytes_max, meter);
        for ranked in &mut page.rows {
            let Some(row) = by_name.remove(&ranked.name) else { return Ok(None) };
            let row = match &self.pipeline {
                Some(pipeline) => pipeline.recompute(row, &mut context)?,
                None => Some(row),
            };
            match row {
                Some(row) if self.has_same_rank(ranked, &row) => *ranked = Row { score: ranked.score, ..row },
                _ => return Ok(None),
            }
        }
        Ok(Some(page))
    }

    fn has_same_rank(&self, ranked: &Row, loaded: &Row) -> bool {
        // Any write changes the scores a little, through the word counts.
        let has_same_fields = self.has_scores || ranked.fields.iter().all(|(name, cell)| loaded.get(name) == cell);
        ranked.sort_key == loaded.sort_key && ranked.distance.total_cmp(&loaded.distance).is_eq() && has_same_fields
    }
}
