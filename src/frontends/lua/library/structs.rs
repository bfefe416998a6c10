//! `struct`: packs values into binary records. The defaults are those of Redis on x86-64, on every node.

use crate::number;
use crate::vm::{Error, Lua, Result};

const INTEGER_BYTES_MAX: usize = 32;

pub(super) fn install(lua: &Lua) {
    lua.define("pack", pack);
    lua.define("unpack", unpack);
    lua.define("size", size);
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// `cN`. `c0` takes its length from the argument, or from the previous result.
    Bytes,
    /// `s`: a string that ends with a NUL.
    Terminated,
}

struct Field {
    kind: Kind,
    offset: usize,
    size: usize,
}

/// Reads the format string in the first argument.
struct Format<'a> {
    lua: &'a Lua<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(lua: &'a Lua) -> Result<Format<'a>> {
        Ok(Format { lua, rest: lua.bytes_argument(1)?, is_big_endian: false, alignment: 1 })
    }

    /// The next field, aligned at or after `offset`.
    fn next_field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&option @ 1..) = self.rest.split_off_first() {
            self.lua.charge(4)?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.count(4)?),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Bytes, self.count(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.apply_modifier(option)?;
                    continue;
                }
            };
            if kind == integer && size > INTEGER_BYTES_MAX {
                return Err(Error::Message(format!(
                    "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                )));
            }
            let alignment = if kind == Kind::Bytes { 1 } else { size.clamp(1, self.alignment) };
            let mask = alignment - 1;
            return Ok(Some(Field { kind, offset: offset + ((alignment - (offset & mask)) & mask), size }));
        }
        Ok(None)
    }

    fn apply_modifier(&mut self, option: u8) -> Result {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => return Err(Error::Message(format!("alignment {other} is not a power of 2"))),
            },
            _ => return Err(Error::Argument(1, format!("invalid format option '{}'", char::from(option)))),
        }
        Ok(())
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        let count = digits.iter().try_fold(0i32, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()));
        Ok(if digits.is_empty() { default } else { count.ok_or("integral size overflow")? as usize })
    }

    /// Converts between little-endian and the format's byte order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn pack(lua: &Lua) -> Result<i32> {
    let (mut format, mut output, mut index) = (Format::new(lua)?, vec![], 1);
    // Redis reports a missing argument as nil.
    lua.push_nil();
    while let Some(Field { kind, offset, size }) = format.next_field(output.len())? {
        output.resize(offset, 0);
        index += i32::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => lua.append(&mut output, &[0])?,
            Kind::Bytes | Kind::Terminated => {
                let text = lua.bytes_argument(index)?;
                lua.require(text.len() >= size, index + 1, "string too short")?;
                lua.append(&mut output, if size == 0 { text } else { &text[..size] })?;
                output.extend((kind == Kind::Terminated).then_some(0));
            }
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                let bits = match (kind, size, lua.number_argument(index)?) {
                    (Kind::Float, 4, number) => (number as f32).to_bits().into(),
                    (Kind::Float, _, number) => number.to_bits(),
                    (_, _, number) if number < 0.0 => number as i64 as u64,
                    (_, _, number) => number as u64,
                };
                lua.append(&mut output, &bits.to_le_bytes())?;
                output.resize(offset + size, 0);
                format.reorder(&mut output[offset..]);
            }
        }
    }
    lua.push_bytes(&output).map(|()| 1)
}

fn unpack(lua: &Lua) -> Result<i32> {
    let (mut format, data, first) = (Format::new(lua)?, lua.bytes_argument(2)?, lua.optional_integer(3, 1)?);
    lua.require(first > 0, 3, "offset must be 1 or greater")?;
    let (mut position, arguments) = (first as usize - 1, lua.top());
    let too_short = || Error::Argument(2, "data string too short".into());
    while let Some(Field { kind, offset, mut size }) = format.next_field(position)? {
        lua.reserve(2)?;
        let rest = data.get(offset..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            size = 1 + rest.iter().position(|byte| *byte == 0).ok_or("unfinished string in data")?;
        } else if kind == Kind::Bytes && size == 0 {
            let previous = lua.to_integer(-1).filter(|_| lua.top() > arguments);
            size = previous.ok_or("format 'c0' needs a previous size")? as usize;
            lua.pop(1);
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        match kind {
            Kind::Padding => {}
            Kind::Bytes => lua.push_bytes(bytes)?,
            Kind::Terminated => lua.push_bytes(&bytes[..size - 1])?,
            Kind::Signed | Kind::Unsigned | Kind::Float => lua.push_number(read_number(&format, kind, bytes)),
        }
        position = offset + size;
    }
    lua.push_number((position + 1) as f64);
    Ok(lua.top() - arguments)
}

fn read_number(format: &Format, kind: Kind, bytes: &[u8]) -> f64 {
    let (mut padded, size) = ([0; INTEGER_BYTES_MAX], bytes.len());
    padded[..size].copy_from_slice(bytes);
    format.reorder(&mut padded[..size]);
    let bits = u64::from_le_bytes(std::array::from_fn(|at| padded[at]));
    match (kind, size) {
        (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
        (Kind::Float, _) => f64::from_bits(bits),
        _ => number::from_big_endian(&bits.to_be_bytes()[8 - size.clamp(1, 8)..], kind == Kind::Signed),
    }
}

fn size(lua: &Lua) -> Result<i32> {
    let (mut format, mut total) = (Format::new(lua)?, 0);
    while let Some(Field { kind, offset, size }) = format.next_field(total)? {
        lua.require(kind != Kind::Terminated, 1, "option 's' has no fixed size")?;
        lua.require(kind != Kind::Bytes || size > 0, 1, "option 'c0' has no fixed size")?;
        total = offset + size;
    }
    lua.push_number(total as f64);
    Ok(1)
}
