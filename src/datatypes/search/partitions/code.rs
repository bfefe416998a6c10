//! Codes with two bits for each dimension, and the distances that they estimate. This is RaBitQ (Gao and Long, SIGMOD
//! 2024) with a second bit, which halves the error. A search then reads a third as many whole vectors.
//!
//! All vectors here are [rotated](rotate). A code describes a vector's *residual* `r`, its difference from a centroid
//! `c`. It has `|r|²`, `r·c` and a scale as little-endian `f32`, and then two sets of signs, `s` and `t`. Each element
//! of `2s + t` is -3, -1, 1 or 3, and is roughly proportional to that of `r`. For any `q`, the scale times `(2s + t)·q`
//! is an unbiased estimate of `r·q`.

use std::f32::consts::FRAC_1_SQRT_2;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::kernels::{PLANES, disagreements, dot, squared_distance};

const WORD_BITS: usize = u64::BITS as usize;
const CODE_BITS: usize = 2;
const FACTOR_BYTES: usize = 3 * size_of::<f32>();
const ROTATION_ROUNDS: u64 = 2;
/// The step between a query's levels that has the least error for a normal distribution, in standard deviations.
const LEVEL_STEP: f32 = 0.335;
/// The standard deviation of an estimate of `r·q`, divided by the scale and by `|q|`.
const ERROR: f32 = 0.68;

/// Pads the vector to whole words, and applies a pseudorandom rotation, after which all elements have a similar size.
/// Stored codes depend on this function, so its result must never change.
pub fn rotate(mut vector: Vec<f32>) -> Vec<f32> {
    let length = vector.len().next_multiple_of(WORD_BITS);
    vector.resize(length, 0.0);
    let block = 1 << length.ilog2();
    for round in 0..ROTATION_ROUNDS {
        flip_signs(&mut vector, 2 * round);
        hadamard(&mut vector[..block]);
        flip_signs(&mut vector, 2 * round + 1);
        hadamard(&mut vector[length - block..]);
        // The two blocks may hardly overlap.
        butterfly(&mut vector, FRAC_1_SQRT_2);
    }
    vector
}

fn flip_signs(vector: &mut [f32], seed: u64) {
    for (position, elements) in vector.as_chunks_mut::<WORD_BITS>().0.iter_mut().enumerate() {
        let signs = xxh3_64_with_seed(&(position as u64).to_le_bytes(), seed);
        for (bit, element) in elements.iter_mut().enumerate() {
            *element = f32::from_bits(element.to_bits() ^ ((signs >> bit) as u32) << 31);
        }
    }
}

/// The normalized Walsh-Hadamard transform. The length is a power of two.
fn hadamard(vector: &mut [f32]) {
    // The first levels have constant lengths, so that the compiler can unroll them.
    for elements in vector.as_chunks_mut::<8>().0 {
        for width in [2, 4, 8] {
            for part in elements.chunks_exact_mut(width) {
                butterfly(part, 1.0);
            }
        }
    }
    let mut width = 16;
    while width < vector.len() {
        for part in vector.chunks_exact_mut(width) {
            butterfly(part, 1.0);
        }
        width *= 2;
    }
    butterfly(vector, (vector.len() as f32).sqrt().recip());
}

#[inline(always)]
fn butterfly(vector: &mut [f32], factor: f32) {
    let (low, high) = vector.split_at_mut(vector.len() / 2);
    for (low, high) in low.iter_mut().zip(high) {
        let sum = *low + *high;
        *high = (*low - *high) * factor;
        *low = sum * factor;
    }
}

/// Collects one bit of each byte.
fn pack_bits(bytes: &[u8; WORD_BITS], bit: usize) -> u64 {
    let mut word = 0;
    for (position, bytes) in bytes.as_chunks().0.iter().enumerate() {
        let bits = u64::from_le_bytes(*bytes) >> bit & 0x0101_0101_0101_0101;
        // The product has these eight bits in its highest byte.
        word |= bits.wrapping_mul(0x0102_0408_1020_4080) >> 56 << (8 * position);
    }
    word
}

pub fn encode(vector: &[f32], centroid: &[f32]) -> Vec<u8> {
    let residual = Vec::from_iter(vector.iter().zip(centroid).map(|(own, center)| own - center));
    let squared = dot(&residual, &residual);
    // For a normal distribution, the best border between the small and the large elements is its standard deviation.
    let border = (squared / residual.len() as f32).sqrt();
    let level = |element: &f32| if element.abs() > border { 3f32 } else { 1.0 }.copysign(*element);
    let levels = Vec::from_iter(residual.iter().map(level));
    let along_levels = dot(&residual, &levels);
    let scale = if along_levels > 0.0 { squared / along_levels } else { 0.0 };
    let mut code = Vec::with_capacity(FACTOR_BYTES + CODE_BITS * residual.len() / 8);
    for factor in [squared, dot(&residual, centroid), scale] {
        code.extend(factor.to_le_bytes());
    }
    // The two bits of 0 to 3 are those of `s` and `t`.
    let numbers = Vec::from_iter(levels.iter().map(|level| ((level + 3.0) / 2.0) as u8));
    for bit in (0..CODE_BITS).rev() {
        for numbers in numbers.as_chunks::<WORD_BITS>().0 {
            code.extend(pack_bits(numbers, bit).to_le_bytes());
        }
    }
    code
}

