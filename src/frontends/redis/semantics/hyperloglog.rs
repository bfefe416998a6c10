//! HyperLogLogs in Redis's encoding, so that either system counts the other's values.
//!
//! A value is `HYLL`, an encoding byte, three unused bytes, a cached count and the registers. Dense registers take six
//! bits each. Sparse ones are run-length encoded: `00llllll` and `01llllll llllllll` are zeros, and `1vvvvvll` is a
//! value, where each number is one less than what it stands for.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Buf;
use kv_resp::Reply;

use super::entry::Entry;
use crate::arguments::{Arguments, weight};
use crate::error::{CommandError, CommandResult};

const INDEX_BITS: usize = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
const RANK_BITS: usize = 64 - INDEX_BITS;
const HASH_SEED: u64 = 0xadc8_3b19;

const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
const DENSE_PREFIX: &[u8] = b"HYLL\0";
/// For more elements, it is cheaper to decode the whole sketch.
const IN_PLACE_MAX: usize = 16;
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_VALUE_MAX: u8 = 32;
/// In the last byte of the header: the cached count is out of date.
const STALE: u8 = 0x80;
const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff";

/// Decoding, merging and encoding a sketch costs about as much as copying this many bytes.
pub const WORK_BYTES: usize = 2 * REGISTERS;

const INVALID: CommandError =
    CommandError::Coded(Cow::Borrowed("WRONGTYPE Key is not a valid HyperLogLog string value."));
const CORRUPT: CommandError = CommandError::Coded(Cow::Borrowed("INVALIDOBJ Corrupted HLL object detected"));

pub struct Sketch {
    header: [u8; HEADER_BYTES],
    registers: Vec<u8>,
}

impl Sketch {
    /// `None` is the empty sketch.
    pub fn decode(value: Option<&[u8]>) -> CommandResult<Sketch> {
        let value = value.unwrap_or(EMPTY);
        let (header, rest) = value.split_first_chunk().filter(|_| value.starts_with(b"HYLL")).ok_or(INVALID)?;
        let mut registers = Vec::with_capacity(REGISTERS);
        match header[ENCODING_AT] {
            0 if value.len() == DENSE_BYTES => {
                registers.resize(REGISTERS, 0);
                for (four, [a, b, c]) in registers.as_chunks_mut().0.iter_mut().zip(rest.as_chunks().0) {
                    let bits = u32::from_le_bytes([*a, *b, *c, 0]);
                    *four =
                        (bits & 63 | bits << 2 & 63 << 8 | bits << 4 & 63 << 16 | bits << 6 & 63 << 24).to_le_bytes();
                }
            }
            1 => {
                registers.resize(REGISTERS, 0);
                visit_runs(rest, |indexes, rank| {
                    if rank > 0 {
                        registers[indexes].fill(rank);
                    }
                })?;
            }
            _ => return Err(INVALID),
        }
        Ok(Sketch { header: *header, registers })
    }

    /// A sketch that was dense stays so.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.encode_sparse().unwrap_or_else(|| {
            let packed = self
                .registers
                .as_chunks::<4>()
                .0
                .iter()
                .flat_map(|[a, b, c, d]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]);
            let mut out = Vec::from_iter(self.header.into_iter().chain(packed));
            out[ENCODING_AT] = 0;
            out
        });
        out[HEADER_BYTES - 1] |= STALE;
        out
    }

    fn encode_sparse(&self) -> Option<Vec<u8>> {
        let mut out = (self.header[ENCODING_AT] == 1).then(|| self.header.to_vec())?;
        let mut rest = &self.registers[..];
        while let Some(run) = rest.split_off(..run_length(rest)).filter(|run| !run.is_empty()) {
            match (run[0], run.len() as u16 - 1) {
                (0, repeats @ ..64) => out.push(repeats as u8),
                (0, repeats) => out.extend((0x4000 | repeats).to_be_bytes()),
                (rank @ ..=SPARSE_VALUE_MAX, _) => {
                    out.extend(run.chunks(4).map(|part| 0x80 | (rank - 1) << 2 | (part.len() as u8 - 1)))
                }
                _ => return None,
            }
        }
        (out.len() <= SPARSE_BYTES_MAX).then_some(out)
    }

    /// Returns whether a register changed.
    fn add(&mut self, element: &[u8]) -> bool {
        let (index, rank) = register_of(element);
        let register = &mut self.registers[index];
        std::mem::replace(register, rank.max(*register)) < rank
    }

    pub fn merge(&mut self, other: &Sketch) {
        self.header[ENCODING_AT] &= other.header[ENCODING_AT];
        self.registers.iter_mut().zip(&other.registers).for_each(|(own, other)| *own = *other.max(own));
    }

    /// The improved estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
    pub fn count(&self) -> i64 {
        // With one counter for each rank, every increment would wait for an earlier one.
        let mut counters = [[0_u32; 8]; 64];
        for ranks in self.registers.as_chunks::<8>().0 {
            for (lane, rank) in ranks.iter().enumerate() {
                counters[usize::from(rank & 63)][lane] += 1;
            }
        }
        let histogram = counters.map(|lanes| f64::from(lanes.iter().sum::<u32>()));
        let m = REGISTERS as f64;
        let saturated = m * tau(1.0 - histogram[RANK_BITS + 1] / m);
        let sum = histogram[1..=RANK_BITS].iter().rfold(saturated, |sum, count| (sum + count) * 0.5);
        (0.5 * std::f64::consts::LOG2_E * m * m / (sum + m * sigma(histogram[0] / m))).round() as i64
    }
}

