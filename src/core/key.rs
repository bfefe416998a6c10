//! Keys, their tokens and their partitions.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::hash::Pieces;
use super::id::Partition;

/// The bucket of a bare key.
pub const DEFAULT_BUCKET: &str = "default";

/// A bucket and a name, both arbitrary bytes. [`super::limits::Limits::check_key`] checks their lengths.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    /// [`DEFAULT_BUCKET`] for a bare key.
    #[serde(with = "crate::blob")]
    pub bucket: Bytes,
    #[serde(with = "crate::blob")]
    pub name: Bytes,
}

impl Key {
    pub fn new(bucket: impl Into<Bytes>, name: impl Into<Bytes>) -> Key {
        Key { bucket: bucket.into(), name: name.into() }
    }

    /// A key in [`DEFAULT_BUCKET`].
    pub fn bare(name: impl Into<Bytes>) -> Key {
        Key::new(DEFAULT_BUCKET, name)
    }

    /// The key's position in the token space: xxh3-64 of the length-prefixed bucket and the name.
    pub fn token(&self) -> Token {
        Token::of(&self.bucket, &self.name)
    }

    /// The key in the storage engine: partition, bucket length, bucket, name. Each partition is thus one key range, and
    /// each bucket one range within it.
    pub fn stored(&self, partition: Partition) -> Bytes {
        let mut bytes = BytesMut::with_capacity(4 + self.bucket.len() + self.name.len());
        self.store_in(partition, &mut bytes);
        bytes.freeze()
    }

    /// Appends [`Key::stored`] to `bytes`.
    pub fn store_in(&self, partition: Partition, bytes: &mut impl BufMut) {
        bytes.put_u32(u32::from(partition.0) << 16 | u32::from(self.bucket.len() as u16));
        bytes.put_slice(&self.bucket);
        bytes.put_slice(&self.name);
    }

    /// The inverse of [`Key::stored`]; `None` if these bytes are not of that form.
    pub fn from_stored(stored: &Bytes) -> Option<(Partition, Key)> {
        let partition = u16::from_be_bytes(stored.get(0..2)?.try_into().ok()?);
        let bucket_end = 4 + u16::from_be_bytes(stored.get(2..4)?.try_into().ok()?) as usize;
        (bucket_end <= stored.len())
            .then(|| (Partition(partition), Key::new(stored.slice(4..bucket_end), stored.slice(bucket_end..))))
    }
}

/// The partition of a key in the form of [`Key::stored`].
#[inline]
pub fn partition_of(stored: &[u8]) -> Option<Partition> {
    stored.first_chunk().map(|bytes| Partition(u16::from_be_bytes(*bytes)))
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}/{}", self.bucket.escape_ascii(), self.name.escape_ascii())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A point in the 64-bit hash space, which is divided into equal partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u64);

impl Token {
    /// See [`Key::token`].
    #[inline]
    pub fn of(bucket: &[u8], name: &[u8]) -> Token {
        let mut hash = Pieces::new();
        hash.add(&(bucket.len() as u32).to_be_bytes());
        hash.add(bucket);
        hash.add(name);
        Token(hash.digest())
    }

    /// The partition that holds this token when the space is cut into `partitions`, a power of two up to 65,536.
    pub fn partition(self, partitions: u32) -> Partition {
        debug_assert!(partitions.is_power_of_two() && partitions <= 1 << 16);
        Partition(((self.0 as u128 * partitions as u128) >> 64) as u16)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn stored_form_round_trips(bucket in "[a-z]{1,20}", name in proptest::collection::vec(any::<u8>(), 1..50), p: u16) {
            let key = Key::new(bucket, name);
            prop_assert_eq!(Key::from_stored(&key.stored(Partition(p))), Some((Partition(p), key)));
        }

        #[test]
        fn partitions_nest(token: u64) {
            let fine = Token(token).partition(256).0;
            prop_assert_eq!(Token(token).partition(16).0, fine >> 4);
            prop_assert_eq!(Token(token).partition(1).0, 0);
        }

        #[test]
        fn arbitrary_bytes_round_trip_or_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..20)) {
            if let Some((p, key)) = Key::from_stored(&bytes.clone().into()) {
                prop_assert_eq!(key.stored(p), bytes);
            }
        }
    }

    #[test]
    fn bucket_and_name_do_not_run_together() {
        assert_ne!(Key::new("ab", "c").token(), Key::new("a", "bc").token());
    }

    /// Changing this value would misplace the keys of every existing cluster.
    #[test]
    fn the_token_function_is_stable() {
        assert_eq!(Key::bare("foo").token(), Key::new("default", "foo").token());
        assert_eq!(format!("{:016x}", Key::bare("foo").token().0), "824a1000e2665c04");
    }
}
