//! The stored value of a hint.

use bytes::{BufMut, Bytes, BytesMut};

const BYTES: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Entry {
    /// When the hint was first stored, in Unix milliseconds by the fallback's clock.
    pub kept_ms: u64,
    /// The size charged to the budget: the stored key plus the record, as last written for the target.
    pub bytes: u64,
}

impl Entry {
    /// Encodes both fields as big-endian `u64`s.
    pub fn encode(self) -> Bytes {
        let mut encoded = BytesMut::with_capacity(BYTES);
        encoded.put_u64(self.kept_ms);
        encoded.put_u64(self.bytes);
        encoded.freeze()
    }

    /// Decodes an entry. A malformed value still counts as a hint; fields that cannot be read are zero.
    pub fn decode(encoded: &[u8]) -> Entry {
        let number = |bytes: &[u8]| bytes.try_into().map(u64::from_be_bytes).unwrap_or_default();
        match encoded.split_at_checked(BYTES / 2) {
            Some((kept_ms, bytes)) => Entry { kept_ms: number(kept_ms), bytes: number(bytes) },
            None => Entry::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip() {
        let entry = Entry { kept_ms: 1_700_000_000_000, bytes: 77 };
        assert_eq!(Entry::decode(&entry.encode()), entry);
        for other in [&b""[..], b"short", &[7; 15], &[7; 17]] {
            assert_eq!(Entry::decode(other).bytes, 0);
        }
    }
}
