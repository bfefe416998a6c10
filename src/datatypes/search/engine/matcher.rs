//! Checks a query on one document.

use bytes::Bytes;
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use kv_core::collection::{Kind, PageError};

use super::columns::Origin;
use super::words::Occurrences;
use super::{Search, proximity};
use crate::Result;
use crate::content::{Content, json_text};
use crate::document::{Document, Record, SORT_BYTES_MAX};
use crate::entries::{decode_number, vector_key};
use crate::matches::{Cell, Order, Row};
use crate::query::{Node, VectorClause};
use crate::request::Scorer;
use crate::schema::FieldType;

/// Redis's default.
const TANH_DIVISOR: f64 = 4.0;

struct Subject<'a> {
    id: u64,
    record: Record<'a>,
    unindexed: Option<&'a Document>,
    occurrences: Occurrences,
}

impl Search<'_> {
    /// `None` unless the document matches and the user may read it.
    pub(super) fn score(&mut self, id: u64, record: Record, unindexed: Option<&Document>) -> Result<Option<f64>> {
        if self.scope.readable.is_some_and(|prefixes| !prefixes.iter().any(|prefix| record.name().starts_with(prefix)))
        {
            return Ok(None);
        }
        self.reader.source.spend(record.0.len() / 8)?;
        let subject = Subject { id, record, unindexed, occurrences: self.occurrences(record, unindexed.is_none())? };
        let is_constant = self.query.terms.is_empty() || self.request.scorer == Scorer::DocumentScore;
        let score = self.evaluate(&self.query.root, &subject)?;
        let score = score.map(|score| self.scope.schema.score * if is_constant { 1.0 } else { score });
        if self.request.scorer == Scorer::Bm25Tanh {
            return Ok(score.map(|score| (score / TANH_DIVISOR).tanh()));
        }
        Ok(score)
    }

    fn evaluate(&mut self, node: &Node, subject: &Subject) -> Result<Option<f64>> {
        let Subject { id, record, unindexed, ref occurrences } = *subject;
        let cost = 1 + record.0.len() / BYTES_PER_WORK_UNIT;
        self.reader.source.spend(cost)?;
        let is_match = match node {
            Node::And(children) => return children.iter().map(|child| self.evaluate(child, subject)).sum(),
            Node::Or(children) => {
                let combine = if self.request.scorer == Scorer::DisMax { f64::max } else { std::ops::Add::add };
                let mut total = None;
                for child in children {
                    total = total.into_iter().chain(self.evaluate(child, subject)?).reduce(combine);
                }
                return Ok(total);
            }
            Node::Optional(child) => return Ok(self.evaluate(child, subject)?.or(Some(0.0))),
            Node::Weighted(child, weight) => return Ok(self.evaluate(child, subject)?.map(|score| score * weight)),
            Node::Words(terms) => {
                let score = |term| self.vocabulary.score(term, occurrences, self.scope, self.request.scorer);
                return Ok(occurrences.of_phrase(terms).next().map(|_| terms.clone().map(score).sum()));
            }
            Node::Close(child, proximity) => {
                let score = self.evaluate(child, subject)?;
                let meter = &mut |units| self.reader.source.spend(units);
                let is_close =
                    score.is_some() && proximity::is_close(child, *proximity, &self.query.terms, occurrences, meter)?;
                return Ok(if is_close { score } else { None });
            }
            Node::Not(child) => self.evaluate(child, subject)?.is_none(),
            Node::Tags(field, whole, patterns) => {
                for pattern in patterns {
                    self.reader.source.spend(1 + pattern.cost(record.0))?;
                    if record.terms(*field).any(|tag| pattern.matches(tag, &self.scope.schema.analyzer)) {
                        return Ok(Some(0.0));
                    }
                }
                record.terms(*field).any(|tag| whole.binary_search_by(|wanted| wanted[..].cmp(tag)).is_ok())
            }
            Node::Range(field, range) => record.terms(*field).any(|number| range.contains(&decode_number(number))),
            Node::Circle(field, circle) => record.terms(*field).any(|point| circle.contains(point)),
            Node::Missing(field) => record.lacks(*field),
            Node::Present(field) => !record.lacks(*field),
            Node::Near(clause, radius) => {
                self.distance(&self.query.vectors[*clause], id, unindexed)?.is_some_and(|distance| distance <= *radius)
            }
        };
        Ok(is_match.then_some(0.0))
    }

    pub(super) fn distance(&mut self, to: &VectorClause, id: u64, unindexed: Option<&Document>) -> Result<Option<f64>> {
        let vectors = match unindexed {
            Some(document) => &document.vectors[to.field][..],
            None => &self.reader.get(&vector_key(to.field, id / to.kind.block_ids(), id))?.unwrap_or_default(),
        };
        Ok((!vectors.is_empty()).then(|| to.kind.distance(&to.packed, vectors)))
    }

    /// Its fields are the distances, and the columns that the record has. `None` if the document lacks the vector of a
    /// `KNN` clause.
    pub(super) fn row(
        &mut self,
        id: u64,
        record: Record,
        unindexed: Option<&Document>,
        score: f64,
    ) -> Result<Option<Row>> {
        let mut row = Row { id, name: Bytes::copy_from_slice(record.name()), score, ..Row::default() };
        let mut distance = None;
        for clause in &self.query.vectors {
            let Some(alias) = &clause.alias else { continue };
            distance = self.distance(clause, id, unindexed)?;
            if let Some(distance) = distance {
                row.set(alias, Cell::Number(distance));
            }
        }
        match distance {
            None if self.query.nearest.is_some() => return Ok(None),
            _ => row.distance = distance.unwrap_or(0.0),
        }
        for (column, origin) in &self.columns.list {
            let cell = match *origin {
                Origin::Record(field) => self.step_input(field, &row.name, record)?,
                Origin::Tags(field) => Cell::List(record.terms(field).map(Cell::text).collect()),
                _ => continue,
            };
            self.reader.source.spend(row.fields.len())?;
            if !cell.is_null() {
                row.set(&column.name, cell);
            }
        }
        if self.request.is_subquery {
            row.score = match self.query.vectors.last() {
                Some(clause) if self.matches.order != Order::Score => clause.kind.similarity(row.distance),
                // Only words add to the score of a fusion.
                _ if self.query.terms.is_empty() => 0.0,
                _ => score,
            };
        }
        if let Some(name) = &self.request.sort_by {
            row.sort_key = match self.scope.schema.position(name).filter(|_| !self.query.is_distance(name)) {
                Some(field) => self.sort_key(field, &row.name, record)?,
                None => row.get(name).clone(),
            };
        }
        Ok(Some(row))
    }

    fn step_input(&mut self, field: usize, name: &Bytes, record: Record) -> Result<Cell> {
        let schema = self.scope.schema;
        // The record has the same text for a JSON boolean as for a string.
        if schema.kind == Kind::Json && matches!(record.sort_text(field), Some(b"true" | b"false")) {
            let stored = self.reader.content(name)?.ok_or(PageError::Missing)?;
            let text = json_text(&stored)?;
            return Content::new(&stored, &text, self.scope.bytes_max).get_typed(&schema.fields[field].identifier);
        }
        self.sort_key(field, name, record)
    }

    fn sort_key(&mut self, field: usize, name: &Bytes, record: Record) -> Result<Cell> {
        let schema = self.scope.schema;
        if matches!(schema.fields[field].kind, FieldType::Numeric) {
            return Ok(record.terms(field).next().map(decode_number).map_or(Cell::Null, Cell::Number));
        }
        if record.sort_text(field).is_none_or(|text| text.len() < SORT_BYTES_MAX) {
            return Ok(record.sort_text(field).map_or(Cell::Null, Cell::text));
        }
        let content = self.reader.content(name)?.ok_or(PageError::Missing)?;
        let whole = Document::with_sort_bytes(schema, name, &content, usize::MAX)?;
        Ok(Record(&whole.record).sort_text(field).map_or(Cell::Null, Cell::text))
    }
}
