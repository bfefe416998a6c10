//! `cjson.encode`.

use crate::library::guards::push_proxied;
use crate::number;
use crate::run_state::JsonSettings;
use crate::vm::{Error, Lua, Result, Value};

/// Pushes the JSON text of the first argument.
pub(super) fn encode(lua: &Lua, settings: JsonSettings) -> Result {
    let mut encoder = Encoder { lua, settings, output: vec![] };
    encoder.value(1, 0)?;
    lua.push_bytes(&encoder.output)
}

struct Encoder<'a> {
    lua: &'a Lua<'a>,
    settings: JsonSettings,
    output: Vec<u8>,
}

fn unsupported(type_name: &str, reason: &str) -> Error {
    Error::Message(format!("Cannot serialise {type_name}: {reason}"))
}

impl Encoder<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result {
        self.lua.append(&mut self.output, bytes)
    }

    fn value(&mut self, index: i32, depth: i32) -> Result {
        self.lua.charge(4)?;
        match self.lua.get(index) {
            Value::Nil | Value::Null => self.write(b"null"),
            Value::Boolean(value) => self.write(if value { b"true" } else { b"false" }),
            Value::Number(number) => self.number(number),
            Value::String(text) => self.string(text),
            Value::Table => match self.array_length(index, depth + 1)? {
                None => self.object(index, depth + 1),
                Some(length) => self.array(index, length, depth + 1),
            },
            Value::Function | Value::Coroutine => Err(unsupported(self.lua.type_name(index), "type not supported")),
        }
    }

    /// `None` for a table that is encoded as an object.
    fn array_length(&self, table: i32, depth: i32) -> Result<Option<i32>> {
        let JsonSettings { encode_max_depth, sparse_convert, sparse_ratio, sparse_safe, .. } = self.settings;
        if depth > encode_max_depth.min(JsonSettings::DEPTH_MAX) {
            return Err(Error::Message(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if self.is_marked_as_array(table)? {
            return Ok(Some(self.lua.length(table) as i32));
        }
        let (length, entries) = self.lua.array_shape(table)?.unwrap_or_default();
        match sparse_ratio > 0 && length > entries.saturating_mul(sparse_ratio).max(sparse_safe) {
            false => Ok((length > 0).then_some(length)),
            true if sparse_convert == JsonSettings::ON => Ok(None),
            true => Err(unsupported("table", "excessively sparse array")),
        }
    }

    fn is_marked_as_array(&self, table: i32) -> Result<bool> {
        let top = self.lua.top();
        self.lua.reserve(3)?;
        if !self.lua.push_metatable(table) {
            return Ok(false);
        }
        push_proxied(self.lua, -1);
        self.lua.push_field(-1, "__is_cjson_array");
        let is_marked = self.lua.is_true(-1);
        self.lua.set_top(top);
        Ok(is_marked)
    }

    fn array(&mut self, table: i32, length: i32, depth: i32) -> Result {
        self.output.push(b'[');
        for position in 1..=length {
            if position > 1 {
                self.output.push(b',');
            }
            self.lua.push_element(table, position);
            self.value(self.lua.top(), depth)?;
            self.lua.pop(1);
        }
        self.write(b"]")
    }

    fn object(&mut self, table: i32, depth: i32) -> Result {
        self.output.push(b'{');
        let start = self.output.len();
        self.lua.for_each(table, |key, value| {
            if self.output.len() > start {
                self.output.push(b',');
            }
            self.key(key)?;
            self.value(value, depth).map(|()| true)
        })?;
        self.write(b"}")
    }

    fn key(&mut self, index: i32) -> Result {
        match self.lua.get(index) {
            Value::String(text) => self.string(text)?,
            Value::Number(number) => {
                self.output.push(b'"');
                self.number(number)?;
                self.output.push(b'"');
            }
            _ => return Err(unsupported(self.lua.type_name(index), "table key must be a number or string")),
        }
        self.write(b":")
    }

    fn number(&mut self, number: f64) -> Result {
        match (number.is_finite(), self.settings.encode_invalid_numbers) {
            (false, JsonSettings::OFF) => Err(unsupported("number", "must not be NaN or Inf")),
            (false, JsonSettings::ON) if number.is_nan() => self.write(b"nan"),
            (true, _) | (_, JsonSettings::ON) => {
                self.write(number::format(number, self.settings.number_precision).as_bytes())
            }
            _ => self.write(b"null"),
        }
    }

    fn string(&mut self, text: &[u8]) -> Result {
        let hex = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
        self.output.push(b'"');
        for chunk in text.chunks(4096) {
            self.lua.charge(chunk.len() / 4)?;
            self.lua.meter().check_size(self.output.len())?;
            self.lua.check_memory(self.output.len())?;
            for &byte in chunk {
                match byte {
                    b'"' | b'\\' | b'/' => self.output.extend([b'\\', byte]),
                    0x08 => self.output.extend(b"\\b"),
                    b'\t' => self.output.extend(b"\\t"),
                    b'\n' => self.output.extend(b"\\n"),
                    0x0c => self.output.extend(b"\\f"),
                    b'\r' => self.output.extend(b"\\r"),
                    _ if byte.is_ascii_control() => {
                        self.output.extend([b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)]);
                    }
                    _ => self.output.push(byte),
                }
            }
        }
        self.write(b"\"")
    }
}
