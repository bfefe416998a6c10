//! Strings as bitmaps. Bit 0 is the most significant bit of the first byte.

use std::ops::Range;

use kv_resp::Reply;

use super::entry::Entry;
use super::strings::resolve_range;
use crate::arguments::{Arguments, parse_integer};
use crate::error::{CommandError, CommandResult};

/// A long string is read in parts of this size, which stay in the processor's cache.
const PART_BYTES: usize = 64 << 10;
/// A search skips this many bytes at a time.
const BLOCK_BYTES: usize = 128;

pub fn getbit(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (index, mask) = parse_offset(arguments)?;
    Ok(Reply::Integer(byte_at(entry, index)?.is_some_and(|byte| byte & mask != 0).into()))
}

pub fn setbit(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (index, mask) = parse_offset(arguments)?;
    let Ok(wanted @ 0..=1) = arguments.integer() else {
        return Err(CommandError::other("bit is not an integer or out of range"));
    };
    let stored = byte_at(entry, index)?;
    let old = stored.unwrap_or(0);
    let new = if wanted == 1 { old | mask } else { old & !mask };
    if stored != Some(new) {
        entry.write_string(index, &[new])?;
    }
    Ok(Reply::Integer((old & mask != 0).into()))
}

pub fn bitcount(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let (start, end) = match arguments.rest().len() {
        0 => (0, -1),
        2 | 3 => (arguments.integer()?, arguments.integer()?),
        _ => return Err(CommandError::Syntax),
    };
    let unit = parse_unit(arguments)?;
    let bits =
        resolve_range(entry.string_len()? * 8 / unit, start, end).map(|range| range.start * unit..range.end * unit);
    let Some(bits) = bits else { return Ok(Reply::Integer(0)) };
    let mut count = 0;
    for bytes in parts_of(&bits) {
        let offset = 8 * bytes.start;
        let within = bits.start.saturating_sub(offset)..bits.end.min(8 * bytes.end) - offset;
        count += count_ones(&entry.read_string(bytes)?, &within);
    }
    entry.charge(bits.len() / 8);
    Ok(Reply::count(count))
}

/// The ranges of bytes that have these bits. They are aligned, so that no page of the string is read twice.
fn parts_of(bits: &Range<usize>) -> impl Iterator<Item = Range<usize>> + use<> {
    let first = bits.start / 8;
    let end = bits.end.div_ceil(8);
    let starts = (first - first % PART_BYTES..end).step_by(PART_BYTES);
    starts.map(move |start| start.max(first)..end.min(start + PART_BYTES))
}

pub fn bitpos(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let wanted @ 0..=1 = arguments.integer()? else {
        return Err(CommandError::other("The bit argument must be 1 or 0."));
    };
    let start = match arguments.rest().len() {
        0 => 0,
        1..=3 => arguments.integer()?,
        _ => return Err(CommandError::Syntax),
    };
    let (end, unit) = (arguments.optional(), parse_unit(arguments)?);
    let last = end.map_or(Ok(-1), |end| parse_integer(end))?;
    let units = entry.string_len()? * 8 / unit;
    if !entry.exists()? {
        return Ok(Reply::Integer(-wanted));
    }
    let [start, last] = [start, last].map(|at| at.max(-(units as i64)));
    let Some(range) = resolve_range(units, start, last) else { return Ok(Reply::Integer(-1)) };
    let bits = range.start * unit..range.end * unit;
    let found = find_bit(entry, &bits, if wanted == 1 { 0 } else { 0xff })?;
    // Unless the range has an end, the string continues with zeros.
    Ok(found.or((wanted == 0 && end.is_none()).then_some(bits.end)).map_or(Reply::Integer(-1), Reply::count))
}

/// In bits.
fn parse_unit(arguments: &mut Arguments) -> CommandResult<usize> {
    match arguments.keyword().as_deref() {
        None | Some("BYTE") => Ok(8),
        Some("BIT") => Ok(1),
        Some(_) => Err(CommandError::Syntax),
    }
}

/// The index of a bit's byte, and its mask.
fn parse_offset(arguments: &mut Arguments) -> CommandResult<(usize, u8)> {
    let offset = arguments.integer().ok().and_then(|offset| u32::try_from(offset).ok());
    let offset = offset.ok_or(CommandError::other("bit offset is not an integer or out of range"))?;
    Ok(((offset / 8) as usize, 0x80 >> (offset % 8)))
}

/// `None` beyond the end of the string.
fn byte_at(entry: &Entry, index: usize) -> CommandResult<Option<u8>> {
    Ok(entry.read_string(index..index + 1)?.first().copied())
}

/// The first of `bits` that differs from those of the byte `other`.
fn find_bit(entry: &mut Entry, bits: &Range<usize>, other: u8) -> CommandResult<Option<usize>> {
    for bytes in parts_of(bits) {
        let start = bytes.start;
        let part = entry.read_string(bytes)?;
        entry.charge(part.len());
        let is_uniform = |block: &&[u8; BLOCK_BYTES]| block.iter().fold(0, |any, byte| any | (byte ^ other)) == 0;
        let skipped = BLOCK_BYTES * part.as_chunks().0.iter().take_while(is_uniform).count();
        let found = (start + skipped..start + part.len())
            .filter(|index| part[index - start] != other)
            .flat_map(|index| index * 8..index * 8 + 8)
            .find(|at| bits.contains(at) && (part[at / 8 - start] ^ other) & 0x80 >> (at % 8) != 0);
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// `bits` must not be empty.
fn count_ones(value: &[u8], bits: &Range<usize>) -> usize {
    let (first, last) = (bits.start, bits.end - 1);
    let before = (value[first / 8] & !(0xff >> (first % 8))).count_ones();
    let after = (value[last / 8] & (0x7f >> (last % 8))).count_ones();
    simd_popcnt::popcnt(&value[first / 8..=last / 8]) as usize - (before + after) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ones_are_counted_between_any_two_bits() {
        let value = b"more than a word";
        let bit = |at: usize| usize::from((value[at / 8] >> (7 - at % 8)) & 1);
        for start in 0..value.len() * 8 {
            for end in start + 1..=value.len() * 8 {
                assert_eq!(count_ones(value, &(start..end)), (start..end).map(bit).sum::<usize>(), "{start} {end}");
            }
        }
    }
}
