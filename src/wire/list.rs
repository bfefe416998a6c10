//! Key listing: a client's request to any node, and that node's scans of the primaries.

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::request::Value;
use serde::{Deserialize, Serialize};

use super::message::Object;

/// Requests the next page of a bucket's keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListRequest {
    /// Within a node, empty means all buckets. Each name is then prefixed with its bucket, as in [`Key::stored`].
    #[serde(with = "kv_core::blob")]
    pub bucket: Bytes,
    /// Empty matches every key.
    #[serde(with = "kv_core::blob")]
    pub prefix: Bytes,
    /// The previous page's [`ListPage::next`]; `None` for the first page.
    #[serde(with = "kv_core::blob::option")]
    pub cursor: Option<Bytes>,
    /// A page may have fewer keys, or none, even if more follow.
    pub keys_max: u32,
    /// Whether to return values and contexts.
    pub values: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListPage {
    /// Live keys, ordered by partition and then by name.
    pub keys: Vec<Listed>,
    /// The opaque cursor of the next page; `None` after the last page.
    #[serde(with = "kv_core::blob::option")]
    pub next: Option<Bytes>,
    /// Partitions listed completely so far.
    pub partitions_done: u32,
    pub partitions: u32,
}

/// A live key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listed {
    #[serde(with = "kv_core::blob")]
    pub name: Bytes,
    /// All siblings, newest first; empty unless values were requested.
    pub values: Vec<Value>,
    /// The causal context; `None` unless values were requested.
    #[serde(with = "kv_core::blob::option")]
    pub context: Option<Bytes>,
}

/// A key range to read from one replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Scan {
    pub partition: Partition,
    /// As in [`ListRequest`].
    #[serde(with = "kv_core::blob")]
    pub bucket: Bytes,
    #[serde(with = "kv_core::blob")]
    pub prefix: Bytes,
    /// Exclusive lower bound of the names.
    #[serde(with = "kv_core::blob::option")]
    pub after: Option<Bytes>,
    pub keys_max: u32,
    /// If false, objects are returned without their value bytes.
    pub values: bool,
}

/// Everything that a replica holds in the range, up to `end`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Scanned {
    /// Sorted by name.
    pub entries: Vec<ScannedKey>,
    /// The last name scanned; `None` if the range is exhausted.
    #[serde(with = "kv_core::blob::option")]
    pub end: Option<Bytes>,
}

/// A key and its durable object, which may be a tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScannedKey {
    #[serde(with = "kv_core::blob")]
    pub name: Bytes,
    pub object: Object,
}

/// The number of keys that have a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyCount {
    pub keys: u64,
    /// Those of them whose values all have a TTL.
    pub expiring: u64,
}

impl Scan {
    /// The storage key for a name or name prefix.
    pub fn stored(&self, name: &Bytes) -> Bytes {
        if self.bucket.is_empty() {
            return [&self.partition.0.to_be_bytes(), &name[..]].concat().into();
        }
        Key::new(self.bucket.clone(), name.clone()).stored(self.partition)
    }
}

impl ListPage {
    /// Approximate bytes of the keys and values.
    pub fn weight(&self) -> usize {
        const OVERHEAD: usize = 64;
        let of_values = |values: &[Value]| values.iter().map(|value| value.weight() + OVERHEAD).sum::<usize>();
        self.keys.iter().map(|key| OVERHEAD + key.name.len() + of_values(&key.values)).sum()
    }
}

impl Scanned {
    /// Bytes of the names and objects.
    pub fn weight(&self) -> usize {
        self.entries.iter().map(|entry| entry.name.len() + entry.object.0.len()).sum()
    }
}
