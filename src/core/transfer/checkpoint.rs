//! Transfer checkpoints, which let a transfer resume after a restart.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::id::{Epoch, Partition, StoreId};
use crate::msgpack;

/// The prefix of all checkpoint keys in the store's metadata space.
const PREFIX: &[u8] = b"transfer/";
/// The first byte of an encoded checkpoint: its format version.
const FORMAT: u8 = 1;

/// Identifies the transfer of one partition from one source.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TransferId {
    pub partition: Partition,
    /// The epoch at which the partition started to move. A later move starts from scratch.
    pub since: Epoch,
    pub source: StoreId,
}

/// The progress of a transfer's bulk copy. It is written after the data that it covers is durable, so it is never
/// ahead.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Everything up to this stored key was copied.
    pub after: Option<Bytes>,
    /// Whether the bulk copy reached the end of the partition.
    pub is_whole: bool,
    pub keys: u64,
    /// Bytes of keys and objects copied.
    pub bytes: u64,
}

impl TransferId {
    /// The key prefix of all checkpoints.
    pub fn prefix() -> &'static [u8] {
        PREFIX
    }

    /// The storage key of this transfer's checkpoint.
    pub fn stored(&self) -> Bytes {
        let mut key = BytesMut::with_capacity(PREFIX.len() + 30);
        key.put_slice(PREFIX);
        key.put_u16(self.partition.0);
        key.put_u32(self.since.generation);
        key.put_u64(self.since.counter);
        key.put_u128(self.source.0);
        key.freeze()
    }

    /// The inverse of [`TransferId::stored`].
    pub fn from_stored(key: &[u8]) -> Option<TransferId> {
        let rest: &[u8; 30] = key.strip_prefix(PREFIX)?.try_into().ok()?;
        let (partition, rest) = rest.split_first_chunk()?;
        let (generation, rest) = rest.split_first_chunk()?;
        let (counter, rest) = rest.split_first_chunk()?;
        Some(TransferId {
            partition: Partition(u16::from_be_bytes(*partition)),
            since: Epoch { generation: u32::from_be_bytes(*generation), counter: u64::from_be_bytes(*counter) },
            source: StoreId(u128::from_be_bytes(rest.try_into().ok()?)),
        })
    }
}

impl Checkpoint {
    pub fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        msgpack::append(self, &mut out);
        out.into()
    }

    /// Returns `None` for an unreadable checkpoint, in which case the transfer starts over.
    pub fn decode(kept: &[u8]) -> Option<Checkpoint> {
        msgpack::decode(kept.strip_prefix(&[FORMAT])?).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn checkpoints_round_trip(
            partition: u16, generation: u32, counter: u64, source: u128,
            after in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..40)), is_whole: bool, keys: u64, bytes: u64,
        ) {
            let since = Epoch { generation, counter };
            let id = TransferId { partition: Partition(partition), since, source: StoreId(source) };
            prop_assert_eq!(TransferId::from_stored(&id.stored()), Some(id));
            prop_assert!(id.stored().starts_with(TransferId::prefix()));
            let checkpoint = Checkpoint { after: after.map(Bytes::from), is_whole, keys, bytes };
            prop_assert_eq!(Checkpoint::decode(&checkpoint.encode()), Some(checkpoint));
        }
    }

    #[test]
    fn malformed_checkpoints_decode_to_none() {
        assert_eq!(TransferId::from_stored(b"transfer/short"), None);
        assert_eq!(TransferId::from_stored(b"else"), None);
        assert_eq!(Checkpoint::decode(&[]), None);
        assert_eq!(Checkpoint::decode(&[FORMAT + 1, 0x90]), None);
    }
}