/// Calls `visit` with the registers and the rank of each run of a sparse sketch.
#[inline]
fn visit_runs(mut codes: &[u8], mut visit: impl FnMut(Range<usize>, u8)) -> CommandResult<()> {
    let mut start = 0;
    while let Some(code) = codes.split_off_first() {
        let (rank, repeats) = match code >> 6 {
            0 => (0, u16::from(*code)),
            1 => (0, u16::from_be_bytes([code & 63, *codes.split_off_first().ok_or(CORRUPT)?])),
            _ => ((code >> 2 & 31) + 1, u16::from(code & 3)),
        };
        let end = start + 1 + usize::from(repeats);
        if end > REGISTERS {
            return Err(CORRUPT);
        }
        visit(start..end, rank);
        start = end;
    }
    if start == REGISTERS { Ok(()) } else { Err(CORRUPT) }
}

/// How many registers at the start are equal. Most runs of a sparse sketch are long, so this compares blocks first.
fn run_length(registers: &[u8]) -> usize {
    const BLOCK: usize = 16;
    let Some(&rank) = registers.first() else { return 0 };
    let whole = BLOCK * registers.as_chunks().0.iter().take_while(|block| **block == [rank; BLOCK]).count();
    whole + registers[whole..].iter().take_while(|other| **other == rank).count()
}

/// The index of an element's register, and the rank that it must at least have.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur2::murmur64a(element, HASH_SEED);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1)
}

/// Both series converge to double precision within this many terms.
const TERMS: i32 = 64;

fn sigma(x: f64) -> f64 {
    let powers = std::iter::successors(Some(x * x), |power| Some(power * power));
    if x == 1.0 { f64::INFINITY } else { (0..TERMS).zip(powers).fold(x, |sum, (k, power)| sum + power * 2_f64.powi(k)) }
}

fn tau(x: f64) -> f64 {
    let roots = std::iter::successors(Some(x.sqrt()), |root| Some(root.sqrt()));
    (1..=TERMS).zip(roots).fold(1.0 - x, |sum, (k, root)| sum - (1.0 - root).powi(2) * 0.5_f64.powi(k)) / 3.0
}

/// Stores the sketch if it is new or if `change` says that it has changed, and replies which.
fn update(entry: &mut Entry, change: impl FnOnce(&mut Sketch) -> CommandResult<bool>) -> CommandResult {
    let mut sketch = Sketch::decode(entry.string()?.as_deref())?;
    let is_changed = change(&mut sketch)? || !entry.exists()?;
    entry.charge(WORK_BYTES);
    if is_changed {
        entry.replace_string(&sketch.encode())?;
    }
    Ok(Reply::Integer(is_changed.into()))
}

pub fn pfadd(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    let elements = arguments.rest();
    kv_core::allowance::spend(weight(elements) / kv_core::allowance::BYTES_PER_WORK_UNIT)?;
    let header = entry.read_string(0..HEADER_BYTES)?.to_vec();
    if elements.len() > IN_PLACE_MAX || entry.string_len()? != DENSE_BYTES || !header.starts_with(DENSE_PREFIX) {
        return update(entry, |sketch| Ok(elements.iter().filter(|element| sketch.add(element)).count() > 0));
    }
    let mut is_changed = false;
    for element in elements {
        is_changed |= add_in_place(entry, element)?;
    }
    if is_changed && header[HEADER_BYTES - 1] & STALE == 0 {
        entry.write_string(HEADER_BYTES - 1, &[header[HEADER_BYTES - 1] | STALE])?;
    }
    Ok(Reply::Integer(is_changed.into()))
}

/// For a dense sketch. Returns whether a register changed.
fn add_in_place(entry: &mut Entry, element: &[u8]) -> CommandResult<bool> {
    let (index, rank) = register_of(element);
    let offset = HEADER_BYTES + index / 4 * 3;
    let shift = index % 4 * 6;
    let registers = entry.read_string(offset..offset + 3)?.get_uint_le(3);
    if registers >> shift & 63 >= u64::from(rank) {
        return Ok(false);
    }
    let changed = registers & !(63 << shift) | u64::from(rank) << shift;
    entry.write_string(offset, &changed.to_le_bytes()[..3]).map(|()| true)
}

/// `kv.pfmerge sketch` merges in one step, so it loses no concurrent `PFADD`.
pub fn merge(arguments: &mut Arguments, entry: &mut Entry) -> CommandResult {
    update(entry, |sketch| {
        sketch.merge(&Sketch::decode(Some(arguments.bytes()?))?);
        Ok(true)
    })
}
