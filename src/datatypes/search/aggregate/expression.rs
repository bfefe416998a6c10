//! The expressions of `APPLY` and `FILTER`. Arithmetic on a missing property yields a null.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::allowance::BYTES_PER_WORK_UNIT;

use super::functions::{self, Function};
use crate::arguments::{keyword, parse_number};
use crate::matches::{Cell, Row};
use crate::query::scanner::{Scanner, unescape};
use crate::{Meter, Result, check_size, invalid, quote, unsupported};

/// From the loosest to the tightest.
const OPERATORS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];

/// For the arguments of one function.
const ARGUMENT_BYTES_MAX: usize = 64 << 20;

/// Gets each property that an expression uses.
type OnProperty<'a> = &'a mut dyn FnMut(&Bytes) -> Result<()>;

pub enum Expression {
    Literal(Cell),
    Property(Bytes),
    Parameter(Bytes),
    Call(Function, Vec<Expression>),
    /// A condition, and the results if it is true and if it is false.
    Case(Box<[Expression; 3]>),
    /// Evaluated from left to right.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
}

impl Expression {
    pub fn parse(text: &[u8], on_property: OnProperty) -> Result<Expression> {
        let mut input = Scanner::new(text);
        let expression = chain(&mut input, 0, on_property)?;
        if input.peek().is_some() { input.expected("an operator") } else { Ok(expression) }
    }

    pub fn evaluate(&self, row: &Row, parameters: &BTreeMap<Bytes, Bytes>, meter: Meter) -> Result<Cell> {
        let cell = match self {
            Expression::Literal(cell) => cell.clone(),
            Expression::Property(name) => row.get(name).clone(),
            Expression::Parameter(name) => match parameters.get(name) {
                Some(value) => Cell::Text(value.clone()),
                None => return invalid(format!("No such parameter {}", quote(name))),
            },
            Expression::Call(function, arguments) => {
                let mut cells = Vec::with_capacity(arguments.len());
                let mut bytes = 0;
                for argument in arguments {
                    bytes += cells.push_mut(argument.evaluate(row, parameters, meter)?).bytes();
                    check_size(bytes, ARGUMENT_BYTES_MAX)?;
                }
                function(&cells)?
            }
            Expression::Case(parts) => {
                let [condition, if_true, if_false] = &**parts;
                let chosen = if is_true(&condition.evaluate(row, parameters, meter)?) { if_true } else { if_false };
                chosen.evaluate(row, parameters, meter)?
            }
            Expression::Chain(first, rest) => {
                let mut left = first.evaluate(row, parameters, meter)?;
                for (operator, right) in rest {
                    left = match *operator {
                        "||" => boolean(is_true(&left) || is_true(&right.evaluate(row, parameters, meter)?)),
                        "&&" => boolean(is_true(&left) && is_true(&right.evaluate(row, parameters, meter)?)),
                        _ => binary(operator, &left, &right.evaluate(row, parameters, meter)?)?,
                    };
                }
                left
            }
        };
        meter(1 + cell.bytes() / BYTES_PER_WORK_UNIT).map(|()| cell)
    }
}

/// Parses the operators from `level` on.
fn chain(input: &mut Scanner, level: usize, on_property: OnProperty) -> Result<Expression> {
    input.descend()?;
    let first = operand(input, on_property)?;
    let mut rest = vec![];
    let operators = (level..OPERATORS.len()).flat_map(|level| OPERATORS[level].iter().map(move |text| (level, *text)));
    while let Some((level, operator)) = operators.clone().find(|(_, operator)| input.eat(operator)) {
        rest.push((operator, chain(input, level + usize::from(operator != "^"), on_property)?));
    }
    input.depth -= 1;
    Ok(if rest.is_empty() { first } else { Expression::Chain(first.into(), rest) })
}

