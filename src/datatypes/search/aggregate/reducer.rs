//! The functions of `REDUCE`.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::arguments::{Arguments, property};
use crate::matches::{Cell, Row};
use crate::{Result, unsupported};

type Function = fn(&[&Cell]) -> Cell;

pub struct Reducer {
    function: Function,
    pub input: Option<Bytes>,
    pub name: Bytes,
}

impl Reducer {
    pub fn parse(arguments: &mut Arguments) -> Result<Reducer> {
        let kind = arguments.keyword()?;
        let function: Function = match &*kind {
            "COUNT" => |cells| Cell::Number(cells.len() as f64),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => |cells| Cell::Number(distinct(cells).len() as f64),
            "SUM" => |cells| Cell::Number(sum(cells)),
            "AVG" => |cells| Cell::Number(sum(cells) / numbers(cells).count() as f64),
            "MIN" => |cells| Cell::Number(numbers(cells).fold(f64::INFINITY, f64::min)),
            "MAX" => |cells| Cell::Number(numbers(cells).fold(f64::NEG_INFINITY, f64::max)),
            "TOLIST" => |cells| Cell::List(distinct(cells).into_iter().cloned().collect()),
            "FIRST_VALUE" => |cells| cells[0].clone(),
            _ => return unsupported("the reducer", kind.as_bytes()),
        };
        let input = match arguments.list()?.rest {
            [] if kind == "COUNT" => None,
            [input] if kind != "COUNT" => Some(property(input)),
            [_, extra, ..] => return unsupported(&format!("for {kind}, the argument"), extra),
            _ => return arguments.expected("one property, or none for COUNT"),
        };
        let generated = [b"__generated_alias", kind.as_bytes(), input.as_deref().unwrap_or_default()].concat();
        Ok(Reducer { function, input, name: arguments.alias()?.unwrap_or(generated.to_ascii_lowercase().into()) })
    }

    pub fn reduce(&self, rows: &[Row]) -> Cell {
        let input = self.input.as_deref().unwrap_or_default();
        (self.function)(&Vec::from_iter(rows.iter().map(|row| row.get(input))))
    }
}

fn numbers(cells: &[&Cell]) -> impl Iterator<Item = f64> {
    cells.iter().filter_map(|cell| cell.to_number())
}

fn sum(cells: &[&Cell]) -> f64 {
    numbers(cells).fold(0.0, |sum, number| sum + number)
}

/// The elements of a list count by themselves.
fn distinct<'a>(cells: &[&'a Cell]) -> BTreeSet<&'a Cell> {
    let elements = |cell: &&'a Cell| if let Cell::List(list) = cell { &list[..] } else { std::slice::from_ref(*cell) };
    cells.iter().flat_map(elements).filter(|cell| !cell.is_null()).collect()
}
