//! A recursive descent parser for paths. Its limits also bound the stack of a search.

use std::borrow::Cow;

use super::search::Pattern;
use super::{Budget, Comparison, Filter, Operand, Path, Segment, Selector};
use crate::{Error, Result, Value};

const BYTES_MAX: usize = 64 << 10;
const SEGMENTS_MAX: usize = 128;
/// For parentheses and negations.
const NESTING_MAX: usize = 64;
/// A filter counts as this many levels, because each may search the whole depth of a document.
const FILTER_NESTING: usize = 14;
const NOT_IN_NAMES: &str = ".[]()=!<>&|,'\"*?";

const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];

struct Parser<'a, 'b> {
    text: &'a str,
    rest: &'a str,
    nesting: usize,
    budget: &'b mut Budget,
}

impl<'a> Path<'a> {
    pub fn parse(text: &'a [u8], budget: &mut Budget) -> Result<Path<'a>> {
        if text.len() > BYTES_MAX {
            return Err(Error::Path(BYTES_MAX, "the path is too long"));
        }
        budget.spend(text.len())?;
        let text = str::from_utf8(text).map_err(|error| Error::Path(error.valid_up_to() + 1, "expected UTF-8"))?;
        let mut path = Path { text, segments: vec![] };
        let mut parser = Parser { text, rest: text, nesting: 0, budget };
        if text == "." || !path.is_legacy() {
            parser.rest = &text[1..];
        } else if !text.starts_with('.') {
            path.segments.push(parser.segment(false)?);
        }
        path.segments.extend(parser.segments()?);
        if parser.rest.is_empty() { Ok(path) } else { Err(parser.error("expected . or [")) }
    }
}

impl<'a> Parser<'a, '_> {
    fn error(&self, reason: &'static str) -> Error {
        Error::Path(self.text.len() - self.rest.len() + 1, reason)
    }

    fn peek(&mut self) -> Option<char> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.chars().next()
    }

    fn skip(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, matches: impl Fn(char) -> bool) -> &'a str {
        self.peek();
        let (taken, rest) = self.rest.split_at(self.rest.find(|next| !matches(next)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn separated<T>(&mut self, separator: &str, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.skip(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn nested<T>(&mut self, levels: usize, parse: fn(&mut Self) -> Result<T>) -> Result<T> {
        self.nesting += levels;
        if self.nesting > NESTING_MAX {
            return Err(self.error("the filter is nested too deeply"));
        }
        parse(self).inspect(|_| self.nesting -= levels)
    }

    fn segments(&mut self) -> Result<Vec<Segment<'a>>> {
        let mut segments = vec![];
        loop {
            let is_recursive = self.skip("..");
            if !is_recursive && !self.skip(".") && self.peek() != Some('[') {
                return Ok(segments);
            }
            if segments.len() == SEGMENTS_MAX {
                return Err(self.error("the path has too many segments"));
            }
            segments.push(self.segment(is_recursive)?);
        }
    }

    fn segment(&mut self, is_recursive: bool) -> Result<Segment<'a>> {
        let selectors = if self.skip("[") {
            let selectors = self.separated(",", Self::selector)?;
            self.skip("]").then_some(selectors).ok_or_else(|| self.error("expected ]"))?
        } else if self.skip("*") {
            vec![Selector::All]
        } else {
            match self.take_while(|next| next > ' ' && !NOT_IN_NAMES.contains(next)) {
                "" => return Err(self.error("expected a name")),
                name => vec![Selector::Name(name.into())],
            }
        };
        Ok(Segment { is_recursive, selectors })
    }

    fn selector(&mut self) -> Result<Selector<'a>> {
        if self.skip("*") {
            return Ok(Selector::All);
        }
        if self.skip("?") {
            return self.nested(FILTER_NESTING, Self::filter).map(Selector::Filter);
        }
        if let Some(quote @ ('"' | '\'')) = self.peek() {
            return self.string(quote).map(Selector::Name);
        }
        let start = self.integer()?;
        if !self.skip(":") {
            return start.map(Selector::Index).ok_or_else(|| self.error("expected an index or a name in quotes"));
        }
        let end = self.integer()?.unwrap_or(i64::MAX);
        match if self.skip(":") { self.integer()?.unwrap_or(1) } else { 1 } {
            step @ 1.. => Ok(Selector::Slice { start: start.unwrap_or(0), end, step: step as usize }),
            _ => Err(self.error("expected a positive step")),
        }
    }

    fn integer(&mut self) -> Result<Option<i64>> {
        match self.take_while(|next| next == '-' || next.is_ascii_digit()) {
            "" => Ok(None),
            digits => digits.parse().map(Some).map_err(|_| self.error("expected a 64-bit integer")),
        }
    }

    /// A backslash escapes only itself and the quote, so that a pattern can have `\d`.
    fn string(&mut self, quote: char) -> Result<Cow<'a, str>> {
        let mut text = String::new();
        let mut characters = self.rest[1..].chars();
        while let Some(next) = characters.next() {
            if next == quote {
                self.rest = characters.as_str();
                return Ok(text.into());
            }
            let is_escape = next == '\\' && characters.as_str().starts_with(['\\', quote]);
            text.extend(if is_escape { characters.next() } else { Some(next) });
        }
        Err(self.error("the string has no closing quote"))
    }

    fn filter(&mut self) -> Result<Filter<'a>> {
        self.separated("||", |parser| parser.separated("&&", Self::condition).map(Filter::All)).map(Filter::Any)
    }

    fn condition(&mut self) -> Result<Filter<'a>> {
        if self.skip("!") {
            return Ok(Filter::Not(self.nested(1, Self::condition)?.into()));
        }
        if self.skip("(") {
            let inner = self.nested(1, Self::filter)?;
            return self.skip(")").then_some(inner).ok_or_else(|| self.error("expected )"));
        }
        let left = self.operand()?;
        if self.skip("=~") {
            let pattern = self.operand()?;
            let compiled = match &pattern {
                Operand::Literal(Value::String(text)) => Some(Pattern::compile(text, self.budget)?),
                _ => None,
            };
            return Ok(Filter::Matches(left, pattern, compiled));
        }
        match COMPARISONS.into_iter().find(|(token, _)| self.skip(token)) {
            Some((_, comparison)) => Ok(Filter::Compare(left, comparison, self.operand()?)),
            None => Ok(Filter::Exists(left)),
        }
    }

    fn operand(&mut self) -> Result<Operand<'a>> {
        if self.skip("@") {
            return self.segments().map(Operand::Relative);
        }
        if self.skip("$") {
            return self.segments().map(Operand::Absolute);
        }
        if let Some(quote @ ('"' | '\'')) = self.peek() {
            return Ok(Operand::Literal(Value::String(self.string(quote)?)));
        }
        let word = self.take_while(|next| next.is_ascii_alphanumeric() || "+-.".contains(next));
        let keyword = ["true", "false", "null"].into_iter().find(|keyword| keyword.eq_ignore_ascii_case(word));
        let literal = serde_json::from_str(keyword.unwrap_or(word));
        literal.map(Operand::Literal).map_err(|_| self.error("expected @, $ or a literal"))
    }
}
