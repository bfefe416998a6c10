//! Hints: records that a fallback stores a key on behalf of an unavailable primary.
//!
//! The object is an ordinary record under its key. The hint is a separate [`Entry`], ordered by target, so that all
//! hints for one store form a single range. [`Backlogs`] totals the entries and checks them against a [`Budget`].

mod backlog;
mod entry;

pub use backlog::{Backlog, Backlogs, Budget, Full};
use bytes::{BufMut, Bytes, BytesMut};
pub use entry::Entry;

use crate::id::StoreId;

const TARGET_BYTES: usize = 16;

/// The storage key of a hint: the target's ID followed by the object's stored key.
pub fn stored(target: StoreId, stored: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(TARGET_BYTES + stored.len());
    bytes.put_u128(target.0);
    bytes.put_slice(stored);
    bytes.freeze()
}

/// The common prefix of all hints for `target`.
pub fn prefix(target: StoreId) -> [u8; TARGET_BYTES] {
    target.0.to_be_bytes()
}

/// The inverse of [`stored`].
pub fn from_stored(hint: &Bytes) -> Option<(StoreId, Bytes)> {
    let target = hint.get(..TARGET_BYTES)?.try_into().ok()?;
    Some((StoreId(u128::from_be_bytes(target)), hint.slice(TARGET_BYTES..)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip() {
        let hint = stored(StoreId(7), b"key");
        assert!(hint.starts_with(&prefix(StoreId(7))));
        assert_eq!(from_stored(&hint), Some((StoreId(7), Bytes::from_static(b"key"))));
        assert_eq!(from_stored(&Bytes::from_static(b"short")), None);
    }
}
