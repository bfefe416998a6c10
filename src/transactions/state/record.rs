//! The stored form of a key's value.

use bytes::{Buf, BufMut, Bytes};
use kv_core::collection::{self, PageError, PageResult, patch};
use kv_core::id::Partition;
use kv_core::value::paged_string::StringRoot;
use kv_core::version::{Timestamp, wall_ms};
use kv_core::{blob, request};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::entry::Entry;
use super::keys;

const CHECKSUM_BYTES: usize = size_of::<u64>();

/// Encoded as: checksum, version, one bit for each optional number, those numbers, metadata, value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredRecord {
    /// Covers the name and the rest of the encoding, and through a root's hashes all of its pages.
    pub checksum: u64,
    /// Increases with each write to the bucket.
    pub version: Timestamp,
    pub expires_ms: Option<u64>,
    /// Set for a collection or a paged string. It identifies the pages, so that a rename does not move them.
    pub tree: Option<u64>,
    pub metadata: Option<Bytes>,
    /// A string, or the root of its `tree`.
    pub value: Bytes,
}

impl StoredRecord {
    /// The record with its key. Also sets the checksum.
    pub fn to_entry(&mut self, namespace: u64, partition: Partition, name: &[u8]) -> Entry {
        let prefix = keys::record_prefix(namespace, partition);
        let key_bytes = prefix.len() + name.len();
        let metadata = self.metadata.as_deref();
        let numbers = [self.expires_ms, self.tree, metadata.map(|metadata| metadata.len() as u64)];
        let head_bytes = 1 + size_of::<u64>() * (2 + numbers.iter().flatten().count());
        let length = key_bytes + head_bytes + metadata.map_or(0, <[u8]>::len) + self.value.len();
        let bytes = blob::compact(length, |room| {
            let (mut key, record) = room.split_at_mut(key_bytes);
            key.put_slice(&prefix);
            key.put_slice(name);
            let (mut checksum, body) = record.split_at_mut(CHECKSUM_BYTES);
            let mut out = &mut *body;
            out.put_u64(self.version);
            out.put_u8(numbers.iter().rfold(0, |bits, number| bits << 1 | u8::from(number.is_some())));
            for number in numbers.into_iter().flatten() {
                out.put_u64(number);
            }
            if let Some(metadata) = metadata {
                out.put_slice(metadata);
            }
            out.put_slice(&self.value);
            self.checksum = xxh3_64_with_seed(body, xxh3_64(name));
            checksum.put_u64(self.checksum);
        });
        Entry::from_bytes(bytes, key_bytes)
    }

    pub fn decode(name: &[u8], mut bytes: Bytes) -> PageResult<StoredRecord> {
        let checksum = bytes.try_get_u64().map_err(|_| PageError::Corrupt)?;
        if checksum != xxh3_64_with_seed(&bytes, xxh3_64(name)) {
            return Err(PageError::Corrupt);
        }
        let (version, bits) = (bytes.get_u64(), bytes.get_u8());
        let [expires_ms, tree, metadata_bytes] = [1, 2, 4].map(|bit| (bits & bit != 0).then(|| bytes.get_u64()));
        let metadata = metadata_bytes.map(|length| bytes.split_to(length as usize));
        Ok(StoredRecord { checksum, version, expires_ms, tree, metadata, value: bytes })
    }

    /// When the key expires or has garbage to remove, such as an expired field.
    pub fn deadline_ms(&self) -> Option<u64> {
        self.root().and_then(|root| collection::garbage_due_ms(root)).into_iter().chain(self.expires_ms).min()
    }

    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|at| at <= now_ms)
    }

    /// The size of the value, with its pages.
    pub fn bytes(&self) -> usize {
        let value = match self.tree {
            Some(_) => self.string_root().map_or_else(|| patch::whole_bytes(&self.value), |root| root.len),
            None => self.value.len(),
        };
        value + self.metadata.as_ref().map_or(0, Bytes::len)
    }

    /// The root, if this is a collection.
    pub fn root(&self) -> Option<&Bytes> {
        self.tree.filter(|_| self.string_root().is_none()).map(|_| &self.value)
    }

    /// The root, if this is a paged string.
    #[inline]
    pub fn string_root(&self) -> Option<StringRoot> {
        self.tree.and_then(|_| StringRoot::decode(&self.value))
    }

    /// The keys of the extents of an encoded record, if it is a paged string of at most `bytes_max`.
    pub fn extent_keys(key: Vec<u8>, encoded: Bytes, bytes_max: usize) -> Vec<Vec<u8>> {
        let mut key = Bytes::from(key);
        let record = StoredRecord::decode(&keys::parse_record(&key).1, encoded).ok();
        let string = record.and_then(|record| record.tree.zip(record.string_root()));
        let Some((tree, root)) = string.filter(|(_, root)| root.len <= bytes_max) else { return vec![] };
        let namespace = key.get_u64();
        root.extent_slots().map(|slot| keys::page(&keys::tree(namespace, tree), slot)).collect()
    }

    /// As a read of an ordinary bucket would return it. It must not be a paged string.
    pub fn into_value(self) -> request::Value {
        debug_assert!(self.string_root().is_none());
        let metadata = self.tree.map(|_| collection::MARKER.into()).or(self.metadata);
        request::Value { bytes: self.value, metadata, written_ms: wall_ms(self.version), expires_ms: self.expires_ms }
    }
}
