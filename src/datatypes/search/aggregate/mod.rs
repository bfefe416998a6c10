//! The steps of `FT.AGGREGATE`. They run in memory, on the rows of all shards.

mod expression;
mod reducer;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};

use self::expression::Expression;
use self::reducer::Reducer;
use crate::arguments::{Arguments, property};
use crate::matches::{Matches, Row};
use crate::{Error, Meter, Result, invalid, quote};

/// For all expressions of a command.
const EXPRESSION_BYTES_MAX: usize = 64 << 10;
const PROPERTIES_MAX: usize = 256;
const KEYS_MAX: usize = 16;
/// The work units of sorting, for each row and key.
const SORT_COST: usize = 16;

/// Each name, and whether its order is descending.
type SortKeys = Vec<(Bytes, bool)>;

enum Step {
    Apply(Expression, Bytes),
    Filter(Expression),
    Group(SortKeys, Vec<Reducer>),
    Sort(SortKeys),
    Limit { offset: usize, count: usize },
}

#[derive(Default)]
pub struct Pipeline {
    steps: Vec<Step>,
    /// The properties that the steps need from the documents.
    pub inputs: Vec<Bytes>,
    pub is_grouped: bool,
    /// The properties after the last step.
    defined: BTreeSet<Bytes>,
    expression_bytes: usize,
}

impl Pipeline {
    /// Returns whether `option` starts a step.
    pub fn parse_step(&mut self, option: &str, arguments: &mut Arguments) -> Result<bool> {
        let step = match option {
            "APPLY" => {
                let text = arguments.value()?;
                let expression = self.expression(text)?;
                let name = arguments.alias()?.unwrap_or(text.clone());
                self.defined.insert(name.clone());
                Step::Apply(expression, name)
            }
            "FILTER" => Step::Filter(self.expression(arguments.value()?)?),
            "GROUPBY" => self.group(arguments)?,
            "SORTBY" => Step::Sort(self.keys(arguments.list()?)?),
            "MAX" if matches!(self.steps.last(), Some(Step::Sort(_))) => match arguments.count()? {
                0 => return Ok(true),
                count => Step::Limit { offset: 0, count },
            },
            "LIMIT" => match (arguments.count()?, arguments.count()?) {
                (1.., 0) => return arguments.expected("the offset 0 with the count 0"),
                (offset, count) => Step::Limit { offset, count },
            },
            _ => return Ok(false),
        };
        self.steps.push(step);
        if self.defined.len() > PROPERTIES_MAX {
            return invalid(format!("an aggregation is limited to {PROPERTIES_MAX} properties"));
        }
        Ok(true)
    }

    fn require(&mut self, name: &Bytes) -> Result<()> {
        if self.defined.insert(name.clone()) {
            if self.is_grouped {
                return invalid(format!("Property {} is not among the results of GROUPBY", quote(name)));
            }
            self.inputs.push(name.clone());
        }
        Ok(())
    }

    fn expression(&mut self, text: &[u8]) -> Result<Expression> {
        self.expression_bytes += text.len();
        if self.expression_bytes > EXPRESSION_BYTES_MAX {
            return invalid(format!("the expressions of an aggregation are limited to {EXPRESSION_BYTES_MAX} bytes"));
        }
        Expression::parse(text, &mut |name| self.require(name))
    }

    fn keys(&mut self, mut list: Arguments) -> Result<SortKeys> {
        let mut keys = vec![];
        while !list.rest.is_empty() {
            let name = property(list.value()?);
            self.require(&name)?;
            keys.push((name, list.is_descending()));
        }
        if keys.len() > KEYS_MAX { list.expected(&format!("at most {KEYS_MAX} properties")) } else { Ok(keys) }
    }

