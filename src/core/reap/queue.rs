//! The on-disk queue of tombstones and values with a TTL.
//!
//! Each entry is written in the same batch as its record. Entries are ordered by partition and then by the start of the
//! grace period, so a partition's oldest entry comes first. An entry can become stale if the write that replaced its
//! record failed. A reader that finds an entry that does not match its record drops it.

use bytes::{BufMut, Bytes, BytesMut};

use crate::id::Partition;
use crate::key::Key;
use crate::version::{Clock, Record, Summary};

/// The prefix of all queue keys in the store.
const PREFIX: &[u8] = b"reap/";
/// The length of the partition number at the start of a stored key.
const PARTITION_BYTES: usize = 2;

/// A queue entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The stored key.
    pub stored: Bytes,
    /// The start of the grace period, in Unix milliseconds by this store's clock.
    pub since_ms: u64,
    pub clock: Clock,
    /// Whether the record still stores values, as opposed to only tombstones and stripped values.
    pub expires: bool,
}

/// The key prefix of all entries.
pub fn all() -> &'static [u8] {
    PREFIX
}

/// The key prefix of a partition's entries.
pub fn of(partition: Partition) -> Bytes {
    [PREFIX, &partition.0.to_be_bytes()].concat().into()
}

/// The entry for an encoded record. Returns `None`, without decoding it, if the record has a value that never expires.
pub fn entry_of(stored: &Bytes, record: &Bytes) -> Option<Entry> {
    Record::fading_since_ms(record)?;
    Entry::of(stored, &Record::decode(record).ok()?.summary())
}

fn key(stored: &Bytes, since_ms: u64) -> Bytes {
    let (partition, rest) = stored.split_at(PARTITION_BYTES.min(stored.len()));
    let mut key = BytesMut::with_capacity(PREFIX.len() + 8 + stored.len());
    key.put_slice(PREFIX);
    key.put_slice(partition);
    key.put_u64(since_ms);
    key.put_slice(rest);
    key.freeze()
}

impl Entry {
    /// The entry for a record with this summary. `None` if it has a value that never expires.
    pub fn of(stored: &Bytes, summary: &Summary) -> Option<Entry> {
        let Summary { clock, since_ms, fades, has_value } = *summary;
        fades.then(|| Entry { stored: stored.clone(), since_ms, clock, expires: has_value })
    }

    /// Encodes the entry as a storage key and value.
    pub fn encode(&self) -> (Bytes, Bytes) {
        let mut value = BytesMut::with_capacity(17);
        value.put_u8(self.expires.into());
        value.put_u128(self.clock.0);
        (key(&self.stored, self.since_ms), value.freeze())
    }

    pub fn decode(key: &Bytes, value: &[u8]) -> Option<Entry> {
        let rest = key.strip_prefix(PREFIX)?;
        let (partition, rest) = rest.split_first_chunk::<PARTITION_BYTES>()?;
        let (since_ms, rest) = rest.split_first_chunk()?;
        let (expires, clock) = value.split_first()?;
        Some(Entry {
            stored: [partition, rest].concat().into(),
            since_ms: u64::from_be_bytes(*since_ms),
            clock: Clock(u128::from_be_bytes(clock.try_into().ok()?)),
            expires: *expires != 0,
        })
    }

    pub fn name(&self) -> Option<(Partition, Key)> {
        Key::from_stored(&self.stored)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn entries_round_trip_and_sort_by_age(
            partition: u16, name in proptest::collection::vec(any::<u8>(), 1..20), since: [u64; 2], clock: u128, expires: bool,
        ) {
            let stored = Key::bare(name).stored(Partition(partition));
            let entry = |since_ms| Entry { stored: stored.clone(), since_ms, clock: Clock(clock), expires };
            let [(one, value), (other, _)] = since.map(|since_ms| entry(since_ms).encode());
            prop_assert_eq!(Entry::decode(&one, &value), Some(entry(since[0])));
            prop_assert!(one.starts_with(&of(Partition(partition))) && one.starts_with(all()));
            prop_assert_eq!(one.cmp(&other), since[0].cmp(&since[1]));
        }
    }

    #[test]
    fn malformed_entries_decode_to_none() {
        assert_eq!(Entry::decode(&Bytes::from_static(b"reap/short"), &[0; 17]), None);
        let (key, _) =
            Entry { stored: Bytes::from_static(b"\0\0key"), since_ms: 1, clock: Clock(1), expires: false }.encode();
        assert_eq!(Entry::decode(&key, &[0; 3]), None);
    }
}