#[derive(Clone, Copy)]
pub struct Member {
    pub id: u64,
    /// The squared distance from the centroid.
    pub squared: f32,
    along_centroid: f32,
    scale: f32,
}

/// The decoded codes of a partition.
#[derive(Default)]
pub struct Codes {
    pub digest: u64,
    pub members: Vec<Member>,
    signs: Vec<u64>,
}

impl Codes {
    pub fn with_capacity(count: usize, dimensions: usize) -> Codes {
        Codes {
            digest: 0,
            members: Vec::with_capacity(count),
            signs: Vec::with_capacity(count * CODE_BITS * dimensions / WORD_BITS),
        }
    }

    pub fn push(&mut self, id: u64, code: &[u8]) {
        let (factors, signs) = code.split_at(FACTOR_BYTES);
        let factor = |position: usize| f32::from_le_bytes(factors.as_chunks().0[position]);
        self.digest ^= crate::entries::vector_hash(id, code);
        self.members.push(Member { id, squared: factor(0), along_centroid: factor(1), scale: factor(2) });
        self.signs.extend(signs.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&self.members[..]) + size_of_val(&self.signs[..])
    }
}

/// A query, prepared for the codes of one partition.
pub struct Probe {
    /// The levels of the elements of what the centroid leaves of the query, with one word for each of their bits.
    planes: Vec<[u64; PLANES]>,
    /// A distance is this, plus the weighted factors of the code, minus the weighted estimate.
    base: f32,
    squared_weight: f32,
    along_centroid_weight: f32,
    estimate_weight: f32,
    error_weight: f32,
}

impl Probe {
    /// Estimates `|q - c - r|²`.
    pub fn euclidean(query: &[f32], centroid: &[f32]) -> Probe {
        Probe { base: squared_distance(query, centroid), squared_weight: 1.0, ..Probe::new(query, centroid, 1.0, 2.0) }
    }

    /// Estimates `1 - q·(c + r)`. The part of the query that lies along the centroid needs no estimate.
    pub fn inner_product(query: &[f32], centroid: &[f32]) -> Probe {
        let product = dot(query, centroid);
        let squared = dot(centroid, centroid);
        let share = if squared.is_normal() { product / squared } else { 0.0 };
        Probe { base: 1.0 - product, along_centroid_weight: -share, ..Probe::new(query, centroid, share, 1.0) }
    }

    /// Estimates `weight` times `r·(q - share × c)`.
    fn new(query: &[f32], centroid: &[f32], share: f32, weight: f32) -> Probe {
        let rest = Vec::from_iter(query.iter().zip(centroid).map(|(own, center)| own - share * center));
        let length = dot(&rest, &rest).sqrt();
        let step = LEVEL_STEP * length / (rest.len() as f32).sqrt();
        let levels_per_unit = step.recip();
        let highest = ((1 << PLANES) - 1) as f32;
        let level = |element: f32| (element * levels_per_unit + (highest + 1.0) / 2.0).min(highest) as u8;
        let mut planes = Vec::with_capacity(rest.len() / WORD_BITS);
        for elements in rest.as_chunks::<WORD_BITS>().0 {
            let levels = elements.map(level);
            planes.push(std::array::from_fn(|bit| pack_bits(&levels, bit)));
        }
        Probe {
            planes,
            base: 0.0,
            squared_weight: 0.0,
            along_centroid_weight: 0.0,
            estimate_weight: weight * step,
            error_weight: weight * ERROR * length,
        }
    }

    /// The work units of a scan.
    pub fn cost(&self, codes: &Codes) -> usize {
        4 * self.planes.len() + codes.members.len() * (self.planes.len() + 1) / 16
    }

    /// Calls `visit` with each member and its estimated distance, lowered by `deviations` of the estimate's error.
    pub fn scan(&self, codes: &Codes, deviations: f32, mut visit: impl FnMut(&Member, f32)) {
        // The product of signs with the query's levels if they all agreed. Each disagreement subtracts its bit's value.
        let full_agreement = (self.planes.len() * WORD_BITS * ((1 << PLANES) - 1)) as f32 / 2.0;
        let margin = deviations * self.error_weight;
        let disagreements = disagreements(&codes.signs, &self.planes);
        for (member, [of_s, of_t]) in codes.members.iter().zip(disagreements.as_chunks::<CODE_BITS>().0) {
            let product = 3.0 * full_agreement - (2 * of_s + of_t) as f32;
            let known = self.squared_weight * member.squared + self.along_centroid_weight * member.along_centroid;
            visit(member, self.base + known - member.scale * (self.estimate_weight * product + margin));
        }
    }
}
