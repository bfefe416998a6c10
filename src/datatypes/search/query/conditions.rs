//! Parses the conditions on tags, numbers, points and vectors.

use bytes::Bytes;

use super::parser::Parser;
use super::scanner::{unescape, unescape_parameter};
use super::{Node, VectorClause};
use crate::arguments::{keyword, parse_count, parse_number, parse_weight};
use crate::document::{fold_case, normalize_tag};
use crate::geo::Circle;
use crate::schema::{FieldType, Flag};
use crate::text::{Pattern, PatternKind, starts_with_word};
use crate::{Result, invalid, quote, unsupported};

const VECTORS_MAX: usize = 64;
const OPERANDS_MAX: usize = 4;

impl Parser<'_> {
    fn wrong_type<T>(&self, field: usize, expected: &str) -> Result<T> {
        let field = &self.schema.fields[field];
        self.input.expected(&format!("a {expected} field, but {} is {}", quote(&field.name), field.kind.name()))
    }

    pub fn require_type(&self, field: usize, expected: &str) -> Result<()> {
        if self.schema.fields[field].kind.name() == expected { Ok(()) } else { self.wrong_type(field, expected) }
    }

    pub fn require_index_empty(&self, fields: &[usize]) -> Result<()> {
        if fields.iter().any(|field| self.schema.fields[*field].has(Flag::IndexEmpty)) {
            return Ok(());
        }
        invalid("Use `INDEXEMPTY` in field creation to search for an empty string")
    }

    pub fn missing(&mut self) -> Result<Node> {
        let field = self.field()?;
        self.input.require(")")?;
        if !self.schema.fields[field].has(Flag::IndexMissing) {
            return invalid("Use `INDEXMISSING` in field creation to search with `ismissing`");
        }
        Ok(Node::Missing(field))
    }

    /// `None` if a condition on text follows.
    pub fn structured_condition(&mut self, field: usize) -> Result<Option<Node>> {
        if self.input.eat_pair(":", "{") {
            return self.tags(field).map(Some);
        }
        // A field of text may also have a pattern that starts with a star.
        if !matches!(self.schema.fields[field].kind, FieldType::Text { .. }) && self.input.eat_pair(":", "*") {
            if starts_with_word(self.input.rest) {
                return self.wrong_type(field, "TEXT");
            }
            return Ok(Some(Node::Present(field)));
        }
        if self.input.eat_pair(":", "[") {
            return self.brackets(field).map(Some);
        }
        let operator = ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|operator| self.input.eat(operator));
        let Some(operator) = operator else { return Ok(None) };
        let bound = [if operator.len() == 1 { &b"("[..] } else { b"" }, &self.operand()?].concat();
        Ok(Some(match operator {
            "==" => self.range(field, &[bound])?,
            "!=" => Node::Not(self.range(field, &[bound])?.into()),
            ">" | ">=" => self.range(field, &[bound, "inf".into()])?,
            _ => self.range(field, &["-inf".into(), bound])?,
        }))
    }

    fn tags(&mut self, position: usize) -> Result<Node> {
        self.require_type(position, "TAG")?;
        let field = &self.schema.fields[position];
        let mut whole = vec![];
        let mut patterns = vec![];
        loop {
            self.count_condition()?;
            let pattern = self.tag_pattern()?;
            if pattern.kind != PatternKind::Exact {
                patterns.push(Pattern { text: fold_case(field, &pattern.text), ..pattern });
            } else if whole.push_mut(normalize_tag(field, &pattern.text)).is_empty() {
                self.require_index_empty(&[position])?;
            }
            if !self.input.eat("|") {
                whole.sort_unstable();
                return self.input.require("}").map(|()| Node::Tags(position, whole, patterns));
            }
        }
    }

    fn tag_pattern(&mut self) -> Result<Pattern> {
        self.input.peek();
        if let Some(text) = self.wildcard()? {
            return Ok(Pattern { text: text.into(), kind: PatternKind::Wildcard });
        }
        let has_leading = self.input.eat("*");
        let text = self.tag()?;
        Ok(Pattern::with_stars(text, has_leading, self.input.eat("*")))
    }

    fn tag(&mut self) -> Result<Vec<u8>> {
        if let Some(value) = self.parameter()? {
            return Ok(unescape_parameter(value));
        }
        if let Some(text) = self.input.quoted() {
            return Ok(unescape(text));
        }
        let rest = self.input.rest;
        let mut at = 0;
        let mut end = 0;
        while let Some(byte) = rest.get(at).filter(|byte| !b"{}|*".contains(byte)) {
            at = rest.len().min(at + 1 + usize::from(*byte == b'\\'));
            if !byte.is_ascii_whitespace() {
                end = at;
            }
        }
        self.input.rest = &rest[end..];
        if end == 0 { self.input.expected("a tag") } else { Ok(unescape(&rest[..end])) }
    }

    fn brackets(&mut self, field: usize) -> Result<Node> {
        if self.input.eat("VECTOR_RANGE") {
            let Some(radius) = parse_number(self.value()?) else { return self.input.expected("a radius") };
            let clause = self.vector(field)?;
            self.input.require("]")?;
            return Ok(Node::Near(clause, self.query.vectors[clause].kind.round(radius)));
        }
        if let Some(name) = ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].iter().find(|name| self.input.eat(name)) {
            return unsupported("the GEOSHAPE condition", name.as_bytes());
        }
        let mut operands = vec![];
        while operands.len() < OPERANDS_MAX && self.input.peek() != Some(b']') {
            operands.push(self.operand()?);
            self.input.eat(",");
        }
        self.input.require("]")?;
        self.range(field, &operands)
    }

    fn operand(&mut self) -> Result<Vec<u8>> {
        let exclusive = if self.input.eat("(") { "(" } else { "" };
        let is_negated = !self.input.eat("+") && self.input.eat("-");
        let value = self.value()?;
        match parse_number(value) {
            Some(number) => Ok(format!("{exclusive}{:?}", if is_negated { -number } else { number }).into()),
            None if !is_negated && exclusive.is_empty() && !value.starts_with(b"(") => Ok(value.into()),
            None => self.input.expected("a number"),
        }
    }

    /// A range of numbers, or a circle.
    pub fn range(&self, field: usize, operands: &[Vec<u8>]) -> Result<Node> {
        let bound = |text: &[u8], inwards: fn(f64) -> f64| match text.strip_prefix(b"(") {
            Some(text) => parse_number(text).map(inwards),
            None => parse_number(text),
        };
        let node = match operands {
            [low @ high] | [low, high] => {
                self.require_type(field, "NUMERIC")?;
                let bounds = bound(low, f64::next_up).zip(bound(high, f64::next_down));
                // No number lies beyond an infinity, which `next_up` and `next_down` return unchanged.
                let excludes = |text: &[u8], limit| text.strip_prefix(b"(").and_then(parse_number) == Some(limit);
                let is_empty = excludes(low, f64::INFINITY) || excludes(high, f64::NEG_INFINITY);
                bounds.map(|(low, high)| if is_empty { Node::NOTHING } else { Node::Range(field, low..=high) })
            }
            [longitude, latitude, radius, unit] => {
                self.require_type(field, "GEO")?;
                Circle::parse([longitude, latitude, radius, unit]).map(|circle| Node::Circle(field, circle))
            }
            _ => None,
        };
        match node {
            Some(_) if self.schema.fields[field].has(Flag::NoIndex) => Ok(Node::NOTHING),
            Some(node) => Ok(node),
            None => self.input.expected("[minimum maximum] or [longitude latitude radius m|km|mi|ft] before this"),
        }
    }

    fn vector(&mut self, field: usize) -> Result<usize> {
        let FieldType::Vector(kind) = &self.schema.fields[field].kind else { return self.wrong_type(field, "VECTOR") };
        self.input.peek();
        let Some(blob) = self.parameter()? else { return self.input.expected("a parameter with the vector") };
        if self.query.vectors.len() == VECTORS_MAX {
            return invalid(format!("a query is limited to {VECTORS_MAX} vectors"));
        }
        let packed = kind.pack_blob(blob)?;
        self.query.vectors.push(VectorClause { field, kind, packed, alias: None, ef_runtime: None });
        Ok(self.query.vectors.len() - 1)
    }

    pub fn nearest(&mut self) -> Result<()> {
        self.input.require("KNN")?;
        let Some(count) = parse_count(self.value()?) else { return self.input.expected("the number of neighbours") };
        let field = self.field()?;
        let clause = self.vector(field)?;
        self.query.nearest = Some(count);
        self.vector_option(clause, "AS", &[b"__", &self.schema.fields[field].name[..], b"_score"].concat())?;
        while !self.input.eat("]") {
            let name = keyword(&self.input.word()?);
            let value = self.value()?;
            self.vector_option(clause, &name, value)?;
        }
        self.attributes(Some(clause))?.weight.map_or(Ok(()), |_| unsupported("for KNN, the attribute", b"WEIGHT"))
    }

    pub fn vector_option(&mut self, clause: usize, name: &str, value: &[u8]) -> Result<()> {
        let is_valid = match name {
            "AS" | "YIELD_DISTANCE_AS" => {
                self.query.vectors[clause].alias = Some(Bytes::copy_from_slice(value));
                true
            }
            "EF_RUNTIME" => {
                self.query.vectors[clause].ef_runtime = parse_count(value);
                self.query.vectors[clause].ef_runtime.is_some()
            }
            // These tune parts of Redis's search that this one does not have.
            "BATCH_SIZE" => parse_count(value).is_some(),
            "EPSILON" | "SHARD_K_RATIO" => parse_weight(value).is_some(),
            "HYBRID_POLICY" => matches!(&*keyword(value), "BATCHES" | "ADHOC_BF"),
            _ => return unsupported("the vector option", name.as_bytes()),
        };
        if is_valid { Ok(()) } else { invalid(format!("Invalid value {} for {name}", quote(value))) }
    }
}
