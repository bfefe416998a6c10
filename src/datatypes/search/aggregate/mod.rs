//! The steps of `FT.AGGREGATE`.
//!
//! A pipeline is a list of `stage`s. Each transforms rows one at a time, and collects them in groups or in a sorted
//! page. The shards run the first stage while they find their matches, so they hold only what it keeps. The client's
//! node merges what they have collected, and runs the other stages.

pub mod expression;
mod functions;
mod reducer;
mod stage;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::expression::Expression;
use self::reducer::Reducer;
use self::stage::{Arrangement, Sink, SortKeys, Transform};
pub use self::stage::{Collected, Stage};
use crate::arguments::{Arguments, property};
use crate::matches::{Cell, Matches, Row, round_for_reply};
use crate::{Meter, Result, invalid, quote};

/// For all expressions of a command.
const EXPRESSION_BYTES_MAX: usize = 64 << 10;
const PROPERTIES_MAX: usize = 256;
const KEYS_MAX: usize = 16;

/// What the steps need besides their rows.
pub struct Context<'a> {
    pub parameters: &'a BTreeMap<Bytes, Bytes>,
    pub bytes_max: usize,
    pub meter: Meter<'a>,
}

#[derive(Default)]
pub struct Pipeline {
    stages: Vec<Stage>,
    /// The steps that follow the last stage, while the command is parsed.
    transforms: Vec<Transform>,
    /// The properties that the steps need from the documents.
    pub inputs: Vec<Bytes>,
    pub is_grouped: bool,
    /// The properties after the last step.
    defined: BTreeSet<Bytes>,
    /// Those of them that are the result of arithmetic.
    calculated: BTreeSet<Bytes>,
    expression_bytes: usize,
}

impl Pipeline {
    /// For a part of a query whose rows go to this pipeline later.
    pub fn without_steps(&self) -> Pipeline {
        let mut pipeline = Pipeline { inputs: self.inputs.clone(), is_grouped: self.is_grouped, ..Pipeline::default() };
        pipeline.end();
        pipeline
    }

    /// Returns whether `option` starts a step.
    pub fn parse_step(&mut self, option: &str, arguments: &mut Arguments) -> Result<bool> {
        match option {
            "APPLY" => {
                let text = arguments.value()?;
                let expression = self.expression(text)?;
                let name = arguments.alias()?.unwrap_or(text.clone());
                self.defined.insert(name.clone());
                self.calculated.insert(name.clone());
                self.transforms.push(Transform::Apply(expression, name));
            }
            "FILTER" => {
                let expression = self.expression(arguments.value()?)?;
                self.filter(expression);
            }
            "GROUPBY" => {
                let keys = self.keys(arguments.list()?)?;
                self.group(keys, arguments)?;
            }
            "SORTBY" => {
                let keys = self.keys(arguments.list()?)?;
                let count = if arguments.skip("MAX") { arguments.count()? } else { 0 };
                self.sort(keys, if count == 0 { usize::MAX } else { count });
            }
            "LIMIT" => match (arguments.count()?, arguments.count()?) {
                (1.., 0) => return arguments.expected("the offset 0 with the count 0"),
                (offset, count) => self.limit(offset, count),
            },
            _ => return Ok(false),
        }
        if self.defined.len() > PROPERTIES_MAX {
            return invalid(format!("an aggregation is limited to {PROPERTIES_MAX} properties"));
        }
        Ok(true)
    }

    /// Call it after the last step.
    pub fn end(&mut self) {
        if self.stages.is_empty() || !self.transforms.is_empty() {
            self.add_stage(Sink::Arrange(Arrangement::ALL));
        }
    }

