//! Parses the operators and the words of a query. A part that has only stop words yields `None`, and is left out.
//!
//! In dialect 1, adjacent words form one operand, `|` binds more tightly than a space, and `'` is no quote.

use std::collections::BTreeSet;
use std::rc::Rc;

use kv_core::allowance;

use super::scanner::{Scanner, unescape, unescape_parameter};
use super::{Node, Query, Term};
use crate::request::Request;
use crate::schema::{FieldType, Flag, Schema};
use crate::text::{EMPTY_WORD, NATURAL_WORD_BYTES_MAX, Pattern, PatternKind, chinese, lowercase, starts_with_word};
use crate::{Result, invalid, quote};

/// Every node counts, except a union or an intersection of several others. There are fewer of those.
const CONDITIONS_MAX: usize = 32_768;
/// The work units of parsing an operand, which may be a stop word, besides its fields.
const OPERAND_COST: usize = 32;
/// Each use of a parameter counts.
const PARAMETER_BYTES_MAX: usize = 4 << 20;
const FUZZY_DISTANCE_MAX: usize = 3;
const WILDCARD_BYTES_MAX: usize = 256;

pub(super) struct Parser<'a> {
    pub input: Scanner<'a>,
    pub schema: &'a Schema,
    pub query: Query<'a>,
    pub request: &'a Request,
    /// The text fields that a word is looked for in.
    scope: Rc<[usize]>,
    /// Whether the query has named them, rather than `INFIELDS`.
    is_in_field: bool,
    is_negated: bool,
    parameter_bytes: usize,
    conditions: usize,
}

pub fn parse<'a>(request: &'a Request, schema: &'a Schema) -> Result<Query<'a>> {
    allowance::spend(4 * (request.query.len() + request.vector_clause.len()))?;
    let language = schema.analyzer.language();
    if request.language.as_ref().is_some_and(|other| !other.eq_ignore_ascii_case(language.as_bytes())) {
        return invalid(format!("a LANGUAGE other than the index's, which is {language}, is not supported"));
    }
    let scope = match &request.text_fields[..] {
        [] => (0..schema.fields.len()).filter(|at| matches!(schema.fields[*at].kind, FieldType::Text { .. })).collect(),
        names => {
            let distinct = names.iter().map(|name| schema.find(name)).collect::<Result<BTreeSet<_>>>()?;
            distinct.into_iter().collect()
        }
    };
    let query = Query { root: Node::NOTHING, terms: vec![], vectors: vec![], nearest: None };
    let mut parser = Parser {
        input: Scanner::new(&request.query),
        schema,
        query,
        request,
        scope,
        is_in_field: false,
        is_negated: false,
        parameter_bytes: 0,
        conditions: 0,
    };
    let root = if parser.peek().is_some() { parser.expression()? } else { None };
    let mut all = vec![root.unwrap_or(Node::NOTHING).with_default_proximity(request.proximity)];
    // The clause is scanned separately, so that no parenthesis or operator of the query can apply to it.
    if !request.vector_clause.is_empty() {
        parser.require_end()?;
        parser.input = Scanner::new(&request.vector_clause);
        if parser.input.peek() == Some(b'@') {
            all.extend(parser.unary()?);
        }
    }
    if parser.input.eat_pair("=>", "[") {
        parser.nearest()?;
    }
    parser.require_end()?;
    for filter in &request.filters {
        parser.count_condition()?;
        let operands = Vec::from_iter(filter[1..].iter().map(|word| word.to_vec()));
        all.push(parser.range(schema.find(&filter[0])?, &operands)?);
    }
    Ok(Query { root: combine(all, Node::And).unwrap_or(Node::NOTHING), ..parser.query })
}

fn combine(mut nodes: Vec<Node>, operator: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(operator(nodes)) } else { nodes.pop() }
}

type Operand<'a> = fn(&mut Parser<'a>) -> Result<Option<Node>>;

impl<'a> Parser<'a> {
    /// Skips the punctuation that only separates words.
    fn peek(&mut self) -> Option<u8> {
        let is_apostrophe = |byte| byte == b'\'' && self.request.dialect == 1;
        self.input.take_while(|byte| byte.is_ascii_control() || b" ,.!?/&#^+`".contains(&byte) || is_apostrophe(byte));
        self.input.peek()
    }

    fn require_end(&mut self) -> Result<()> {
        if self.peek().is_some() { self.input.expected("the end of the query") } else { Ok(()) }
    }

    pub fn count_condition(&mut self) -> Result<()> {
        self.conditions += 1;
        if self.conditions > CONDITIONS_MAX {
            return invalid(format!("a query is limited to {CONDITIONS_MAX} conditions and operators; split it"));
        }
        Ok(())
    }

