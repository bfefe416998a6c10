//! Reads that return every type, including streams and the TTLs of hash fields, which [`AnyValue`] cannot hold.

use bytes::Bytes;
use kv_core::collection::{AnyContents, is_marker};
use kv_core::id::NodeId;

use super::{AnyValue, Context, Value};

/// A string or a collection.
#[derive(Clone, PartialEq, Debug)]
pub enum TypedValue {
    /// An ordinary value.
    String(Value),
    /// A hash, set, sorted set, list or stream.
    Collection {
        /// `None` if the elements were left out. [`Get::typed`](super::Get::typed) always returns them.
        contents: Option<AnyContents>,
        /// Unix milliseconds.
        written_ms: u64,
        /// Unix milliseconds.
        expires_ms: Option<u64>,
    },
}

/// The result of [`Get::typed`](super::Get::typed).
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct TypedRead {
    /// All siblings, newest first. At most one is a collection.
    pub values: Vec<TypedValue>,
    /// Pass this to the next write to replace all of `values`. `None` if no replica that answered knows the key.
    pub context: Option<Context>,
    /// The nodes that answered.
    pub replicas: Vec<NodeId>,
}

/// A listed key, from [`Client::typed_entries`](super::Client::typed_entries).
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct TypedEntry {
    /// The key, without its bucket.
    pub key: Bytes,
    /// All siblings, newest first; never empty. The elements of a large collection are left out.
    pub values: Vec<TypedValue>,
}

impl TypedEntry {
    /// An entry with these siblings.
    pub fn new(key: Bytes, values: Vec<TypedValue>) -> TypedEntry {
        TypedEntry { key, values }
    }
}

impl TypedValue {
    /// Whether this is a collection whose elements were left out.
    pub fn lacks_elements(&self) -> bool {
        matches!(self, TypedValue::Collection { contents: None, .. })
    }

    pub(super) fn decode(value: Value) -> TypedValue {
        if !is_marker(value.metadata.as_ref()) {
            return TypedValue::String(value);
        }
        let Value { bytes, written_ms, expires_ms, .. } = value;
        TypedValue::Collection { contents: AnyContents::decode(&bytes).ok(), written_ms, expires_ms }
    }

    /// Leaves out the TTLs of fields and the elements of a stream.
    pub(super) fn into_plain(self) -> AnyValue {
        match self {
            TypedValue::String(value) => AnyValue::String(value),
            TypedValue::Collection { contents, written_ms, expires_ms } => {
                AnyValue::Collection { contents: contents.and_then(AnyContents::into_plain), written_ms, expires_ms }
            }
        }
    }
}
