//! `cmsgpack`: the interface of lua-cmsgpack 0.4.0, which has neither binary nor extension types.

use crate::number;
use crate::vm::{Error, Lua, Result, Value};

/// As in Redis, deeper tables are packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: u32 = 16;
/// Unpacking recurses.
const UNPACK_DEPTH_MAX: u32 = 1000;

pub(super) fn install(lua: &Lua) {
    lua.define("pack", pack);
    lua.define("unpack", |lua| unpack(lua, 0, 0));
    lua.define("unpack_one", |lua| unpack(lua, 1, lua.optional_integer(2, 0)?));
    lua.define("unpack_limit", |lua| unpack(lua, lua.integer_argument(2)?, lua.optional_integer(3, 0)?));
    for (name, text) in [("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")] {
        lua.push_str(text);
        lua.set_field(name);
    }
}

fn pack(lua: &Lua) -> Result<i32> {
    lua.require(lua.top() > 0, 0, "MessagePack pack needs input.")?;
    let mut packer = Packer { lua, output: vec![] };
    (1..=lua.top()).try_for_each(|index| packer.value(index, 0))?;
    lua.push_bytes(&packer.output).map(|()| 1)
}

struct Packer<'a> {
    lua: &'a Lua<'a>,
    output: Vec<u8>,
}

impl Packer<'_> {
    /// Writes a marker and the low `width` bytes of `bits`.
    fn write(&mut self, (marker, width): (u8, usize), bits: u64) -> Result {
        self.output.push(marker);
        self.lua.append(&mut self.output, &bits.to_be_bytes()[8 - width..])
    }

    fn value(&mut self, index: i32, depth: u32) -> Result {
        self.lua.charge(4)?;
        match self.lua.get(index) {
            Value::Boolean(value) => self.write((0xc2 + u8::from(value), 0), 0),
            Value::Number(number) => self.number(number),
            Value::String(text) => {
                let format = match text.len() {
                    length @ 0..0x20 => (0xa0 + length as u8, 0),
                    0x20..0x100 => (0xd9, 1),
                    0x100..0x1_0000 => (0xda, 2),
                    _ => (0xdb, 4),
                };
                self.write(format, text.len() as u64)?;
                self.lua.append(&mut self.output, text)
            }
            Value::Table if depth < PACK_DEPTH_MAX => self.table(index, depth + 1),
            _ => self.write((0xc0, 0), 0),
        }
    }

    fn number(&mut self, number: f64) -> Result {
        let integer = number::truncate(number);
        if integer as f64 != number {
            return match f64::from(number as f32) == number {
                true => self.write((0xca, 4), (number as f32).to_bits().into()),
                false => self.write((0xcb, 8), number.to_bits()),
            };
        }
        let format = match integer {
            -0x20..0x80 => (integer as u8, 0),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-0x20 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.write(format, integer as u64)
    }

    fn table(&mut self, table: i32, depth: u32) -> Result {
        let lua = self.lua;
        if let Some((length, _)) = lua.array_shape(table)?.filter(|(length, entries)| length == entries) {
            self.header(0x90, 0xdc, length as u64)?;
            for position in 1..=length {
                lua.push_element(table, position);
                self.value(lua.top(), depth)?;
                lua.pop(1);
            }
            return Ok(());
        }
        let mut entries = 0;
        lua.for_each(table, |_, _| {
            entries += 1;
            Ok(true)
        })?;
        self.header(0x80, 0xde, entries)?;
        lua.for_each(table, |key, value| {
            self.value(key, depth)?;
            self.value(value, depth).map(|()| true)
        })?;
        Ok(())
    }

    fn header(&mut self, short_marker: u8, long_marker: u8, length: u64) -> Result {
        let format = match length {
            0..0x10 => (short_marker + length as u8, 0),
            0x10..0x1_0000 => (long_marker, 2),
            _ => (long_marker + 1, 4),
        };
        self.write(format, length)
    }
}

/// Without a limit and an offset, returns all values. Otherwise the next offset comes first, or -1 at the end.
fn unpack(lua: &Lua, limit: isize, offset: isize) -> Result<i32> {
    let input = lua.bytes_argument(1)?;
    let length = input.len();
    if limit < 0 || offset < 0 {
        return Err(Error::Message(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    }
    let too_far = || Error::Message(format!("Start offset {offset} greater than input length {length}."));
    let mut unpacker = Unpacker { lua, rest: input.get(offset as usize..).ok_or_else(too_far)? };
    let (reads_all, mut count) = (limit == 0 && offset == 0, 0);
    while !unpacker.rest.is_empty() && (reads_all || (count as isize) < limit) {
        unpacker.value(0)?;
        count += 1;
    }
    if reads_all {
        return Ok(count);
    }
    lua.push_number(if unpacker.rest.is_empty() { -1.0 } else { (length - unpacker.rest.len()) as f64 });
    lua.insert(-count - 1);
    Ok(count + 1)
}

struct Unpacker<'a> {
    lua: &'a Lua<'a>,
    rest: &'a [u8],
}

/// A table whose entries follow in the input.
enum Container {
    Array(u64),
    Map(u64),
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        Ok(self.rest.split_off(..length as usize).ok_or("Missing bytes in input.")?)
    }

    fn unsigned(&mut self, width: u64) -> Result<u64> {
        Ok(self.take(width)?.iter().fold(0, |bits, byte| (bits << 8) | u64::from(*byte)))
    }

    fn value(&mut self, depth: u32) -> Result {
        let Some(container) = self.scalar_or_header()? else { return Ok(()) };
        if depth == UNPACK_DEPTH_MAX {
            return Err("Input is nested too deeply.".into());
        }
        self.lua.push_table();
        match container {
            Container::Array(length) => {
                for position in 1..=length {
                    self.value(depth + 1)?;
                    self.lua.set_element(position as i32);
                }
            }
            Container::Map(entries) => {
                for _ in 0..entries {
                    self.value(depth + 1)?;
                    self.value(depth + 1)?;
                    self.lua.set_entry_protected()?;
                }
            }
        }
        Ok(())
    }

    /// Pushes a scalar, or reads the header of a container.
    fn scalar_or_header(&mut self) -> Result<Option<Container>> {
        let lua = self.lua;
        lua.charge(4)?;
        lua.reserve(1)?;
        let marker = self.unsigned(1)?;
        match marker {
            0x00..=0x7f | 0xe0..=0xff => lua.push_number((marker as i8).into()),
            0x80..=0x8f => return Ok(Some(Container::Map(marker - 0x80))),
            0x90..=0x9f => return Ok(Some(Container::Array(marker - 0x90))),
            0xa0..=0xbf => lua.push_bytes(self.take(marker - 0xa0)?)?,
            0xc0 => lua.push_nil(),
            0xc2 | 0xc3 => lua.push_boolean(marker == 0xc3),
            0xca => lua.push_number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => lua.push_number(f64::from_bits(self.unsigned(8)?)),
            // Redis reads 0xcf, the unsigned 64-bit type, as signed.
            0xcc..=0xd3 => lua.push_number(number::from_big_endian(self.take(1 << (marker % 4))?, marker >= 0xcf)),
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (marker - 0xd9))?;
                lua.push_bytes(self.take(length)?)?;
            }
            0xdc | 0xdd => return Ok(Some(Container::Array(self.unsigned(2 << (marker - 0xdc))?))),
            0xde | 0xdf => return Ok(Some(Container::Map(self.unsigned(2 << (marker - 0xde))?))),
            _ => return Err("Bad data format in input.".into()),
        }
        Ok(None)
    }
}
