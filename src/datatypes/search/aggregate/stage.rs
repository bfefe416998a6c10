//! Some `APPLY` and `FILTER` steps, and the `GROUPBY`, `SORTBY` or `LIMIT` that collects their rows.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use serde::{Deserialize, Serialize};

use super::Context;
use super::expression::{Expression, is_true};
use super::reducer::{Accumulator, Reducer};
use crate::matches::{Cell, Row};
use crate::{Error, Result, check_size};

/// The work units of sorting or grouping, for each row and key.
const KEY_COST: usize = 16;
/// The rows that are collected beyond twice a page's end, before they are sorted and cut.
const SPARE_ROWS: usize = 64;
const GROUP_OVERHEAD_BYTES: usize = 64;

/// Each name, and whether its order is descending.
pub type SortKeys = Vec<(Bytes, bool)>;

pub struct Stage {
    pub(super) transforms: Vec<Transform>,
    pub(super) sink: Sink,
}

pub(super) enum Transform {
    Apply(Expression, Bytes),
    Filter(Expression),
}

impl Transform {
    pub fn is_filter(&self) -> bool {
        matches!(self, Transform::Filter(_))
    }
}

pub(super) enum Sink {
    Arrange(Arrangement),
    Group(Vec<Bytes>, Vec<Reducer>),
}

/// A page of the sorted rows.
pub(super) struct Arrangement {
    pub keys: SortKeys,
    pub offset: usize,
    pub count: usize,
}

impl Arrangement {
    pub const ALL: Arrangement = Arrangement { keys: vec![], offset: 0, count: usize::MAX };

    pub fn has_limit(&self) -> bool {
        self.offset > 0 || self.count < usize::MAX
    }

    /// Selects a page of this page.
    pub fn narrow(&mut self, offset: usize, count: usize) {
        self.offset = self.offset.saturating_add(offset);
        self.count = self.count.saturating_sub(offset).min(count);
    }

    fn end(&self) -> usize {
        self.offset.saturating_add(self.count)
    }

    fn compare(&self, left: &Row, right: &Row) -> Ordering {
        let mut orders =
            self.keys.iter().map(|(name, is_descending)| left.get(name).order(right.get(name), *is_descending));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| (left.id, &left.name).cmp(&(right.id, &right.name)))
    }

    fn add(&self, output: &mut Collected, row: Row, context: &mut Context) -> Result<()> {
        output.bytes += output.rows.push_mut(row).bytes();
        let spare = output.rows.len().saturating_sub(self.end());
        if spare > self.end().saturating_add(SPARE_ROWS) || output.bytes > context.bytes_max && spare > self.end() / 8 {
            self.sort_and_cut(output, context)?;
        }
        Ok(())
    }

    fn sort_and_cut(&self, output: &mut Collected, context: &mut Context) -> Result<()> {
        (context.meter)((1 + KEY_COST * self.keys.len()) * output.rows.len())?;
        allowance::spend_time((1 + self.keys.len()) * output.bytes / BYTES_PER_WORK_UNIT)?;
        output.rows.sort_by(|left, right| self.compare(left, right));
        output.rows.truncate(self.end());
        output.bytes = output.rows.iter().map(Row::bytes).sum();
        Ok(())
    }
}

/// What a stage has kept of its rows. Nodes exchange it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Collected {
    rows: Vec<Row>,
    groups: BTreeMap<Vec<Cell>, Vec<Accumulator>>,
    /// The rows that have passed the filters.
    count: usize,
    bytes: usize,
}

impl Collected {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes the rows with greater IDs, and returns how many they were.
    pub fn cut_after(&mut self, id: u64) -> usize {
        let removed = self.rows.extract_if(.., |row| row.id > id).count();
        self.count -= removed;
        removed
    }

    fn add_group(&mut self, key: Vec<Cell>, accumulators: Vec<Accumulator>) {
        self.bytes += GROUP_OVERHEAD_BYTES + key.iter().map(Cell::bytes).sum::<usize>();
        self.bytes += accumulators.iter().map(Accumulator::bytes).sum::<usize>();
        self.groups.insert(key, accumulators);
    }

    fn add_to_group(&mut self, key: Vec<Cell>, reducers: &[Reducer], row: &Row, context: &mut Context) -> Result<()> {
        let key_bytes: usize = key.iter().map(Cell::bytes).sum();
        (context.meter)(KEY_COST * key.len() + key_bytes / BYTES_PER_WORK_UNIT)?;
        let accumulators = match self.groups.get_mut(&key) {
            Some(accumulators) => accumulators,
            None => {
                self.add_group(key.clone(), reducers.iter().map(Reducer::start).collect());
                self.groups.get_mut(&key).expect("the group has been added")
            }
        };
        for (reducer, accumulator) in reducers.iter().zip(accumulators) {
            self.bytes -= accumulator.bytes();
            (context.meter)(reducer.add(accumulator, row))?;
            self.bytes += accumulator.bytes();
        }
        check_size(self.bytes, context.bytes_max)
    }