    fn group(&mut self, arguments: &mut Arguments) -> Result<Step> {
        let keys = self.keys(arguments.list()?)?;
        let mut reducers = vec![];
        while arguments.skip("REDUCE") {
            if let Some(input) = &reducers.push_mut(Reducer::parse(arguments)?).input {
                self.require(input)?;
            }
        }
        let names = keys.iter().map(|(name, _)| name).chain(reducers.iter().map(|reducer| &reducer.name));
        self.defined = names.cloned().collect();
        self.is_grouped = true;
        Ok(Step::Group(keys, reducers))
    }

    pub fn rows_needed(&self) -> usize {
        match self.steps.iter().find(|step| !matches!(step, Step::Apply(..))) {
            Some(Step::Limit { offset, count }) => offset.saturating_add(*count),
            _ => usize::MAX,
        }
    }

    pub fn run(
        &self,
        matches: &mut Matches,
        parameters: &BTreeMap<Bytes, Bytes>,
        bytes_max: usize,
        meter: Meter,
    ) -> Result<()> {
        for step in &self.steps {
            let mut rows = std::mem::take(&mut matches.rows);
            let mut bytes = 0;
            let mut reserve = |more| {
                bytes += more;
                if bytes > bytes_max { Err(Error::TooLarge(bytes_max)) } else { Ok(()) }
            };
            meter(rows.len())?;
            allowance::spend_time(rows.iter().map(Row::bytes).sum::<usize>() / BYTES_PER_WORK_UNIT)?;
            match step {
                Step::Apply(expression, name) => {
                    for row in &mut rows {
                        row.set(name, expression.evaluate(row, parameters, meter)?);
                        reserve(row.bytes())?;
                    }
                    matches.rows = rows;
                }
                Step::Filter(expression) => {
                    for row in rows {
                        if expression::is_true(&expression.evaluate(&row, parameters, meter)?) {
                            matches.rows.push(row);
                        }
                    }
                    matches.total = matches.rows.len();
                }
                Step::Group(keys, reducers) => {
                    for members in sort(rows, keys, meter)?.chunk_by(|one, next| compare(keys, one, next).is_eq()) {
                        let fields = keys.iter().map(|(name, _)| (name.clone(), members[0].get(name).clone()));
                        let row = matches.rows.push_mut(Row { fields: fields.collect(), ..Row::default() });
                        reserve(row.bytes())?;
                        for reducer in reducers {
                            meter(SORT_COST * members.len())?;
                            allowance::spend_time(members.iter().map(Row::bytes).sum::<usize>() / BYTES_PER_WORK_UNIT)?;
                            let cell = reducer.reduce(members);
                            reserve(cell.bytes() + reducer.name.len())?;
                            row.set(&reducer.name, cell);
                        }
                    }
                    matches.total = matches.rows.len();
                }
                Step::Sort(keys) => matches.rows = sort(rows, keys, meter)?,
                Step::Limit { offset, count } => matches.rows = rows.into_iter().skip(*offset).take(*count).collect(),
            }
        }
        Ok(())
    }
}

/// One stable pass for each key, from the last to the first, so that the time limit is checked between them.
fn sort(mut rows: Vec<Row>, keys: &SortKeys, meter: Meter) -> Result<Vec<Row>> {
    for (name, is_descending) in keys.iter().rev() {
        meter(SORT_COST * rows.len())?;
        let mut keyed = Vec::from_iter(rows.into_iter().map(|row| (row.get(name).clone(), row)));
        allowance::spend_time(keyed.iter().map(|(cell, _)| cell.bytes()).sum::<usize>() / BYTES_PER_WORK_UNIT)?;
        keyed.sort_by(|(left, _), (right, _)| left.order(right, *is_descending));
        rows = keyed.into_iter().map(|(_, row)| row).collect();
    }
    Ok(rows)
}

fn compare(keys: &SortKeys, left: &Row, right: &Row) -> Ordering {
    let mut orders = keys.iter().map(|(name, is_descending)| left.get(name).order(right.get(name), *is_descending));
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}
