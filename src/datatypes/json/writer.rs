//! Writes JSON text of a limited size and depth.

use std::io::Write;

use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};

use crate::{DEPTH_MAX, Error, Result, Value};

/// The writer accounts for its work after this much output.
const STEP_BYTES: usize = 4096;

/// The options of `JSON.GET`.
#[derive(Clone, Copy, Default, PartialEq)]
pub struct Style<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

pub struct Writer<'a> {
    style: Style<'a>,
    out: Vec<u8>,
    bytes_max: usize,
    accounted_bytes: usize,
    indentation: usize,
}

impl<'a> Writer<'a> {
    pub fn new(style: Style<'a>, bytes_max: usize) -> Writer<'a> {
        Writer { style, out: vec![], bytes_max, accounted_bytes: 0, indentation: 0 }
    }

    pub fn finish(self) -> Vec<u8> {
        self.out
    }

    pub fn value(&mut self, value: &Value) -> Result<()> {
        self.nested(value, 0)
    }

    fn nested(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            Value::Null => self.raw(b"null"),
            Value::Boolean(value) => self.raw(if *value { b"true" } else { b"false" }),
            Value::Number(number) => {
                write!(self.out, "{number}").expect("writing to memory succeeds");
                self.check_size()
            }
            Value::String(text) => self.string(text),
            _ if depth == DEPTH_MAX => Err(Error::TooDeep),
            Value::Array(elements) => self.list(b"[]", elements, |writer, element| writer.nested(element, depth + 1)),
            Value::Object(members) => self.list(b"{}", members.iter(), |writer, (name, value)| {
                writer.name(name)?;
                writer.nested(value, depth + 1)
            }),
        }
    }

    /// Writes an array or an object.
    pub fn list<T, E: From<Error>>(
        &mut self,
        brackets: &[u8; 2],
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        self.out.push(brackets[0]);
        self.indentation += 1;
        let start = self.out.len();
        for item in items {
            if self.out.len() > start {
                self.out.push(b',');
            }
            self.new_line()?;
            write(self, item)?;
        }
        self.indentation -= 1;
        if self.out.len() > start {
            self.new_line()?;
        }
        Ok(self.raw(&brackets[1..])?)
    }

    /// Starts a member of an object.
    pub fn name(&mut self, name: &str) -> Result<()> {
        self.string(name)?;
        self.out.push(b':');
        self.raw(self.style.space)
    }

    fn string(&mut self, text: &str) -> Result<()> {
        serde_json::to_writer(&mut self.out, text).expect("writing to memory succeeds");
        self.check_size()
    }

    fn new_line(&mut self) -> Result<()> {
        self.raw(self.style.newline)?;
        let levels = if self.style.indent.is_empty() { 0 } else { self.indentation };
        (0..levels).try_for_each(|_| self.raw(self.style.indent))
    }

    #[inline]
    fn raw(&mut self, bytes: &[u8]) -> Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.out.extend_from_slice(bytes);
        self.check_size()
    }

    #[inline]
    fn check_size(&mut self) -> Result<()> {
        if let added @ STEP_BYTES.. = self.out.len() - self.accounted_bytes {
            self.accounted_bytes = self.out.len();
            allowance::spend(8 * added / BYTES_PER_WORK_UNIT)?;
        }
        if self.out.len() > self.bytes_max { Err(Error::TooLarge(self.bytes_max)) } else { Ok(()) }
    }
}
