//! Adds the requested fields to the rows of a result.

use bytes::Bytes;
use kv_core::collection::{Kind, PageError};

use super::Search;
use super::columns::Origin;
use crate::content::{Content, json_text};
use crate::highlight::Formatter;
use crate::matches::{Cell, Row, SCORE_PROPERTY, round_for_reply};
use crate::request::Column;
use crate::schema::FieldType;
use crate::{Result, invalid, quote};

impl Search<'_> {
    /// The rows before `first` stay as they are.
    pub(super) fn load_rows(&mut self, first: usize) -> Result<()> {
        let mut rows = std::mem::take(&mut self.matches.rows);
        self.bytes = 0;
        for row in rows.iter_mut().skip(first) {
            self.load(row)?;
            row.fields.shrink_to_fit();
            self.bytes += row.bytes();
            self.check_size(self.bytes)?;
        }
        self.matches.rows = rows;
        Ok(())
    }

    /// The row must have the distances, and the columns from the record.
    pub(super) fn load(&mut self, row: &mut Row) -> Result<()> {
        let request = self.request;
        let columns = self.columns;
        if columns.is_in_record && !columns.loads_all && !request.has_scores && self.query.vectors.is_empty() {
            return Ok(());
        }
        let mut known = Row { fields: std::mem::take(&mut row.fields), ..Row::default() };
        for (name, cell) in &mut known.fields {
            if let Cell::Number(distance) = cell
                && self.query.is_distance(name)
            {
                *distance = round_for_reply(*distance);
                if request.is_aggregation() || columns.loads_all {
                    row.set(name, cell.clone());
                }
            }
        }
        if request.is_aggregation() && request.has_scores {
            row.set(&SCORE_PROPERTY.into(), Cell::Number(row.score));
        }
        let stored = match columns.needs_content() {
            true => Some(self.reader.content(&row.name)?.ok_or(PageError::Missing)?),
            false => None,
        };
        let text = stored.as_ref().map(json_text).transpose()?.unwrap_or_default();
        let mut content = stored.as_ref().map(|stored| Content::new(stored, &text, self.scope.bytes_max));
        if let Some(content) = content.as_mut().filter(|_| columns.loads_all) {
            for (name, cell) in content.all(request.has_arrays(b"$"))? {
                if !self.query.is_distance(&name) || known.get(&name).is_null() {
                    let cell = self.format(&name, &name, cell)?;
                    row.fields.push((name, cell));
                }
            }
        }
        let mut bytes = self.bytes;
        for (column, origin) in &columns.list {
            let cell = match (origin, &mut content) {
                (Origin::Name, _) => Cell::Text(row.name.clone()),
                (Origin::Score, _) => Cell::Number(row.score),
                (Origin::Distance, _) => known.get(&column.source).clone(),
                (Origin::Content(field), Some(content)) => {
                    let cell = self.read(content, column, *field)?;
                    self.format(&column.source, &column.name, cell)?
                }
                _ => known.get(&column.name).clone(),
            };
            self.reader.source.spend(row.fields.len() + cell.bytes() / 8)?;
            bytes += cell.bytes();
            self.check_size(bytes)?;
            if !cell.is_null() {
                row.set(&column.name, cell);
            } else if columns.loads_all && request.computes_on(&column.name) {
                // A step must get the same value whether or not the other fields are loaded.
                row.fields.retain(|(name, _)| *name != column.name);
            }
        }
        Ok(())
    }

    fn read(&self, content: &mut Content, column: &Column, field: Option<usize>) -> Result<Cell> {
        let schema = self.scope.schema;
        let field = field.map(|position| &schema.fields[position]);
        if field.is_none() && schema.kind == Kind::Json && !column.source.starts_with(b"$") {
            return Ok(Cell::Null);
        }
        let identifier = field.map_or(&column.source, |field| &field.identifier);
        if self.request.computes_on(&column.name) {
            return content.get_typed(identifier);
        }
        let cell = content.get(identifier, self.request.has_arrays(&column.name))?;
        let is_number = self.request.is_aggregation() && field.is_some_and(|field| field.kind == FieldType::Numeric);
        let number = if is_number { cell.to_number() } else { None };
        Ok(number.map_or(cell, Cell::Number))
    }

    pub(super) fn check_formats(&self) -> Result<()> {
        let request = self.request;
        let schema = self.scope.schema;
        if !request.has_formats() {
            return Ok(());
        }
        if schema.kind == Kind::Json && request.loads_all {
            return invalid("HIGHLIGHT and SUMMARIZE need RETURN with the text fields of a JSON document");
        }
        let highlighted = request.highlight.iter().flat_map(|highlight| &highlight.fields);
        let summarized = request.summarize.iter().flat_map(|summarize| &summarize.fields);
        for name in highlighted.chain(summarized) {
            if schema.resolve(name).is_none() && request.columns.iter().all(|column| column.name != name) {
                return invalid(format!("Property {} is not in schema", quote(name)));
            }
        }
        Ok(())
    }

    /// Applies `HIGHLIGHT` and `SUMMARIZE` to a value that is returned under this `name`.
    fn format(&mut self, source: &Bytes, name: &Bytes, cell: Cell) -> Result<Cell> {
        let schema = self.scope.schema;
        let Cell::Text(text) = &cell else { return Ok(cell) };
        if !self.request.has_formats() {
            return Ok(cell);
        }
        self.reader.source.spend(schema.fields.len())?;
        let position = schema.fields.iter().position(|field| {
            matches!(field.kind, FieldType::Text { .. }) && (field.name == source || field.identifier == source)
        });
        let Some(position) = position else { return Ok(cell) };
        let field = &schema.fields[position];
        let is_among = |names: &[Bytes]| {
            names.is_empty() || [name, &field.name, &field.identifier].into_iter().any(|own| names.contains(own))
        };
        let formatter = Formatter {
            schema,
            field: position,
            terms: &self.query.terms,
            highlight: self.request.highlight.as_ref().filter(|highlight| is_among(&highlight.fields)),
            summarize: self.request.summarize.as_ref().filter(|summarize| is_among(&summarize.fields)),
            bytes_max: self.scope.bytes_max,
        };
        if formatter.highlight.is_none() && formatter.summarize.is_none() {
            return Ok(cell);
        }
        formatter.format(text, &mut |units| self.reader.source.spend(units)).map(Cell::Text)
    }
}
