//! Predicts the sizes that a bucket's limits apply to. Redis often needs much less memory for the same data.

use kv_core::bucket::{BucketSettings, CollectionMode};
use kv_core::collection::patch::{root_of, whole_bytes};
use kv_core::collection::{AnyContents, PageResult};
use kv_core::key::Key;

use crate::entry::Data;

/// A generous size of a record's version, checksum and index entries.
pub const RECORD_BYTES: u64 = 200;
/// A generous size of the version that each element has in a merging bucket.
const ELEMENT_VERSION_BYTES: u64 = 40;

/// The size of one or more keys.
#[derive(Clone, Copy, Default)]
pub struct StoredSize {
    keys: u64,
    elements: u64,
    bytes: u64,
}

#[derive(Default)]
pub struct KeySize {
    pub stored: StoredSize,
    pub longest_string: usize,
    /// The largest string or stream entry, which must fit into one object.
    pub largest_element: usize,
    object_bytes: usize,
}

impl StoredSize {
    pub fn add(&mut self, other: StoredSize) {
        self.keys += other.keys;
        self.elements += other.elements;
        self.bytes += other.bytes;
    }

    /// What counts towards `max_bytes`.
    pub fn bytes_in(self, bucket: &BucketSettings) -> u64 {
        if bucket.transactions {
            self.bytes
        } else {
            self.bytes + RECORD_BYTES * self.keys + self.version_bytes(bucket)
        }
    }

    fn version_bytes(self, bucket: &BucketSettings) -> u64 {
        if bucket.collections == CollectionMode::Merge { ELEMENT_VERSION_BYTES * self.elements } else { 0 }
    }
}

impl KeySize {
    pub fn of(key: &Key, data: &Data) -> PageResult<KeySize> {
        let mut size = KeySize::default();
        let (collection, bytes) = match data {
            Data::String { bytes, .. } => {
                size.longest_string = bytes.len();
                (None, bytes.len())
            }
            Data::Collection(contents) => {
                size.measure_elements(contents);
                let collection = contents.to_collection()?;
                let bytes = whole_bytes(&root_of(&collection.encode()));
                (Some(collection), bytes)
            }
            Data::Large(paged) => {
                for part in paged.parts(0) {
                    size.measure_elements(&part?);
                }
                (Some(paged.open()?), whole_bytes(&paged.root))
            }
        };
        size.largest_element = size.largest_element.max(size.longest_string);
        size.object_bytes = collection.as_ref().map_or(bytes, |collection| collection.bytes());
        let elements = collection.map_or(0, |collection| collection.len() as u64);
        size.stored = StoredSize { keys: 1, elements, bytes: (key.name.len() + bytes) as u64 };
        Ok(size)
    }

    /// What counts towards `limits.object_bytes_max` in a bucket that is not transactional.
    pub fn object_bytes_in(&self, bucket: &BucketSettings) -> u64 {
        self.object_bytes as u64 + self.stored.version_bytes(bucket)
    }

    fn measure_elements(&mut self, part: &AnyContents) {
        self.longest_string = self.longest_string.max(part.longest_string());
        if let AnyContents::Stream(stream) = part {
            let entries = stream.entries.iter().map(|(_, words)| words.iter().map(|word| word.len()).sum());
            self.largest_element = entries.fold(self.largest_element, usize::max);
        }
    }
}
