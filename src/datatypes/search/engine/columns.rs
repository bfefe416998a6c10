//! Decides where each requested field of a row comes from. A value in the document's record saves a read of its key.

use bytes::Bytes;
use kv_core::collection::Kind;

use super::Scope;
use crate::matches::{KEY_PROPERTY, SCORE_PROPERTY};
use crate::query::Query;
use crate::request::{Column, Request};
use crate::schema::{FieldType, Flag, Schema};
use crate::{Result, invalid, quote};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Name,
    Score,
    Distance,
    /// The position of a field in the record.
    Record(usize),
    /// Likewise, for a list of all its tags.
    Tags(usize),
    /// The key's value, with the field of the schema if there is one.
    Content(Option<usize>),
}

#[derive(Default)]
pub struct Columns<'a> {
    pub list: Vec<(&'a Column, Origin)>,
    pub loads_all: bool,
    /// Whether all of `list` is from the record.
    pub is_in_record: bool,
}

impl Query<'_> {
    pub(super) fn is_distance(&self, name: &[u8]) -> bool {
        self.vectors.iter().any(|clause| clause.alias.as_deref() == Some(name))
    }
}

impl<'a> Columns<'a> {
    /// With `only_inputs`, the columns that no step uses are left out.
    pub fn new(request: &'a Request, query: &Query, scope: Scope, only_inputs: bool) -> Result<Columns<'a>> {
        let schema = scope.schema;
        if let Some(name) = request.sort_by.as_ref().filter(|name| !query.is_distance(name)) {
            require_field(schema, name)?;
        }
        let mut list = vec![];
        for column in &request.columns {
            let origin = origin(column, request, query, scope)?;
            if !only_inputs || request.computes_on(&column.name) {
                list.push((column, origin));
            }
        }
        let loads_all = request.loads_all && !only_inputs;
        let is_in_record = list.iter().all(|(_, origin)| matches!(origin, Origin::Record(_) | Origin::Tags(_)));
        Ok(Columns { list, loads_all, is_in_record })
    }

    pub fn needs_record(&self) -> bool {
        self.list.iter().any(|(_, origin)| matches!(origin, Origin::Record(_) | Origin::Tags(_)))
    }

    pub fn needs_content(&self) -> bool {
        self.loads_all || self.list.iter().any(|(_, origin)| matches!(origin, Origin::Content(_)))
    }
}

fn require_field(schema: &Schema, name: &Bytes) -> Result<usize> {
    schema.position(name).map_or_else(|| invalid(format!("Property {} not loaded nor in schema", quote(name))), Ok)
}

fn origin(column: &Column, request: &Request, query: &Query, scope: Scope) -> Result<Origin> {
    let schema = scope.schema;
    let source = &column.source;
    if request.lists_tags {
        let position = schema.position(source).filter(|at| matches!(schema.fields[*at].kind, FieldType::Tag { .. }));
        return position
            .map_or_else(|| invalid(format!("{} is not a tag field", quote(source))), |at| Ok(Origin::Tags(at)));
    } else if query.is_distance(source) {
        return Ok(Origin::Distance);
    } else if source == KEY_PROPERTY {
        return Ok(Origin::Name);
    } else if source == SCORE_PROPERTY && request.has_scores {
        return Ok(Origin::Score);
    } else if column.is_implicit {
        require_field(schema, source)?;
    }
    if !request.computes_on(&column.name) {
        return Ok(Origin::Content(schema.position(source)));
    }
    let Some(position) = schema.resolve(source) else { return Ok(Origin::Content(None)) };
    let field = &schema.fields[position];
    let is_in_record = match field.kind {
        FieldType::Numeric => true,
        FieldType::Vector(_) => false,
        // As in Redis, a step gets the normalized value of a sortable field, unless `LOAD` names the field.
        _ if column.is_implicit && field.has(Flag::Sortable) => true,
        _ => schema.kind == Kind::Hash && !schema.sorts_in_lower_case(field),
    };
    Ok(if is_in_record { Origin::Record(position) } else { Origin::Content(Some(position)) })
}
