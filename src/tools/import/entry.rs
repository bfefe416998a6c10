//! A key with the values to write.

use bytes::Bytes;
use kv_backup::snapshot::Stored;
use kv_cli_runtime::page_file::LARGE_BYTES;
use kv_client::{AnyContents, Contents, TypedValue};
use kv_core::collection::patch::whole_bytes;
use kv_core::collection::{PageError, PageResult, PagedCollection};
use kv_core::key::Key;
use kv_wire::restore::EncodedKey;

#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    /// The line on which the object starts.
    pub line: u64,
    pub key: Key,
    /// Siblings, newest first. A collection has none. No value at all deletes the key.
    pub values: Vec<Value>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Value {
    pub data: Data,
    /// Unix time in milliseconds.
    pub expires_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Data {
    String {
        bytes: Bytes,
        /// Opaque metadata, such as HTTP headers.
        metadata: Option<Bytes>,
    },
    Collection(AnyContents),
    Large(PagedCollection),
}

impl Data {
    /// Roughly what the limits on sizes count.
    pub fn bytes(&self) -> usize {
        match self {
            Data::String { bytes, .. } => bytes.len(),
            Data::Collection(contents) => contents.strings().map(|string| string.len() + size_of::<u64>()).sum(),
            Data::Large(collection) => whole_bytes(&collection.root),
        }
    }

    /// Roughly the memory that it takes until it is written.
    pub fn memory(&self) -> usize {
        match self {
            Data::String { bytes, .. } => bytes.len(),
            Data::Collection(contents) => contents.strings().map(|string| string.len() + 2 * size_of::<Bytes>()).sum(),
            // An ordinary bucket gets it whole.
            Data::Large(_) => 4 * LARGE_BYTES,
        }
    }
}

impl Value {
    /// Leaves out the metadata of a string, and fails for a large collection.
    pub fn encode(&self, name: Bytes) -> PageResult<EncodedKey> {
        let contents = match &self.data {
            Data::String { bytes, .. } => {
                return Ok(EncodedKey {
                    name,
                    value: bytes.clone(),
                    is_collection: false,
                    expires_ms: self.expires_ms,
                });
            }
            Data::Collection(contents) => contents,
            Data::Large(_) => return Err(PageError::ReadLimit),
        };
        let normalized = kv_module_types::of(contents).map(|(module_type, blob)| module_type.contents(blob));
        let normalized = normalized.transpose().map_err(|error| PageError::Unreadable(error.to_string()))?;
        let mut collection = normalized.as_ref().unwrap_or(contents).to_collection()?;
        let expires_ms = collection.stored_expiry(self.expires_ms);
        Ok(EncodedKey { name, value: collection.encode(), is_collection: true, expires_ms })
    }
}

pub fn from_stored(stored: Stored) -> Vec<Value> {
    let convert = |value| match value {
        TypedValue::String(it) => {
            Some(Value { data: Data::String { bytes: it.bytes, metadata: it.metadata }, expires_ms: it.expires_ms })
        }
        TypedValue::Collection { contents, expires_ms, .. } => {
            Some(Value { data: Data::Collection(contents?), expires_ms })
        }
    };
    match stored {
        Stored::Values(values) => values.into_iter().filter_map(convert).collect(),
        Stored::Large { collection, expires_ms, .. } => vec![Value { data: Data::Large(collection), expires_ms }],
    }
}

/// Sorts the members by score.
pub fn sorted_set(mut members: Vec<(Bytes, f64)>) -> Contents {
    members.sort_by(|a, b| a.1.total_cmp(&b.1));
    Contents::SortedSet(members)
}
