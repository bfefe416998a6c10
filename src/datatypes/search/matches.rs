//! The result of a search in one shard or in several. Nodes exchange these types.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::arguments::parse_number;

pub type Fields = Vec<(Bytes, Cell)>;

pub(crate) const KEY_PROPERTY: &str = "__key";
pub(crate) const SCORE_PROPERTY: &str = "__score";

/// Redis reports 12 digits of a fraction. Whole numbers keep all theirs.
pub(crate) fn round_for_reply(number: f64) -> f64 {
    if number.fract() == 0.0 || number.abs() >= 1e12 {
        return number;
    }
    format!("{number:.11e}").parse().unwrap_or(number)
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum Cell {
    Number(f64),
    Text(Bytes),
    List(Vec<Cell>),
    #[default]
    Null,
}

impl Cell {
    pub(crate) fn text(text: &[u8]) -> Cell {
        Cell::Text(Bytes::copy_from_slice(text))
    }

    pub(crate) fn to_number(&self) -> Option<f64> {
        match self {
            Cell::Number(number) => Some(*number),
            Cell::Text(text) => parse_number(text),
            _ => None,
        }
    }

    pub fn to_text(&self) -> Option<Bytes> {
        match self {
            Cell::Number(number) if number.is_nan() => Some("nan".into()),
            Cell::Number(number) if number.fract() == 0.0 && number.abs() < 1e19 => Some(format!("{number:.0}").into()),
            Cell::Number(number) => Some(format!("{number:?}").into()),
            Cell::Text(text) => Some(text.clone()),
            _ => None,
        }
    }

    /// Those of a list, or else the cell itself.
    pub(crate) fn elements(&self) -> &[Cell] {
        if let Cell::List(cells) = self { cells } else { std::slice::from_ref(self) }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Cell::Null)
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Cell>()
            + match self {
                Cell::Text(text) => text.len(),
                Cell::List(cells) => cells.iter().map(Cell::bytes).sum(),
                _ => 0,
            }
    }

    /// A null is last in both directions.
    pub(crate) fn order(&self, other: &Cell, is_descending: bool) -> Ordering {
        if is_descending && !self.is_null() && !other.is_null() { other.cmp(self) } else { self.cmp(other) }
    }
}

impl Ord for Cell {
    fn cmp(&self, other: &Cell) -> Ordering {
        let rank = |cell: &Cell| (cell.is_null(), matches!(cell, Cell::List(_)), matches!(cell, Cell::Text(_)));
        match (self, other) {
            (Cell::Number(left), Cell::Number(right)) => left.total_cmp(right),
            (Cell::Text(left), Cell::Text(right)) => left.cmp(right),
            (Cell::List(left), Cell::List(right)) => left.cmp(right),
            _ => rank(self).cmp(&rank(other)),
        }
    }
}

impl PartialOrd for Cell {
    fn partial_cmp(&self, other: &Cell) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cell {
    fn eq(&self, other: &Cell) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cell {}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Row {
    pub name: Bytes,
    pub score: f64,
    pub fields: Fields,
    pub(crate) id: u64,
    pub(crate) sort_key: Cell,
    /// From the vector of a `KNN` clause.
    pub(crate) distance: f64,
}

impl Row {
    pub fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|(name, cell)| size_of::<Bytes>() + name.len() + cell.bytes());
        size_of::<Row>() - size_of::<Cell>() + self.name.len() + self.sort_key.bytes() + fields.sum::<usize>()
    }

    pub(crate) fn get(&self, name: &[u8]) -> &Cell {
        self.fields.iter().find(|(own, _)| own == name).map_or(&Cell::Null, |(_, cell)| cell)
    }

    pub(crate) fn set(&mut self, name: &Bytes, cell: Cell) {
        match self.fields.iter_mut().find(|(own, _)| own == name) {
            Some((_, old)) => *old = cell,
            None => self.fields.push((name.clone(), cell)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Order {
    #[default]
    Id,
    Score,
    Distance,
    Ascending,
    Descending,
}

impl Order {
    pub fn keep_first(self, rows: &mut Vec<Row>, count: usize) {
        rows.sort_by(|left, right| {
            let by_id = || (left.id, &left.name).cmp(&(right.id, &right.name));
            match self {
                Order::Id => by_id(),
                Order::Score => right.score.total_cmp(&left.score).then_with(by_id),
                Order::Distance => left.distance.total_cmp(&right.distance).then_with(by_id),
                Order::Ascending => left.sort_key.order(&right.sort_key, false).then_with(by_id),
                Order::Descending => left.sort_key.order(&right.sort_key, true).then_with(|| by_id().reverse()),
            }
        });
        rows.truncate(count);
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Matches {
    pub total: usize,
    pub rows: Vec<Row>,
    pub(crate) order: Order,
    /// The count of a `KNN` clause.
    pub(crate) nearest: Option<usize>,
    /// The end of the requested page.
    pub(crate) end: usize,
}

impl Matches {
    /// Adds those of another shard.
    #[must_use]
    pub(crate) fn merge(mut self, mut other: Matches) -> Matches {
        other.total += self.total;
        other.rows.append(&mut self.rows);
        other.prune();
        other
    }

    pub fn bytes(&self) -> usize {
        self.rows.iter().map(Row::bytes).sum()
    }

    /// Removes the rows that cannot be on the page, whatever is added later.
    pub(crate) fn prune(&mut self) {
        match self.nearest {
            Some(count) => {
                Order::Distance.keep_first(&mut self.rows, count);
                self.total = self.rows.len();
            }
            None => self.order.keep_first(&mut self.rows, self.end),
        }
    }

    pub(crate) fn select_page(&mut self, offset: usize) {
        self.order.keep_first(&mut self.rows, self.end);
        self.rows.drain(..offset.min(self.rows.len()));
    }
}
