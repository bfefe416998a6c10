//! Incremental XXH3 hashing, optimized for short inputs.

use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128};

const SHORT: usize = 256;

/// An incremental hasher that buffers up to [`SHORT`] bytes, because setting up and finishing a streaming hash costs
/// more than hashing a short input in one call.
pub(super) struct Pieces {
    short: [u8; SHORT],
    length: usize,
    long: Option<Box<Xxh3>>,
}

impl Pieces {
    pub fn new() -> Pieces {
        Pieces { short: [0; SHORT], length: 0, long: None }
    }

    pub fn add(&mut self, piece: &[u8]) {
        if let Some(long) = &mut self.long {
            long.update(piece);
        } else if let Some(room) = self.short.get_mut(self.length..self.length + piece.len()) {
            room.copy_from_slice(piece);
            self.length += piece.len();
        } else {
            let mut long = Box::new(Xxh3::new());
            long.update(&self.short[..self.length]);
            long.update(piece);
            self.long = Some(long);
        }
    }

    pub fn digest(&self) -> u64 {
        self.long.as_ref().map_or_else(|| xxh3_64(&self.short[..self.length]), |long| long.digest())
    }

    pub fn digest128(&self) -> u128 {
        self.long.as_ref().map_or_else(|| xxh3_128(&self.short[..self.length]), |long| long.digest128())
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