    fn add_stage(&mut self, sink: Sink) {
        self.stages.push(Stage { transforms: std::mem::take(&mut self.transforms), sink });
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

    fn filter(&mut self, expression: Expression) {
        let transforms = match self.stages.last_mut() {
            // Filtering before a sort gives the same rows, and lets a later `LIMIT` join the sort.
            Some(Stage { transforms, sink: Sink::Arrange(last) })
                if !last.has_limit() && self.transforms.is_empty() =>
            {
                transforms
            }
            _ => &mut self.transforms,
        };
        transforms.push(Transform::Filter(expression));
    }

    pub fn group(&mut self, keys: SortKeys, arguments: &mut Arguments) -> Result<()> {
        let keys = Vec::from_iter(keys.into_iter().map(|(name, _)| name));
        keys.iter().try_for_each(|name| self.require(name))?;
        let mut reducers = vec![];
        while arguments.skip("REDUCE") {
            for input in reducers.push_mut(Reducer::parse(arguments)?).inputs() {
                self.require(input)?;
            }
        }
        self.defined = keys.iter().chain(reducers.iter().map(|reducer| &reducer.name)).cloned().collect();
        self.calculated.retain(|name| keys.contains(name));
        let sums = reducers.iter().filter(|reducer| reducer.calculates());
        self.calculated.extend(sums.map(|reducer| reducer.name.clone()));
        self.is_grouped = true;
        self.add_stage(Sink::Group(keys, reducers));
        Ok(())
    }

    fn sort(&mut self, keys: SortKeys, count: usize) {
        let mut arrangement = Arrangement { keys, count, ..Arrangement::ALL };
        // As in Redis, a `LIMIT` before the `SORTBY` selects a page of the sorted rows.
        if let Some(Stage { transforms, sink: Sink::Arrange(page) }) = self.stages.last_mut()
            && page.keys.is_empty()
        {
            arrangement.narrow(page.offset, page.count);
            self.transforms.splice(..0, transforms.drain(..));
            self.stages.pop();
        }
        self.add_stage(Sink::Arrange(arrangement));
    }

    pub fn limit(&mut self, offset: usize, count: usize) {
        let keeps_rows = !self.transforms.iter().any(Transform::is_filter);
        match self.stages.last_mut() {
            Some(Stage { sink: Sink::Arrange(last), .. }) if keeps_rows => last.narrow(offset, count),
            _ => self.add_stage(Sink::Arrange(Arrangement { offset, count, ..Arrangement::ALL })),
        }
    }

    /// Removes a `LIMIT` that the search itself can apply, and returns its offset and count.
    pub fn take_first_limit(&mut self) -> (usize, usize) {
        let first = &mut self.stages[0];
        let page = match &mut first.sink {
            Sink::Arrange(page) if page.keys.is_empty() && !first.transforms.iter().any(Transform::is_filter) => {
                std::mem::replace(page, Arrangement::ALL)
            }
            _ => Arrangement::ALL,
        };
        (page.offset, page.count)
    }

    pub fn has_limit(&self) -> bool {
        self.stages.iter().any(|stage| matches!(&stage.sink, Sink::Arrange(page) if page.has_limit()))
    }

    /// Whether each row of the result depends on only one match.
    pub fn is_row_by_row(&self) -> bool {
        matches!(&self.stages[..], [Stage { sink: Sink::Arrange(all), .. }] if all.keys.is_empty() && !all.has_limit())
    }

    pub fn first_stage(&self) -> &Stage {
        &self.stages[0]
    }

    /// Replaces the rows with the result. If the shards have `collected` theirs, the first stage has run.
    pub fn run(&self, matches: &mut Matches, mut collected: Option<Collected>, context: &mut Context) -> Result<()> {
        for stage in &self.stages {
            let mut output = collected.take().unwrap_or_default();
            for (position, row) in std::mem::take(&mut matches.rows).into_iter().enumerate() {
                // The ID orders the rows that a stage finds equal.
                stage.push(&mut output, Row { id: position as u64, ..row }, context)?;
            }
            matches.total = stage.total(&output).unwrap_or(matches.total);
            matches.rows = stage.finish(output, context)?;
        }
        for row in &mut matches.rows {
            self.round(row);
        }
        Ok(())
    }

    /// Repeats the steps for one row of an ungrouped result. `None` if it no longer passes the filters.
    pub fn recompute(&self, mut row: Row, context: &mut Context) -> Result<Option<Row>> {
        for stage in &self.stages {
            if !stage.transform(&mut row, context)? {
                return Ok(None);
            }
        }
        self.round(&mut row);
        Ok(Some(row))
    }

    fn round(&self, row: &mut Row) {
        for (name, cell) in &mut row.fields {
            if let Cell::Number(number) = cell
                && self.calculated.contains(name)
            {
                *number = round_for_reply(*number);
            }
        }
    }
}
