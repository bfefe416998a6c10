//! Expands a Roaring bitmap of Redis 8.12 into the string with the same bits.

use bytes::Bytes;
use kv_core::allowance;

use crate::input::Input;
use crate::{Error, Result};

const CORRUPT: Error = Error::Corrupt("bitmap");
const COOKIE_WITHOUT_RUNS: usize = 12346;
const COOKIE_WITH_RUNS: usize = 12347;
/// With runs, fewer containers have no table of offsets.
const INDEXED_CONTAINERS_MIN: usize = 4;
/// A container with more bits is stored as a bit set.
const ARRAY_BITS_MAX: usize = 4096;
const CONTAINER_BYTES: usize = 8192;

pub fn decode(input: &mut Input) -> Result<Bytes> {
    let length = input.length()?;
    let encoded = input.string()?;
    input.has_skipped |= length > input.string_bytes_max;
    if input.has_skipped {
        return Ok(Bytes::new());
    }
    input.count_decompressed(length)?;
    let mut string = vec![0; length as usize];
    let encoded = &mut Input::of_slice(&encoded, 0);
    for _ in 0..u64::from_le_bytes(encoded.array()?) {
        // No string is long enough for a bit above 2^32.
        let is_first = u32::from_le_bytes(encoded.array()?) == 0;
        read_containers(encoded, if is_first { &mut string } else { &mut [] })?;
    }
    if encoded.is_at_end()? { Ok(string.into()) } else { Err(CORRUPT) }
}

fn read_containers(input: &mut Input, string: &mut [u8]) -> Result<()> {
    let (count, runs) = match (short(input)?, short(input)?) {
        (COOKIE_WITH_RUNS, last) => (last + 1, input.bytes(last as u64 / 8 + 1)?.into_owned()),
        (COOKIE_WITHOUT_RUNS, 0) => (u32::from_le_bytes(input.array()?) as usize, vec![]),
        _ => return Err(CORRUPT),
    };
    let headers = (0..count).map(|_| Ok((short(input)?, short(input)? + 1))).collect::<Result<Vec<_>>>()?;
    if runs.is_empty() || count >= INDEXED_CONTAINERS_MIN {
        // The containers are read in order, so their offsets are not needed.
        input.skip(4 * count as u64)?;
    }
    if !headers.is_sorted_by(|left, right| left.0 < right.0) {
        return Err(CORRUPT);
    }
    for (index, (key, bits)) in headers.into_iter().enumerate() {
        let part = string.get_mut(key * CONTAINER_BYTES..).ok_or(CORRUPT)?;
        if runs.get(index / 8).is_some_and(|flags| flags >> (index % 8) & 1 == 1) {
            let mut end = 0;
            for _ in 0..short(input)? {
                let start = short(input)?;
                let length = short(input)? + 1;
                if start < end || start + length > 8 * CONTAINER_BYTES {
                    return Err(CORRUPT);
                }
                end = start + length;
                allowance::spend(length / 8)?;
                (start..end).try_for_each(|bit| set(part, bit))?;
            }
        } else if bits <= ARRAY_BITS_MAX {
            (0..bits).try_for_each(|_| set(part, short(input)?))?;
        } else {
            for (offset, byte) in input.bytes(CONTAINER_BYTES as u64)?.iter().enumerate().filter(|it| *it.1 != 0) {
                // Roaring numbers a byte's bits from the lowest, and Redis from the highest.
                *part.get_mut(offset).ok_or(CORRUPT)? = byte.reverse_bits();
            }
        }
    }
    Ok(())
}

/// Redis counts from the highest bit of a byte.
fn set(string: &mut [u8], bit: usize) -> Result<()> {
    *string.get_mut(bit / 8).ok_or(CORRUPT)? |= 0x80 >> (bit % 8);
    Ok(())
}

fn short(input: &mut Input) -> Result<usize> {
    Ok(u16::from_le_bytes(input.array()?).into())
}
