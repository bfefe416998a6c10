//! The functions of `REDUCE`. Each takes one row at a time, and can merge the results of two shards.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_core::allowance::BYTES_PER_WORK_UNIT;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::arguments::{Arguments, property};
use crate::matches::{Cell, Row};
use crate::{Result, unsupported};

const SAMPLE_SIZE_MAX: usize = 1000;
/// What a hash takes in a B-tree.
const HASH_BYTES: usize = 16;

enum Function {
    Count,
    CountDistinct,
    Sum,
    Average,
    Deviation,
    Minimum,
    Maximum,
    Quantile(f64),
    List,
    First { by: Option<Bytes>, is_descending: bool },
    Sample(usize),
}

pub struct Reducer {
    function: Function,
    input: Option<Bytes>,
    pub name: Bytes,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Accumulator {
    Count(u64),
    Summary(Summary),
    Hashes(BTreeSet<u64>),
    Numbers(Vec<f64>),
    /// With their size.
    Distinct(BTreeSet<Cell>, usize),
    First(Option<Box<First>>),
    /// The values with the lowest hashes of their rows, and their size.
    Sample(BTreeMap<u64, Cell>, usize),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Summary {
    count: f64,
    sum: f64,
    /// The sum of the squared differences from the mean.
    squares: f64,
    minimum: f64,
    maximum: f64,
}

impl Summary {
    const EMPTY: Summary =
        Summary { count: 0.0, sum: 0.0, squares: 0.0, minimum: f64::INFINITY, maximum: f64::NEG_INFINITY };

    /// Uses the formula of Chan, Golub and LeVeque, which does not subtract large squares.
    fn merge(&mut self, other: Summary) {
        if self.count > 0.0 && other.count > 0.0 {
            let difference = other.sum / other.count - self.sum / self.count;
            self.squares += difference * difference * self.count * other.count / (self.count + other.count);
        }
        self.squares += other.squares;
        self.count += other.count;
        self.sum += other.sum;
        self.minimum = self.minimum.min(other.minimum);
        self.maximum = self.maximum.max(other.maximum);
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct First {
    value: Cell,
    by: Cell,
    id: u64,
}

impl Accumulator {
    pub fn bytes(&self) -> usize {
        size_of::<Accumulator>()
            + match self {
                Accumulator::Count(_) | Accumulator::Summary(_) | Accumulator::First(None) => 0,
                Accumulator::Hashes(hashes) => HASH_BYTES * hashes.len(),
                Accumulator::Numbers(numbers) => size_of_val(&numbers[..]),
                Accumulator::Distinct(_, bytes) | Accumulator::Sample(_, bytes) => *bytes,
                Accumulator::First(Some(first)) => first.value.bytes() + first.by.bytes(),
            }
    }
}

impl Reducer {
    pub fn parse(arguments: &mut Arguments) -> Result<Reducer> {
        let kind = arguments.keyword()?;
        let mut list = arguments.list()?;
        let words = Vec::from_iter(list.rest.iter().map(property));
        let input = if kind == "COUNT" { None } else { Some(property(list.value()?)) };
        let function = match &*kind {
            "COUNT" => Function::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "SUM" => Function::Sum,
            "AVG" => Function::Average,
            "STDDEV" => Function::Deviation,
            "MIN" => Function::Minimum,
            "MAX" => Function::Maximum,
            "QUANTILE" => match list.weight()? {
                fraction @ ..=1.0 => Function::Quantile(fraction),
                _ => return list.expected("a quantile from 0 to 1"),
            },
            "TOLIST" => Function::List,
            "FIRST_VALUE" if list.skip("BY") => {
                let by = Some(property(list.value()?));
                Function::First { by, is_descending: list.is_descending() }
            }
            "FIRST_VALUE" => Function::First { by: None, is_descending: false },
            "RANDOM_SAMPLE" => match list.count()? {
                size @ ..=SAMPLE_SIZE_MAX => Function::Sample(size),
                _ => return list.expected(&format!("a sample of at most {SAMPLE_SIZE_MAX}")),
            },
            _ => return unsupported("the reducer", kind.as_bytes()),
        };
        if let Some(extra) = list.rest.first() {
            return unsupported(&format!("for {kind}, the argument"), extra);
        }
        let generated = [b"__generated_alias", kind.as_bytes(), &words.join(&b',')].concat();
        Ok(Reducer { function, input, name: arguments.alias()?.unwrap_or(generated.to_ascii_lowercase().into()) })
    }

    pub fn inputs(&self) -> impl Iterator<Item = &Bytes> {
        self.input.iter().chain(self.sort_property())
    }

    fn sort_property(&self) -> Option<&Bytes> {
        if let Function::First { by, .. } = &self.function { by.as_ref() } else { None }
    }

    /// Whether the result has rounding errors.
    pub fn calculates(&self) -> bool {
        matches!(self.function, Function::Sum | Function::Average | Function::Deviation)
    }

    pub fn start(&self) -> Accumulator {
        match self.function {
            Function::Count => Accumulator::Count(0),
            Function::CountDistinct => Accumulator::Hashes(BTreeSet::new()),
            Function::Quantile(_) => Accumulator::Numbers(vec![]),
            Function::List => Accumulator::Distinct(BTreeSet::new(), 0),
            Function::First { .. } => Accumulator::First(None),
            Function::Sample(_) => Accumulator::Sample(BTreeMap::new(), 0),
            Function::Sum | Function::Average | Function::Deviation | Function::Minimum | Function::Maximum => {
                Accumulator::Summary(Summary::EMPTY)
            }
        }
    }

    /// The elements of a list count by themselves. Returns the work units that this has taken.
    pub fn add(&self, accumulator: &mut Accumulator, row: &Row) -> usize {
        let cell = self.input.as_ref().map_or(&Cell::Null, |input| row.get(input));
        let values = cell.elements().iter().filter(|value| !value.is_null());
        match accumulator {
            Accumulator::Count(count) => *count += 1,
            Accumulator::Summary(summary) => {
                for number in values.filter_map(Cell::to_number) {
                    summary.merge(Summary { count: 1.0, sum: number, squares: 0.0, minimum: number, maximum: number });
                }
            }
            Accumulator::Hashes(hashes) => hashes.extend(values.map(hash)),
            Accumulator::Numbers(numbers) => numbers.extend(values.filter_map(Cell::to_number)),
            Accumulator::Distinct(distinct, bytes) => add_distinct(distinct, bytes, values.cloned()),
            Accumulator::First(first) => {
                let by = self.sort_property().map(|by| row.get(by).clone()).unwrap_or_default();
                self.keep_first(first, First { value: cell.clone(), by, id: row.id });
            }
            Accumulator::Sample(sample, bytes) => {
                if !cell.is_null() {
                    self.add_to_sample(sample, bytes, xxh3_64_with_seed(&row.name, row.id), cell.clone());
                }
            }
        }
        2 + row.fields.len() / 4 + cell.bytes() / BYTES_PER_WORK_UNIT
    }

    pub fn merge(&self, accumulator: &mut Accumulator, other: Accumulator) {
        match (accumulator, other) {
            (Accumulator::Count(count), Accumulator::Count(more)) => *count += more,
            (Accumulator::Summary(summary), Accumulator::Summary(more)) => summary.merge(more),
            (Accumulator::Hashes(hashes), Accumulator::Hashes(more)) => hashes.extend(more),
            (Accumulator::Numbers(numbers), Accumulator::Numbers(more)) => numbers.extend(more),
            (Accumulator::Distinct(distinct, bytes), Accumulator::Distinct(more, _)) => {
                add_distinct(distinct, bytes, more.into_iter());
            }
            (Accumulator::First(first), Accumulator::First(other)) => {
                if let Some(other) = other {
                    self.keep_first(first, *other);
                }
            }
            (Accumulator::Sample(sample, bytes), Accumulator::Sample(more, _)) => {
                for (rank, value) in more {
                    self.add_to_sample(sample, bytes, rank, value);
                }
            }
            _ => unreachable!("all shards run the same reducers"),
        }
    }

    fn keep_first(&self, first: &mut Option<Box<First>>, other: First) {
        let is_descending = matches!(self.function, Function::First { is_descending: true, .. });
        let follows = |first: &First| other.by.order(&first.by, is_descending).then(other.id.cmp(&first.id)).is_ge();
        if !first.as_deref().is_some_and(follows) {
            *first = Some(other.into());
        }
    }

    fn add_to_sample(&self, sample: &mut BTreeMap<u64, Cell>, bytes: &mut usize, rank: u64, value: Cell) {
        *bytes += value.bytes();
        *bytes -= sample.insert(rank, value).map_or(0, |replaced| replaced.bytes());
        if matches!(self.function, Function::Sample(size) if sample.len() > size) {
            *bytes -= sample.pop_last().map_or(0, |(_, removed)| removed.bytes());
        }
    }

    pub fn finish(&self, accumulator: Accumulator) -> Cell {
        match (accumulator, &self.function) {
            (Accumulator::Count(count), _) => Cell::Number(count as f64),
            (Accumulator::Summary(summary), function) => Cell::Number(match function {
                Function::Average => summary.sum / summary.count,
                Function::Deviation => (summary.squares / (summary.count - 1.0).max(1.0)).sqrt(),
                Function::Minimum => summary.minimum,
                Function::Maximum => summary.maximum,
                _ => summary.sum,
            }),
            (Accumulator::Hashes(hashes), _) => Cell::Number(hashes.len() as f64),
            (Accumulator::Numbers(mut numbers), Function::Quantile(fraction)) if !numbers.is_empty() => {
                let rank = ((fraction * numbers.len() as f64).ceil() as usize).clamp(1, numbers.len());
                Cell::Number(*numbers.select_nth_unstable_by(rank - 1, f64::total_cmp).1)
            }
            (Accumulator::Numbers(_), _) => Cell::Number(f64::NAN),
            (Accumulator::Distinct(distinct, _), _) => Cell::List(distinct.into_iter().collect()),
            (Accumulator::First(first), _) => first.map(|first| first.value).unwrap_or_default(),
            (Accumulator::Sample(sample, _), _) => Cell::List(sample.into_values().collect()),
        }
    }
}

fn add_distinct(distinct: &mut BTreeSet<Cell>, bytes: &mut usize, values: impl Iterator<Item = Cell>) {
    for value in values {
        let size = value.bytes();
        if distinct.insert(value) {
            *bytes += size;
        }
    }
}

fn hash(cell: &Cell) -> u64 {
    match cell {
        Cell::Number(number) => xxh3_64_with_seed(&number.to_le_bytes(), 1),
        Cell::Text(text) => xxh3_64_with_seed(text, 2),
        Cell::List(cells) => cells.iter().fold(3, |seed, cell| xxh3_64_with_seed(&hash(cell).to_le_bytes(), seed)),
        Cell::Null => 0,
    }
}
