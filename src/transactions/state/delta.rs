//! Describes a value by its difference from the previous one, so that the log does not repeat unchanged bytes.
//!
//! A delta has the hash and the length of its result, and then steps. Each step has new bytes, and a range to copy from
//! the base. The hash makes it safe to try a delta on any version of the value.

use bytes::{Buf, BufMut, Bytes};
use kv_core::mutant;
use xxhash_rust::xxh3::xxh3_64;

/// A shorter value would save too little.
pub const VALUE_BYTES_MIN: usize = 128;
const VALUE_BYTES_MAX: usize = u16::MAX as usize;
const WORD_BYTES: usize = size_of::<u64>();

/// Replaces `out` with the delta. Returns `false` if that would not save a third of `value`.
///
/// It finds the bytes that have kept their distance from the start or from the end. That covers any number of changes
/// in place, and one insertion or removal.
pub fn encode(base: &[u8], value: &[u8], out: &mut Vec<u8>) -> bool {
    if base.len().max(value.len()) > VALUE_BYTES_MAX {
        return false;
    }
    out.clear();
    out.put_u64(xxh3_64(value));
    out.put_u16(value.len() as u16);
    let mut encoded = 0;
    let mut at = 0;
    while encoded < value.len() {
        let from_end = (at + base.len()).saturating_sub(value.len());
        let mut matches = [at.min(base.len()), from_end].into_iter().map(|from| {
            let length = common_prefix(&base[from..], &value[at..]);
            (from, length)
        });
        let Some((from, length)) = matches.find(|(_, length)| *length > 0 || at == value.len()) else {
            // The stride grows, so that unrelated values take few comparisons.
            at = (at + 4 + (at - encoded) / 8).min(value.len());
            continue;
        };
        if out.len() + at - encoded > value.len() / 3 * 2 {
            return false;
        }
        for number in [at - encoded, from, length] {
            out.put_u16(number as u16);
        }
        out.extend_from_slice(&value[encoded..at]);
        at += length;
        encoded = at;
    }
    true
}

/// Counts only whole words.
fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    let words = left.as_chunks::<WORD_BYTES>().0.iter().zip(right.as_chunks::<WORD_BYTES>().0);
    WORD_BYTES * words.take_while(|(left, right)| left == right).count()
}

/// `None` unless `base` yields the value that the delta was made of.
pub fn apply(base: &[u8], mut delta: &[u8]) -> Option<Bytes> {
    let number = |delta: &mut &[u8]| delta.try_get_u16().ok().map(usize::from);
    let hash = delta.try_get_u64().ok()?;
    let value_bytes = number(&mut delta)?;
    let mut value = Vec::with_capacity(value_bytes);
    while !delta.is_empty() && value.len() < value_bytes {
        let new_bytes = number(&mut delta)?;
        let from = number(&mut delta)?;
        let length = number(&mut delta)?;
        value.extend_from_slice(delta.split_off(..new_bytes)?);
        value.extend_from_slice(base.get(from..from + length)?);
    }
    (xxh3_64(&value) == hash || mutant!(ApplyDeltaToAnyBase)).then(|| value.into())
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn noise(rng: &mut SmallRng, length: usize) -> Vec<u8> {
        rng.random_iter().take(length).collect()
    }

    #[test]
    fn a_delta_is_about_as_large_as_the_change_and_never_yields_another_value() {
        let rng = &mut SmallRng::seed_from_u64(1);
        let mut delta = vec![];
        for length in (600..2000).step_by(3).chain([VALUE_BYTES_MAX - 40]) {
            let base = noise(rng, length);
            let mut value = base.clone();
            let at = rng.random_range(0..=length);
            let removed = at..length.min(at + rng.random_range(0..100));
            value.splice(removed, noise(rng, length % 41));
            for _ in 0..3 {
                let at = rng.random_range(0..value.len());
                value[at] ^= 1;
            }
            assert!(encode(&base, &value, &mut delta) && delta.len() < 160, "{length}: {}", delta.len());
            assert_eq!(apply(&base, &delta).unwrap(), value);
            for other in [&value[..], &base[1..], &[]] {
                assert!(apply(other, &delta).is_none_or(|result| result == value));
            }
            assert_eq!(apply(&base, &delta[..delta.len() - 1]), None);
            assert!(!encode(&noise(rng, length), &value, &mut delta));
        }
        assert!(!encode(&vec![0; VALUE_BYTES_MAX + 1], &[0; 500], &mut delta));
    }
}
