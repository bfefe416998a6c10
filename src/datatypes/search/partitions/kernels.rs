//! The inner loops of approximate search. Each has a portable form, and one for AVX2 with exactly the same result. The
//! length of a vector is a multiple of 64.

/// The independent sums of a distance.
const LANES: usize = 32;
/// The bits of each of a query's elements.
pub const PLANES: usize = 4;
/// The elements that a distance compares in one work unit.
pub const ELEMENTS_PER_WORK_UNIT: usize = 256;

pub fn dot(left: &[f32], right: &[f32]) -> f32 {
    sum::<false>(left, right)
}

pub fn squared_distance(left: &[f32], right: &[f32]) -> f32 {
    sum::<true>(left, right)
}

fn sum<const IS_DISTANCE: bool>(left: &[f32], right: &[f32]) -> f32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has the instructions that the function is compiled for.
        return unsafe { avx2::sum::<IS_DISTANCE>(left, right) };
    }
    portable::sum::<IS_DISTANCE>(left, right)
}

/// For each vector of `signs`, the number of bits that differ from each plane, weighted by two to the plane's position.
pub fn disagreements(signs: &[u64], planes: &[[u64; PLANES]]) -> Vec<u32> {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has the instructions that the function is compiled for.
        return unsafe { avx2::disagreements(signs, planes) };
    }
    portable::disagreements(signs, planes)
}

pub(super) mod portable {
    use super::{LANES, PLANES};

    pub fn sum<const IS_DISTANCE: bool>(left: &[f32], right: &[f32]) -> f32 {
        let mut sums = [0.0; LANES];
        for (left, right) in left.as_chunks::<LANES>().0.iter().zip(right.as_chunks::<LANES>().0) {
            for lane in 0..LANES {
                let difference = left[lane] - right[lane];
                sums[lane] += if IS_DISTANCE { difference * difference } else { left[lane] * right[lane] };
            }
        }
        (0..8).map(|lane| (sums[lane] + sums[lane + 8]) + (sums[lane + 16] + sums[lane + 24])).sum()
    }

    pub fn disagreements(signs: &[u64], planes: &[[u64; PLANES]]) -> Vec<u32> {
        let of_word = |(signs, planes): (&u64, &[u64; PLANES])| {
            (0..PLANES).map(|plane| (signs ^ planes[plane]).count_ones() << plane).sum::<u32>()
        };
        signs.chunks_exact(planes.len()).map(|code| code.iter().zip(planes).map(of_word).sum()).collect()
    }
}

/// The compiler does not vectorize the portable forms reliably.
#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::{LANES, PLANES};

    #[target_feature(enable = "avx2")]
    pub fn sum<const IS_DISTANCE: bool>(left: &[f32], right: &[f32]) -> f32 {
        let mut sums = [_mm256_setzero_ps(); LANES / 8];
        for (left, right) in left.as_chunks::<LANES>().0.iter().zip(right.as_chunks::<LANES>().0) {
            for (part, sum) in sums.iter_mut().enumerate() {
                // SAFETY: both slices have eight elements.
                let left = unsafe { _mm256_loadu_ps(left[8 * part..][..8].as_ptr()) };
                let right = unsafe { _mm256_loadu_ps(right[8 * part..][..8].as_ptr()) };
                let difference = _mm256_sub_ps(left, right);
                let term = if IS_DISTANCE { _mm256_mul_ps(difference, difference) } else { _mm256_mul_ps(left, right) };
                *sum = _mm256_add_ps(*sum, term);
            }
        }
        let total = _mm256_add_ps(_mm256_add_ps(sums[0], sums[1]), _mm256_add_ps(sums[2], sums[3]));
        let mut lanes = [0.0; 8];
        // SAFETY: the array has eight elements.
        unsafe { _mm256_storeu_ps(lanes.as_mut_ptr(), total) };
        lanes.into_iter().sum()
    }

    #[target_feature(enable = "avx2")]
    pub fn disagreements(signs: &[u64], planes: &[[u64; PLANES]]) -> Vec<u32> {
        let ones_of_nibble = _mm256_broadcastsi128_si256(_mm_setr_epi8(0, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4));
        let low_nibbles = _mm256_set1_epi8(0x0f);
        let mut all = vec![0; signs.len() / planes.len()];
        for (code, out) in signs.chunks_exact(planes.len()).zip(&mut all) {
            // One lane for each plane.
            let mut counts = _mm256_setzero_si256();
            for (signs, planes) in code.iter().zip(planes) {
                // SAFETY: the array has 32 bytes.
                let planes = unsafe { _mm256_loadu_si256(planes.as_ptr().cast()) };
                let differing = _mm256_xor_si256(planes, _mm256_set1_epi64x(signs.cast_signed()));
                let low = _mm256_and_si256(differing, low_nibbles);
                let high = _mm256_and_si256(_mm256_srli_epi16::<4>(differing), low_nibbles);
                let ones = _mm256_add_epi8(
                    _mm256_shuffle_epi8(ones_of_nibble, low),
                    _mm256_shuffle_epi8(ones_of_nibble, high),
                );
                counts = _mm256_add_epi64(counts, _mm256_sad_epu8(ones, _mm256_setzero_si256()));
            }
            let weighted = _mm256_sllv_epi64(counts, _mm256_setr_epi64x(0, 1, 2, 3));
            let halves = _mm_add_epi64(_mm256_castsi256_si128(weighted), _mm256_extracti128_si256::<1>(weighted));
            *out = _mm_cvtsi128_si32(_mm_add_epi64(halves, _mm_unpackhi_epi64(halves, halves))).cast_unsigned();
        }
        all
    }
}
