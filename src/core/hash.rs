//! Hashing: XXH3 of short inputs that arrive in pieces, and the hash table of the request path.

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// Hashes several times faster than the standard table. Each table has a random seed, so clients cannot precompute
/// colliding keys. Its order varies between runs, and must not affect any result.
pub type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

const SHORT: usize = 128;

/// Buffers its input, because setting up and finishing a streaming hash costs more than hashing a short input at once.
pub(super) struct Pieces {
    short: [u8; SHORT],
    length: usize,
    /// The whole input, once it exceeds [`SHORT`] bytes.
    long: Vec<u8>,
}

impl Pieces {
    #[inline(always)]
    pub fn new() -> Pieces {
        Pieces { short: [0; SHORT], length: 0, long: vec![] }
    }

    #[inline(always)]
    pub fn add(&mut self, piece: &[u8]) {
        match self.short.get_mut(self.length..self.length + piece.len()) {
            Some(room) => room.copy_from_slice(piece),
            None => self.add_long(piece),
        }
        self.length += piece.len();
    }

    #[inline(never)]
    fn add_long(&mut self, piece: &[u8]) {
        if let Some(short) = self.short.get(..self.length) {
            self.long.reserve(4 * SHORT);
            self.long.extend_from_slice(short);
        }
        self.long.extend_from_slice(piece);
    }

    #[inline(always)]
    fn input(&self) -> &[u8] {
        self.short.get(..self.length).unwrap_or(&self.long)
    }

    #[inline(always)]
    pub fn digest(&self) -> u64 {
        xxh3_64(self.input())
    }

    #[inline(always)]
    pub fn digest128(&self) -> u128 {
        xxh3_128(self.input())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pieces_are_hashed_like_the_whole(pieces in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..100), 0..8)) {
            let (mut hashed, whole) = (Pieces::new(), pieces.concat());
            pieces.iter().for_each(|piece| hashed.add(piece));
            prop_assert_eq!(hashed.digest(), xxh3_64(&whole));
            prop_assert_eq!(hashed.digest128(), xxh3_128(&whole));
        }
    }
}
