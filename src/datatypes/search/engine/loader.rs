//! Adds the requested fields to the rows of a result.

use kv_core::collection::{Kind, PageError};

use super::Search;
use crate::content::{Content, json_text};
use crate::matches::{Cell, Row};
use crate::request::Column;
use crate::schema::FieldType;
use crate::{Result, invalid, quote};

const KEY: &str = "__key";
const SCORE: &str = "__score";

impl Search<'_> {
    pub(super) fn is_distance(&self, name: &[u8]) -> bool {
        self.query.vectors.iter().any(|clause| clause.alias.as_deref() == Some(name))
    }

    /// Whether a row has the value without a read of its key.
    fn is_computed(&self, name: &[u8]) -> bool {
        self.is_distance(name) || name == KEY.as_bytes() || name == SCORE.as_bytes() && self.request.has_scores
    }

    pub(super) fn check_names(&self) -> Result<()> {
        let implicit = self.request.columns.iter().filter(|column| column.is_implicit).map(|column| &column.source);
        let sort_by = self.request.sort_by.iter().filter(|name| !self.is_distance(name));
        let mut names = implicit.filter(|name| !self.is_computed(name)).chain(sort_by);
        match names.find(|name| self.scope.schema.position(name).is_none()) {
            Some(name) => invalid(format!("Property {} not loaded nor in schema", quote(name))),
            None => Ok(()),
        }
    }

    pub(super) fn load_rows(&mut self) -> Result<()> {
        let mut rows = std::mem::take(&mut self.matches.rows);
        self.bytes = 0;
        for row in &mut rows {
            self.load(row)?;
            row.fields.shrink_to_fit();
            self.bytes += row.bytes();
            self.check_size(self.bytes)?;
        }
        self.matches.rows = rows;
        Ok(())
    }

    fn load(&mut self, row: &mut Row) -> Result<()> {
        let request = self.request;
        for (_, cell) in &mut row.fields {
            if let Cell::Number(distance) = cell {
                // Redis reports 12 digits.
                *distance = format!("{distance:.11e}").parse().unwrap_or(*distance);
            }
        }
        let distances = Row { fields: row.fields.clone(), ..Row::default() };
        if request.is_aggregation() && request.has_scores {
            row.set(&SCORE.into(), Cell::Number(row.score));
        } else if !request.is_aggregation() && !request.loads_all {
            row.fields.clear();
        }
        let needs_key = request.loads_all || request.columns.iter().any(|column| !self.is_computed(&column.source));
        let stored = if needs_key { Some(self.reader.content(&row.name)?.ok_or(PageError::Missing)?) } else { None };
        let text = stored.as_ref().map(json_text).transpose()?.unwrap_or_default();
        let mut content = stored.as_ref().map(|stored| Content::new(stored, &text, self.scope.bytes_max));
        if let Some(content) = content.as_mut().filter(|_| request.loads_all) {
            row.fields.extend(
                content.all(request.has_arrays(b"$"))?.into_iter().filter(|(name, _)| distances.get(name).is_null()),
            );
        }
        let mut bytes = self.bytes;
        for Column { source, name, .. } in &request.columns {
            let cell = match &mut content {
                Some(content) if !self.is_computed(source) => self.read(content, source, name)?,
                _ if self.is_distance(source) => distances.get(source).clone(),
                _ if source == KEY => Cell::Text(row.name.clone()),
                _ => Cell::Number(row.score),
            };
            self.reader.source.spend(row.fields.len() + cell.bytes() / 8)?;
            bytes += cell.bytes();
            self.check_size(bytes)?;
            if !cell.is_null() {
                row.set(name, cell);
            }
        }
        Ok(())
    }

    fn read(&self, content: &mut Content, source: &[u8], name: &[u8]) -> Result<Cell> {
        let schema = self.scope.schema;
        let field = schema.position(source).map(|position| &schema.fields[position]);
        if field.is_none() && schema.kind == Kind::Json && !source.starts_with(b"$") {
            return Ok(Cell::Null);
        }
        let identifier = field.map_or(source, |field| &field.identifier);
        let is_number =
            self.request.is_aggregation() && field.is_some_and(|field| matches!(field.kind, FieldType::Numeric));
        if is_number && schema.kind == Kind::Json && self.request.computes_on(name) {
            return content.first_number(identifier);
        }
        let cell = content.get(identifier, self.request.has_arrays(name))?;
        Ok(is_number.then(|| cell.to_number()).flatten().map_or(cell, Cell::Number))
    }
}
