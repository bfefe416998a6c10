//! The position of a key listing.

use bytes::{BufMut, Bytes, BytesMut};

use crate::id::Partition;

/// The first byte of an encoded cursor: its format version.
const FORMAT: u8 = 1;
/// The format byte and the partition number, which precede the key name.
const HEADER: usize = 3;

/// A position before which everything has been listed. Clients receive it as opaque bytes and must send the same bucket
/// and prefix with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// The partition being listed. Earlier partitions are complete.
    pub partition: Partition,
    /// The last key name scanned, or `None` at the start of the partition.
    pub after: Option<Bytes>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadCursor {
    #[error("the cursor is truncated")]
    Truncated,
    #[error("the cursor has unsupported format {0}")]
    Format(u8),
    /// The cursor came from a cluster with more partitions.
    #[error("the cursor names partition {0}, which this cluster does not have")]
    Partition(Partition),
}

impl Cursor {
    pub const START: Cursor = Cursor { partition: Partition(0), after: None };

    /// The cursor after a page that ends at `end`, or at the end of the partition if that is `None`. Returns `None`
    /// after the last partition.
    pub fn advance(&self, end: Option<Bytes>, partitions: u32) -> Option<Cursor> {
        if end.is_some() {
            return Some(Cursor { partition: self.partition, after: end });
        }
        let next = u32::from(self.partition.0) + 1;
        (next < partitions).then_some(Cursor { partition: Partition(next as u16), after: None })
    }

    /// The same position in a listing of `prefix`. `None` if the partition's keys with that prefix all precede it.
    pub fn within(&self, prefix: &[u8]) -> Option<Cursor> {
        match &self.after {
            Some(after) if after.starts_with(prefix) => Some(self.clone()),
            Some(after) if **after > *prefix => None,
            _ => Some(Cursor { partition: self.partition, after: None }),
        }
    }

    pub fn encode(&self) -> Bytes {
        let name = self.after.as_deref().unwrap_or_default();
        let mut out = BytesMut::with_capacity(HEADER + name.len());
        out.put_u8(FORMAT);
        out.put_u16(self.partition.0);
        // Key names are never empty, so an empty name encodes `None`.
        out.put_slice(name);
        out.freeze()
    }

    /// Decodes a cursor and validates it against the cluster's number of partitions.
    pub fn decode(bytes: &Bytes, partitions: u32) -> Result<Cursor, BadCursor> {
        let &[format, high, low, ..] = &bytes[..] else { return Err(BadCursor::Truncated) };
        if format != FORMAT {
            return Err(BadCursor::Format(format));
        }
        let partition = Partition(u16::from_be_bytes([high, low]));
        if u32::from(partition.0) >= partitions {
            return Err(BadCursor::Partition(partition));
        }
        let name = bytes.slice(HEADER..);
        Ok(Cursor { partition, after: (!name.is_empty()).then_some(name) })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn opaque_form_round_trips(p in 0u16..64, name in proptest::option::of(proptest::collection::vec(any::<u8>(), 1..20))) {
            let cursor = Cursor { partition: Partition(p), after: name.map(Bytes::from) };
            prop_assert_eq!(Cursor::decode(&cursor.encode(), 64), Ok(cursor));
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..10)) {
            let bytes = Bytes::from(bytes);
            if let Ok(cursor) = Cursor::decode(&bytes, 1 << 16) {
                prop_assert_eq!(cursor.encode(), bytes);
            }
        }
    }

    #[test]
    fn invalid_cursors_are_rejected() {
        let beyond = Cursor { partition: Partition(64), after: None }.encode();
        assert_eq!(Cursor::decode(&beyond, 64), Err(BadCursor::Partition(Partition(64))));
        assert_eq!(Cursor::decode(&beyond.slice(..2), 64), Err(BadCursor::Truncated));
        assert_eq!(Cursor::decode(&Bytes::from_static(&[9, 0, 0]), 64), Err(BadCursor::Format(9)));
    }

    #[test]
    fn it_moves_through_a_partition_and_then_to_the_next() {
        let (mut cursor, mut seen) = (Some(Cursor::START), vec![]);
        let mut ends = vec![None, Some(Bytes::from_static(b"b")), Some(Bytes::from_static(b"a"))];
        while let Some(at) = cursor {
            seen.push((at.partition.0, at.after.clone()));
            cursor = at.advance(ends.pop().flatten(), 2);
        }
        let name = |name: &'static str| Some(Bytes::from_static(name.as_bytes()));
        assert_eq!(seen, [(0, None), (0, name("a")), (0, name("b")), (1, None)]);
    }
}
