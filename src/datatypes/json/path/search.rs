//! Finds the matches of a path, within a budget.

use std::cmp::Ordering;

use kv_core::allowance;
use regex_lite::{Regex, RegexBuilder};

use super::{Comparison, Filter, Operand, Path, Segment, Selector};
use crate::{Error, Result, Value};

/// A step visits one value. All of them take less than a second.
const STEPS_MAX: usize = 32 << 20;
/// A match also costs memory.
const MATCH_STEPS: usize = 16;
const COMPILATION_STEPS: usize = 4096;
const PATTERN_STATES_MAX: usize = 1024;
/// About what a state takes of a compiled pattern's size limit.
const STATE_BYTES: usize = 32;

/// The work of one command.
#[derive(Default)]
pub struct Budget {
    pub steps: usize,
}

impl Budget {
    pub fn spend(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        allowance::spend(steps)?;
        if self.steps > STEPS_MAX { Err(Error::TooMuchWork) } else { Ok(()) }
    }
}

pub(crate) struct Pattern {
    regex: Regex,
    /// A match may visit about this many for each byte of the text.
    states: usize,
}

impl Pattern {
    pub(super) fn compile(text: &str, budget: &mut Budget) -> Result<Pattern> {
        let mut build = |states: usize| -> Result<Option<Regex>> {
            budget.spend(COMPILATION_STEPS + MATCH_STEPS * text.len())?;
            Ok(RegexBuilder::new(text).size_limit(states * STATE_BYTES).build().ok())
        };
        let invalid = Error::Invalid("the regular expression is invalid, too large, or has a Unicode class");
        let regex = build(PATTERN_STATES_MAX)?.ok_or(invalid)?;
        // A counted repetition can have more states than bytes. Only the size limit reveals how many.
        let mut states = text.len();
        while text.contains('{') && states < PATTERN_STATES_MAX && build(states)?.is_none() {
            states = PATTERN_STATES_MAX.min(2 * states);
        }
        Ok(Pattern { regex, states })
    }

    fn is_match(&self, text: &str, budget: &mut Budget) -> Result<bool> {
        budget.spend((1 + text.len()) * (1 + self.states / 4))?;
        Ok(self.regex.is_match(text))
    }
}

impl Path<'_> {
    pub fn select<'v, 'a>(&self, root: &'v Value<'a>, budget: &mut Budget) -> Result<Vec<&'v Value<'a>>> {
        let mut found = vec![];
        Search { root, budget, location: vec![] }.walk(&self.segments, root, &mut |value, _| found.push(value))?;
        Ok(found)
    }
}

/// For each match, its position and those of its ancestors within their parents.
pub(crate) fn locate(segments: &[Segment], root: &Value, budget: &mut Budget) -> Result<Vec<Vec<u32>>> {
    let mut found = vec![];
    Search { root, budget, location: vec![] }.walk(segments, root, &mut |_, location| found.push(location.into()))?;
    Ok(found)
}

struct Search<'v, 'a, 'b> {
    root: &'v Value<'a>,
    budget: &'b mut Budget,
    location: Vec<u32>,
}

type Visit<'f, 'v, 'a> = &'f mut dyn FnMut(&'v Value<'a>, &[u32]);

