//! A parsed query. Its fields are positions in the schema, and its parameters have been replaced by their values.

mod attributes;
mod conditions;
mod parser;
pub mod scanner;

use std::ops::RangeInclusive;
use std::rc::Rc;

use bytes::Bytes;
pub use parser::parse;

use crate::geo::Circle;
use crate::text::Pattern;
use crate::vector::VectorType;

pub struct Query<'a> {
    pub root: Node,
    pub terms: Vec<Term>,
    pub vectors: Vec<VectorClause<'a>>,
    /// The count of a `KNN` clause, which is the last of `vectors`.
    pub nearest: Option<usize>,
}

pub enum Node {
    /// Without children, it matches every document.
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Only adds to the score.
    Optional(Box<Node>),
    Weighted(Box<Node>, f64),
    /// An intersection whose words must be close to each other.
    Close(Box<Node>, Proximity),
    /// One of [`Query::terms`], or a phrase of several.
    Words(std::ops::Range<usize>),
    /// The first list has the whole tags, in order.
    Tags(usize, Vec<Vec<u8>>, Vec<Pattern>),
    Range(usize, RangeInclusive<f64>),
    Circle(usize, Circle),
    Missing(usize),
    Present(usize),
    /// One of [`Query::vectors`], and a radius.
    Near(usize, f64),
}

impl Node {
    pub const EVERYTHING: Node = Node::And(vec![]);
    pub const NOTHING: Node = Node::Or(vec![]);
}

pub struct Term {
    pub pattern: Pattern,
    pub fields: Rc<[usize]>,
    pub is_negated: bool,
    /// Those that a matching word covers: two for a pair of Chinese characters, and otherwise one.
    pub positions: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Proximity {
    /// The number of other words that may be in between.
    pub slop: Option<usize>,
    pub is_ordered: bool,
}

pub struct VectorClause<'a> {
    pub field: usize,
    pub kind: &'a VectorType,
    pub packed: Vec<u8>,
    /// The name of the distance in the results.
    pub alias: Option<Bytes>,
    pub ef_runtime: Option<usize>,
}
