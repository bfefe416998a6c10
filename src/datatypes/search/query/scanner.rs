//! The tokens of queries and expressions.

use crate::text::take_word;
use crate::{Result, invalid, quote};

const DEPTH_MAX: usize = 128;
const CONTEXT_BYTES: usize = 20;

#[derive(Clone, Copy)]
pub struct Scanner<'a> {
    pub rest: &'a [u8],
    length: usize,
    pub depth: usize,
}

impl<'a> Scanner<'a> {
    pub fn new(text: &'a [u8]) -> Scanner<'a> {
        Scanner { rest: text, length: text.len(), depth: 0 }
    }

    pub fn expected<T>(&self, what: &str) -> Result<T> {
        let offset = self.length - self.rest.len();
        let near = quote(&self.rest[..self.rest.len().min(CONTEXT_BYTES)]);
        invalid(format!("Syntax error at offset {offset} near {near}: expected {what}"))
    }

    pub fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { self.expected(&format!("at most {DEPTH_MAX} levels of nesting")) } else { Ok(()) }
    }

    /// Skips white space.
    pub fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    pub fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.eat_adjacent(token)
    }

    pub fn eat_adjacent(&mut self, token: &str) -> bool {
        let is_next = self.rest.get(..token.len()).is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        is_next && self.rest.split_off(..token.len()).is_some()
    }

    /// Consumes both tokens or neither.
    pub fn eat_pair(&mut self, first: &str, second: &str) -> bool {
        self.peek();
        let mut ahead = *self;
        let is_next = ahead.eat(first) && ahead.eat(second);
        if is_next {
            *self = ahead;
        }
        is_next
    }

    pub fn require(&mut self, token: &str) -> Result<()> {
        if self.eat(token) { Ok(()) } else { self.expected(&quote(token.as_bytes())) }
    }

    pub fn word(&mut self) -> Result<Vec<u8>> {
        let word = take_word(&mut self.rest);
        if word.is_empty() { self.expected("a word") } else { Ok(word) }
    }

    pub fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let length = self.rest.iter().take_while(|byte| accepts(**byte)).count();
        self.rest.split_off(..length).unwrap_or_default()
    }

    /// The text between two equal quotes, with its backslashes.
    pub fn quoted(&mut self) -> Option<&'a [u8]> {
        let quote = self.peek().filter(|byte| matches!(byte, b'"' | b'\''))?;
        let mut end = 1;
        while *self.rest.get(end)? != quote {
            end += 1 + usize::from(self.rest[end] == b'\\');
        }
        Some(&self.rest.split_off(..=end)?[1..end])
    }
}

/// A backslash before an ASCII letter or digit stands for itself.
pub fn unescape(text: &[u8]) -> Vec<u8> {
    remove_backslashes(text, |next| !next.is_ascii_alphanumeric())
}

/// A parameter is often a value that was not escaped at all, so it loses only the backslashes that Redis removes.
pub fn unescape_parameter(text: &[u8]) -> Vec<u8> {
    remove_backslashes(text, |next| next.is_ascii_punctuation() || next.is_ascii_whitespace())
}

fn remove_backslashes(mut text: &[u8], is_escapable: fn(u8) -> bool) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let at = usize::from(matches!(text, [b'\\', next, ..] if is_escapable(*next)));
        plain.push(text[at]);
        text = &text[at + 1..];
    }
    plain
}