    /// The value of the parameter that follows, if one does.
    pub fn parameter(&mut self) -> Result<Option<&'a [u8]>> {
        if !self.input.eat_adjacent("$") {
            return Ok(None);
        }
        let name = self.input.word()?;
        let Some(value) = self.request.parameters.get(&name[..]) else {
            return invalid(format!("No such parameter {}", quote(&name)));
        };
        allowance::spend(value.len() / 4)?;
        self.parameter_bytes += value.len();
        if self.parameter_bytes > PARAMETER_BYTES_MAX {
            return invalid(format!("the parameters of a query are limited to {PARAMETER_BYTES_MAX} bytes"));
        }
        Ok(Some(value))
    }

    /// A number, a name or a parameter.
    pub fn value(&mut self) -> Result<&'a [u8]> {
        self.input.peek();
        if let Some(value) = self.parameter()? {
            return Ok(value);
        }
        let value = self.input.take_while(|byte| !byte.is_ascii_whitespace() && !b"()[]{};,|=".contains(&byte));
        if value.is_empty() { self.input.expected("a value") } else { Ok(value) }
    }

    pub fn field(&mut self) -> Result<usize> {
        self.input.require("@")?;
        self.schema.find(&self.input.word()?)
    }

    fn expression(&mut self) -> Result<Option<Node>> {
        match self.request.dialect {
            1 => self.intersection(|parser| parser.union(Parser::unary)),
            _ => self.union(|parser| parser.intersection(Parser::unary)),
        }
    }

    fn union(&mut self, operand: Operand<'a>) -> Result<Option<Node>> {
        let mut nodes = Vec::from_iter(operand(self)?);
        while self.peek().is_some() && self.input.eat("|") {
            nodes.extend(operand(self)?);
        }
        Ok(combine(nodes, Node::Or))
    }

    fn intersection(&mut self, operand: Operand<'a>) -> Result<Option<Node>> {
        let mut nodes = Vec::from_iter(operand(self)?);
        while !matches!(self.peek(), None | Some(b')' | b'|' | b'=')) {
            nodes.extend(operand(self)?);
        }
        Ok(combine(nodes, Node::And))
    }

    fn unary(&mut self) -> Result<Option<Node>> {
        allowance::spend_time(OPERAND_COST)?;
        self.input.descend()?;
        self.peek();
        let mut node = if self.input.eat("-") {
            self.count_condition()?;
            self.is_negated = !self.is_negated;
            let node = self.unary()?;
            self.is_negated = !self.is_negated;
            node.map(|node| Node::Not(node.into()))
        } else if self.input.eat("~") {
            self.count_condition()?;
            self.unary()?.map(|node| Node::Optional(node.into()))
        } else if self.input.eat("(") {
            let node = self.expression()?;
            self.input.require(")")?;
            node
        } else if self.input.peek() == Some(b'@') {
            self.field_condition()?
        } else {
            self.text()?
        };
        node = self.apply_attributes(node)?;
        self.input.depth -= 1;
        Ok(node)
    }

    fn field_condition(&mut self) -> Result<Option<Node>> {
        let mut fields = vec![self.field()?];
        while fields.len() < self.schema.fields.len() && self.input.eat_adjacent("|") {
            fields.push(self.schema.find(&self.input.word()?)?);
        }
        allowance::spend_time(fields.len() * self.schema.fields.len() / 8)?;
        if let [field] = fields[..]
            && let Some(node) = self.structured_condition(field)?
        {
            return self.count_condition().map(|()| Some(node));
        }
        self.input.require(":")?;
        fields.iter().try_for_each(|field| self.require_type(*field, "TEXT"))?;
        fields.retain(|field| self.scope.contains(field));
        let outer = std::mem::replace(&mut self.scope, fields.into());
        let was_in_field = std::mem::replace(&mut self.is_in_field, true);
        let mut nodes = Vec::from_iter(self.unary()?);
        while self.request.dialect == 1
            && self.input.rest.strip_prefix(b"|").is_some_and(|rest| starts_with_word(rest.trim_ascii_start()))
        {
            self.input.require("|")?;
            nodes.extend(self.unary()?);
        }
        self.scope = outer;
        self.is_in_field = was_in_field;
        Ok(combine(nodes, Node::Or))
    }

    fn text(&mut self) -> Result<Option<Node>> {
        if self.input.eat_pair("ismissing", "(") {
            self.count_condition()?;
            return self.missing().map(Some);
        }
        if self.request.dialect > 1
            && let Some(text) = self.wildcard()?
        {
            return self.add_word(Pattern { text: lowercase(text), kind: PatternKind::Wildcard });
        }
        let mut ahead = self.input;
        let has_leading = ahead.eat_adjacent("*");
        if matches!(ahead.rest, [b'"' | b'\'', ..])
            && let Some(text) = ahead.quoted()
        {
            self.input = ahead;
            let has_trailing = self.input.eat_adjacent("*");
            if has_leading || has_trailing {
                return self.add_word(Pattern::with_stars(lowercase(&unescape(text)), has_leading, has_trailing));
            }
            return self.phrase(text);
        }
        let mut nodes = Vec::from_iter(self.term()?);
        // Punctuation within a word separates it as it does in a document.
        while matches!(self.input.rest, [b'\'' | b'.', rest @ ..] if starts_with_word(rest))
            || self.request.dialect == 1
                && (matches!(self.peek(), Some(b'*' | b'%' | b'$')) || starts_with_word(self.input.rest))
                && !self.input.rest.starts_with(b"ismissing(")
        {
            self.input.take_while(|byte| matches!(byte, b'\'' | b'.'));
            nodes.extend(self.term()?);
        }
        Ok(combine(nodes, Node::And))
    }

    fn phrase(&mut self, text: &[u8]) -> Result<Option<Node>> {
        if text.is_empty() {
            self.require_index_empty(&self.scope)?;
            return self.add_term(Pattern { text: EMPTY_WORD.into(), kind: PatternKind::Exact });
        }
        let first = self.query.terms.len();
        for pattern in self.schema.analyzer.phrase(text) {
            self.add_term(pattern)?;
        }
        Ok((self.query.terms.len() > first).then_some(Node::Words(first..self.query.terms.len())))
    }

    fn term(&mut self) -> Result<Option<Node>> {
        allowance::spend_time(OPERAND_COST)?;
        let distance = self.input.take_while(|byte| byte == b'%').len();
        let has_leading = distance == 0 && self.input.eat_adjacent("*");
        let word = match self.parameter()? {
            Some([]) if distance == 0 && !has_leading => return self.phrase(b""),
            Some(value) => unescape_parameter(value),
            None if has_leading && !starts_with_word(self.input.rest) => {
                self.input.eat_adjacent("*");
                return self.any_value().map(Some);
            }
            None => self.input.word()?,
        };
        let has_trailing = distance == 0 && self.input.eat_adjacent("*");
        let mut pattern = Pattern::with_stars(lowercase(&word), has_leading, has_trailing);
        if distance > FUZZY_DISTANCE_MAX || distance > 0 && word.len() > NATURAL_WORD_BYTES_MAX {
            return self.input.expected(&format!("up to three `%` around at most {NATURAL_WORD_BYTES_MAX} bytes"));
        } else if distance > 0 {
            self.input.require(&"%".repeat(distance))?;
            pattern.kind = PatternKind::Fuzzy(distance);
        } else if pattern.kind == PatternKind::Exact {
            if self.schema.analyzer.is_stop_word(&pattern.text) {
                return Ok(None);
            }
            let has_stems = self.scope.iter().any(|field| !self.schema.fields[*field].has(Flag::NoStem));
            if has_stems && !self.request.is_verbatim && pattern.text.len() <= NATURAL_WORD_BYTES_MAX {
                pattern.kind = PatternKind::Stem(self.schema.analyzer.stem(&pattern.text));
            }
        }
        self.add_word(pattern)
    }

    /// A star by itself.
    fn any_value(&mut self) -> Result<Node> {
        self.count_condition()?;
        if !self.is_in_field {
            return Ok(Node::EVERYTHING);
        }
        for _ in 1..self.scope.len() {
            self.count_condition()?;
        }
        Ok(Node::Or(self.scope.iter().copied().map(Node::Present).collect()))
    }

    /// The pattern of a `w'…'` that follows, with its backslashes.
    pub fn wildcard(&mut self) -> Result<Option<&'a [u8]>> {
        if !self.input.rest.starts_with(b"w'") {
            return Ok(None);
        }
        self.input.eat_adjacent("w");
        let Some(mut text) = self.input.quoted() else { return self.input.expected("a closing `'`") };
        let mut inner = Scanner::new(text);
        if text.starts_with(b"$") {
            std::mem::swap(&mut self.input, &mut inner);
            text = self.parameter()?.unwrap_or_default();
            std::mem::swap(&mut self.input, &mut inner);
            if !inner.rest.is_empty() {
                return self.input.expected("only a parameter between the quotes before this");
            }
        }
        if text.len() > WILDCARD_BYTES_MAX {
            return invalid(format!("a wildcard pattern is limited to {WILDCARD_BYTES_MAX} bytes"));
        }
        Ok(Some(text))
    }

    fn add_word(&mut self, pattern: Pattern) -> Result<Option<Node>> {
        if !self.schema.analyzer.is_chinese() || !chinese::needs_splitting(&pattern.text) {
            return self.add_term(pattern);
        }
        match pattern.kind {
            PatternKind::Fuzzy(_) | PatternKind::Wildcard => {
                invalid("fuzzy and wildcard patterns do not support Chinese text; any part of it matches by itself")
            }
            // A phrase of Chinese words matches any part of a text, so it also serves for prefixes and suffixes.
            _ => self.phrase(&pattern.text),
        }
    }

    fn add_term(&mut self, pattern: Pattern) -> Result<Option<Node>> {
        self.count_condition()?;
        let position = self.query.terms.len();
        let is_pair = self.schema.analyzer.is_chinese() && chinese::is_pair(&pattern.text);
        let positions = 1 + usize::from(is_pair);
        self.query.terms.push(Term { pattern, fields: self.scope.clone(), is_negated: self.is_negated, positions });
        Ok(Some(Node::Words(position..position + 1)))
    }
}