    /// A row with lists among its keys joins the group of each combination of their elements.
    fn add_to_groups(&mut self, keys: &[Bytes], reducers: &[Reducer], row: &Row, context: &mut Context) -> Result<()> {
        let mut combinations = 1usize;
        for name in keys {
            combinations = combinations.saturating_mul(row.get(name).elements().len().max(1));
        }
        for mut combination in 0..combinations {
            let mut key = Vec::with_capacity(keys.len());
            for name in keys {
                let elements = row.get(name).elements();
                let choices = elements.len().max(1);
                key.push(elements.get(combination % choices).cloned().unwrap_or_default());
                combination /= choices;
            }
            self.add_to_group(key, reducers, row, context)?;
        }
        Ok(())
    }
}

impl Stage {
    /// Returns whether the row passes the filters.
    pub(super) fn transform(&self, row: &mut Row, context: &mut Context) -> Result<bool> {
        let mut added_bytes = 0;
        for transform in &self.transforms {
            allowance::spend_time(row.fields.len())?;
            match transform {
                Transform::Apply(expression, name) => {
                    let cell = expression.evaluate(row, context.parameters, context.meter)?;
                    added_bytes += cell.bytes();
                    row.set(name, cell);
                }
                Transform::Filter(expression) => {
                    if !is_true(&expression.evaluate(row, context.parameters, context.meter)?) {
                        return Ok(false);
                    }
                }
            }
            if added_bytes > context.bytes_max && row.bytes() > context.bytes_max {
                return Err(Error::TooLarge(context.bytes_max));
            }
        }
        Ok(true)
    }

    pub fn push(&self, output: &mut Collected, mut row: Row, context: &mut Context) -> Result<()> {
        (context.meter)(1 + row.fields.len())?;
        if !self.transform(&mut row, context)? {
            return Ok(());
        }
        output.count += 1;
        match &self.sink {
            Sink::Arrange(page) => page.add(output, row, context)?,
            Sink::Group(keys, reducers) => output.add_to_groups(keys, reducers, &row, context)?,
        }
        check_size(output.bytes, context.bytes_max)
    }

    /// Adds what another shard has collected.
    pub fn merge(&self, output: &mut Collected, other: Collected, context: &mut Context) -> Result<()> {
        output.count += other.count;
        match &self.sink {
            Sink::Arrange(page) => {
                for row in other.rows {
                    page.add(output, row, context)?;
                    check_size(output.bytes, context.bytes_max)?;
                }
            }
            Sink::Group(_, reducers) => {
                for (key, more) in other.groups {
                    (context.meter)(KEY_COST * key.len() + reducers.len())?;
                    let Some(accumulators) = output.groups.get_mut(&key) else {
                        output.add_group(key, more);
                        continue;
                    };
                    for ((reducer, accumulator), more) in reducers.iter().zip(accumulators).zip(more) {
                        output.bytes -= accumulator.bytes();
                        reducer.merge(accumulator, more);
                        output.bytes += accumulator.bytes();
                    }
                }
            }
        }
        check_size(output.bytes, context.bytes_max)
    }

    /// The number of rows that the reply reports, if the stage changes it.
    pub(super) fn total(&self, output: &Collected) -> Option<usize> {
        match self.sink {
            Sink::Group(..) => Some(output.groups.len()),
            Sink::Arrange(_) => self.transforms.iter().any(Transform::is_filter).then_some(output.count),
        }
    }

    pub(super) fn finish(&self, mut output: Collected, context: &mut Context) -> Result<Vec<Row>> {
        let (keys, reducers) = match &self.sink {
            Sink::Arrange(page) => {
                page.sort_and_cut(&mut output, context)?;
                output.rows.drain(..page.offset.min(output.rows.len()));
                return Ok(output.rows);
            }
            Sink::Group(keys, reducers) => (keys, reducers),
        };
        let mut rows = Vec::with_capacity(output.groups.len());
        let mut bytes = 0;
        for (key, accumulators) in output.groups {
            let row = rows.push_mut(Row { fields: keys.iter().cloned().zip(key).collect(), ..Row::default() });
            for (reducer, accumulator) in reducers.iter().zip(accumulators) {
                (context.meter)(row.fields.len() + accumulator.bytes() / BYTES_PER_WORK_UNIT)?;
                row.set(&reducer.name, reducer.finish(accumulator));
            }
            bytes += row.bytes();
            check_size(bytes, context.bytes_max)?;
        }
        Ok(rows)
    }
}
