//! `bit`: the interface of Lua BitOp, on signed 32-bit integers.

use crate::vm::{Lua, Result};

pub(super) fn install(lua: &Lua) {
    lua.define("tobit", |lua| result(lua, operand(lua, 1)?));
    lua.define("bnot", |lua| result(lua, !operand(lua, 1)?));
    lua.define("bswap", |lua| result(lua, operand(lua, 1)?.swap_bytes()));
    lua.define("band", |lua| fold(lua, |left, right| left & right));
    lua.define("bor", |lua| fold(lua, |left, right| left | right));
    lua.define("bxor", |lua| fold(lua, |left, right| left ^ right));
    lua.define("lshift", |lua| shift(lua, u32::wrapping_shl));
    lua.define("rshift", |lua| shift(lua, u32::wrapping_shr));
    lua.define("arshift", |lua| shift(lua, |bits, by| (bits as i32).wrapping_shr(by) as u32));
    lua.define("rol", |lua| shift(lua, u32::rotate_left));
    lua.define("ror", |lua| shift(lua, u32::rotate_right));
    lua.define("tohex", to_hex);
}

fn operand(lua: &Lua, index: i32) -> Result<u32> {
    // Adding 2^52 + 2^51 rounds to an integer and leaves it, modulo 2^32, in the low bits of the mantissa.
    Ok((lua.number_argument(index)? + (3u64 << 51) as f64).to_bits() as u32)
}

fn result(lua: &Lua, bits: u32) -> Result<i32> {
    lua.push_number((bits as i32).into());
    Ok(1)
}

fn fold(lua: &Lua, operator: fn(u32, u32) -> u32) -> Result<i32> {
    let mut bits = operand(lua, 1)?;
    for index in 2..=lua.top() {
        bits = operator(bits, operand(lua, index)?);
    }
    result(lua, bits)
}

fn shift(lua: &Lua, operator: fn(u32, u32) -> u32) -> Result<i32> {
    result(lua, operator(operand(lua, 1)?, operand(lua, 2)?))
}

fn to_hex(lua: &Lua) -> Result<i32> {
    let bits = operand(lua, 1)?;
    let digits = if lua.top() < 2 { 8 } else { operand(lua, 2)? as i32 };
    let text = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    lua.push_str(&text[8 - digits.unsigned_abs().min(8) as usize..]);
    Ok(1)
}
