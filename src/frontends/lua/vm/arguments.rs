//! Argument checks, with the messages of Lua's own functions.

use super::{Error, Lua, Result, Value};

impl Lua<'_> {
    pub fn type_error(&self, index: i32, expected: &str) -> Error {
        Error::Argument(index, format!("{expected} expected, got {}", self.type_name(index)))
    }

    pub fn require(&self, condition: bool, index: i32, message: &str) -> Result {
        if condition { Ok(()) } else { Err(Error::Argument(index, message.into())) }
    }

    pub fn table_argument(&self, index: i32) -> Result {
        if self.is_table(index) { Ok(()) } else { Err(self.type_error(index, "table")) }
    }

    pub fn bytes_argument(&self, index: i32) -> Result<&[u8]> {
        self.to_bytes(index).ok_or_else(|| self.type_error(index, "string"))
    }

    pub fn number_argument(&self, index: i32) -> Result<f64> {
        self.charge(1)?;
        self.to_number(index).ok_or_else(|| self.type_error(index, "number"))
    }

    pub fn integer_argument(&self, index: i32) -> Result<isize> {
        self.charge(1)?;
        self.to_integer(index).ok_or_else(|| self.type_error(index, "number"))
    }

    pub fn optional_integer(&self, index: i32, default: isize) -> Result<isize> {
        if self.get(index) == Value::Nil { Ok(default) } else { self.integer_argument(index) }
    }
}