fn operand(input: &mut Scanner, on_property: OnProperty) -> Result<Expression> {
    if let Some(text) = input.quoted() {
        return Ok(Expression::Literal(Cell::Text(unescape(text).into())));
    } else if input.eat("@") {
        let name = input.word()?.into();
        return on_property(&name).map(|()| Expression::Property(name));
    } else if input.eat("$") {
        return Ok(Expression::Parameter(input.word()?.into()));
    } else if input.eat("(") {
        let inner = chain(input, 0, on_property)?;
        return input.require(")").map(|()| inner);
    } else if matches!(input.peek(), Some(b'0'..=b'9' | b'.')) {
        return number(input);
    }
    let sign = ["-", "!"].into_iter().find(|sign| input.eat(sign));
    let name = sign.map_or_else(|| input.word(), |sign| Ok(sign.into()))?;
    let upper = keyword(&name);
    match &*upper {
        "NULL" => return Ok(Expression::Literal(Cell::Null)),
        "INF" => return Ok(Expression::Literal(Cell::Number(f64::INFINITY))),
        "CASE" => {
            let Ok(parts) = Box::try_from(arguments(input, on_property)?) else {
                return input.expected("three arguments of `case` before this");
            };
            return Ok(Expression::Case(parts));
        }
        _ => {}
    }
    let Some((counts, function)) = functions::find(&upper) else { return unsupported("the function", &name) };
    let arguments = arguments(input, on_property)?;
    if !counts.contains(&arguments.len()) {
        return invalid(format!("the function {} does not take {} arguments", quote(&name), arguments.len()));
    }
    Ok(Expression::Call(function, arguments))
}

/// A single argument needs no parentheses.
fn arguments(input: &mut Scanner, on_property: OnProperty) -> Result<Vec<Expression>> {
    if !input.eat("(") {
        return Ok(vec![chain(input, OPERATORS.len(), on_property)?]);
    }
    let mut arguments = vec![chain(input, 0, on_property)?];
    while input.eat(",") {
        arguments.push(chain(input, 0, on_property)?);
    }
    input.require(")").map(|()| arguments)
}

fn number(input: &mut Scanner) -> Result<Expression> {
    let start = input.rest;
    input.take_while(|byte| byte.is_ascii_digit() || byte == b'.');
    if ["e-", "e+", "e"].iter().any(|exponent| input.eat_adjacent(exponent)) {
        input.take_while(|byte| byte.is_ascii_digit());
    }
    let number = parse_number(&start[..start.len() - input.rest.len()]);
    number.map_or_else(|| input.expected("a number"), |number| Ok(Expression::Literal(Cell::Number(number))))
}

pub fn is_true(cell: &Cell) -> bool {
    match cell {
        Cell::Number(number) => *number != 0.0,
        Cell::Text(text) => !text.is_empty(),
        Cell::List(cells) => !cells.is_empty(),
        Cell::Null => false,
    }
}

pub fn boolean(value: bool) -> Cell {
    Cell::Number(u8::from(value).into())
}

pub fn calculate(cell: &Cell, function: impl Fn(f64) -> f64) -> Result<Cell> {
    match cell.to_number() {
        Some(number) => Ok(Cell::Number(function(number) + 0.0)),
        None if cell.is_null() => Ok(Cell::Null),
        None => invalid(format!("Could not convert {} to a number", quote(&cell.to_text().unwrap_or_default()))),
    }
}

fn binary(operator: &str, left: &Cell, right: &Cell) -> Result<Cell> {
    let order = || match (left, right) {
        (Cell::Number(_), _) | (_, Cell::Number(_)) => left.to_number()?.partial_cmp(&right.to_number()?),
        _ => (left.is_null() == right.is_null()).then(|| left.cmp(right)),
    };
    let function: fn(f64, f64) -> f64 = match operator {
        "==" => return Ok(boolean(order().is_some_and(|order| order.is_eq()))),
        "!=" => return Ok(boolean(order().is_none_or(|order| order.is_ne()))),
        "<" => return Ok(boolean(order().is_some_and(|order| order.is_lt()))),
        "<=" => return Ok(boolean(order().is_some_and(|order| order.is_le()))),
        ">" => return Ok(boolean(order().is_some_and(|order| order.is_gt()))),
        ">=" => return Ok(boolean(order().is_some_and(|order| order.is_ge()))),
        "+" => |left, right| left + right,
        "-" => |left, right| left - right,
        "*" => |left, right| left * right,
        "/" => |left, right| left / right,
        "%" => |left, right| left % right,
        _ => f64::powf,
    };
    match calculate(right, |number| number)? {
        Cell::Number(right) => calculate(left, |left| function(left, right)),
        null => Ok(null),
    }
}
