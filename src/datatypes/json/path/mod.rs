//! Paths in both dialects of RedisJSON. They share a grammar, and differ in their start and in the commands' replies.

mod parser;
mod search;

use std::borrow::Cow;

pub use search::Budget;
use search::Pattern;
pub(crate) use search::locate;

use crate::Value;

pub struct Path<'a> {
    text: &'a str,
    pub(crate) segments: Vec<Segment<'a>>,
}

pub(crate) struct Segment<'a> {
    /// Whether the selectors also apply to all descendants.
    pub is_recursive: bool,
    pub selectors: Vec<Selector<'a>>,
}

pub(crate) enum Selector<'a> {
    Name(Cow<'a, str>),
    Index(i64),
    Slice { start: i64, end: i64, step: usize },
    All,
    Filter(Filter<'a>),
}

pub(crate) enum Filter<'a> {
    Any(Vec<Filter<'a>>),
    All(Vec<Filter<'a>>),
    Not(Box<Filter<'a>>),
    Exists(Operand<'a>),
    Compare(Operand<'a>, Comparison, Operand<'a>),
    /// A literal pattern is compiled once.
    Matches(Operand<'a>, Operand<'a>, Option<Pattern>),
}

pub(crate) enum Operand<'a> {
    Literal(Value<'a>),
    Relative(Vec<Segment<'a>>),
    Absolute(Vec<Segment<'a>>),
}

#[derive(Clone, Copy)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// A command replies one result for a legacy path, and an array of results otherwise.
pub fn is_legacy(path: &[u8]) -> bool {
    !matches!(path, b"$" | [b'$', b'.' | b'[', ..])
}

impl<'a> Path<'a> {
    pub fn text(&self) -> &'a str {
        self.text
    }

    pub fn is_legacy(&self) -> bool {
        is_legacy(self.text.as_bytes())
    }

    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// The same path with a leading `$`, as errors name it.
    pub fn absolute(&self) -> String {
        match self.text {
            _ if self.is_root() => "$".into(),
            text if self.is_legacy() => format!("$.{}", text.strip_prefix('.').unwrap_or(text)),
            text => text.into(),
        }
    }
}

impl Segment<'_> {
    /// Whether it has at most one match.
    pub fn is_singular(&self) -> bool {
        !self.is_recursive && matches!(self.selectors[..], [Selector::Name(_) | Selector::Index(_)])
    }
}