impl<'v, 'a> Search<'v, 'a, '_> {
    fn walk(&mut self, segments: &[Segment], value: &'v Value<'a>, visit: Visit<'_, 'v, 'a>) -> Result<()> {
        let Some((segment, rest)) = segments.split_first() else {
            visit(value, &self.location);
            return self.budget.spend(MATCH_STEPS + self.location.len());
        };
        for selector in &segment.selectors {
            self.budget.spend(if let Selector::Name(name) = selector { 1 + name.len() / 32 } else { 1 })?;
            for position in candidates(selector, value) {
                let Some(child) = value.child(position) else { break };
                if !matches!(selector, Selector::Filter(filter) if !self.holds(filter, child)?) {
                    self.enter(position, rest, child, visit)?;
                }
            }
        }
        if segment.is_recursive {
            for (position, child) in value.children().enumerate() {
                self.enter(position, segments, child, visit)?;
            }
        }
        Ok(())
    }

    fn enter(&mut self, at: usize, rest: &[Segment], child: &'v Value<'a>, visit: Visit<'_, 'v, 'a>) -> Result<()> {
        self.location.push(at as u32);
        self.walk(rest, child, visit)?;
        self.location.pop();
        Ok(())
    }

    fn holds(&mut self, filter: &Filter, current: &'v Value<'a>) -> Result<bool> {
        self.budget.spend(1)?;
        match filter {
            Filter::Any(parts) | Filter::All(parts) => {
                let deciding = matches!(filter, Filter::Any(_));
                for part in parts {
                    if self.holds(part, current)? == deciding {
                        return Ok(deciding);
                    }
                }
                Ok(!deciding)
            }
            Filter::Not(inner) => Ok(!self.holds(inner, current)?),
            Filter::Exists(operand) => Ok(!self.evaluate(operand, current)?.is_empty()),
            Filter::Compare(left, comparison, right) => {
                match (&self.evaluate(left, current)?[..], &self.evaluate(right, current)?[..]) {
                    ([left], [right]) => self.budget.spend(left.weight() / 2).map(|()| comparison.holds(left, right)),
                    _ => Ok(matches!(comparison, Comparison::NotEqual)),
                }
            }
            Filter::Matches(text, pattern, compiled) => {
                match (&self.evaluate(text, current)?[..], &self.evaluate(pattern, current)?[..]) {
                    ([Value::String(text)], [Value::String(pattern)]) => self.is_match(text, pattern, compiled),
                    _ => Ok(false),
                }
            }
        }
    }

    fn is_match(&mut self, text: &str, pattern: &str, compiled: &Option<Pattern>) -> Result<bool> {
        if let Some(compiled) = compiled {
            return compiled.is_match(text, self.budget);
        }
        match Pattern::compile(pattern, self.budget) {
            // One invalid pattern in the document must not fail the search.
            Err(Error::Invalid(_)) => Ok(false),
            compiled => compiled?.is_match(text, self.budget),
        }
    }

    fn evaluate<'r>(&mut self, operand: &'r Operand<'r>, current: &'v Value<'a>) -> Result<Vec<&'r Value<'r>>>
    where
        'v: 'r,
    {
        let mut found = vec![];
        match operand {
            Operand::Literal(value) => found.push(value),
            Operand::Relative(segments) => self.walk(segments, current, &mut |value, _| found.push(value))?,
            Operand::Absolute(segments) => self.walk(segments, self.root, &mut |value, _| found.push(value))?,
        }
        Ok(found)
    }
}

/// The positions may continue beyond the last child.
fn candidates(selector: &Selector, value: &Value) -> impl Iterator<Item = usize> + use<> {
    let resolve = |index: i64, len: usize| usize::try_from(if index < 0 { index + len as i64 } else { index }).ok();
    let only = |position: Option<usize>| position.map_or(0..0, |position| position..position + 1).step_by(1);
    match (selector, value) {
        (Selector::Name(name), Value::Object(members)) => only(members.get_index_of(&**name)),
        (Selector::Index(index), Value::Array(elements)) => only(resolve(*index, elements.len())),
        (Selector::Slice { start, end, step }, Value::Array(elements)) => {
            (resolve(*start, elements.len()).unwrap_or(0)..resolve(*end, elements.len()).unwrap_or(0)).step_by(*step)
        }
        (Selector::All | Selector::Filter(_), _) => (0..usize::MAX).step_by(1),
        _ => only(None),
    }
}

impl Comparison {
    fn holds(self, left: &Value, right: &Value) -> bool {
        let order = match (left, right) {
            (Value::Number(left), Value::Number(right)) => left.compare(*right),
            (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
            (Value::Boolean(left), Value::Boolean(right)) => Some(left.cmp(right)),
            _ => (left == right).then_some(Ordering::Equal),
        };
        match self {
            Comparison::Equal => order.is_some_and(Ordering::is_eq),
            Comparison::NotEqual => order.is_none_or(Ordering::is_ne),
            Comparison::Less => order.is_some_and(Ordering::is_lt),
            Comparison::LessOrEqual => order.is_some_and(Ordering::is_le),
            Comparison::Greater => order.is_some_and(Ordering::is_gt),
            Comparison::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}
