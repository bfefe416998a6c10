//! Requests and their results, independent of the API that carries them.
//!
//! The native protocol, HTTP and RESP all build a [`Request`] and receive an [`Answer`] or a [`Failure`].

mod edit;
mod failure;
mod key_state;
mod wire;

use bytes::Bytes;
pub use edit::{Change, Condition, Edit, Edited, Interpret, Lifetime, Setting};
pub use failure::{Failure, bucket_full, time_limit};
pub use key_state::KeyState;
use serde::{Deserialize, Serialize};
pub use wire::denial_reason;

use super::bucket::{BlindWrite, QuorumSize};
use super::collection::merge::{self, Counter};
use super::id::NodeId;
use super::key::Key;
use super::version::{Object, Payload, Sibling};
use crate::bucket::Locality;

/// A request's consistency level and timeout. `None` selects the bucket's setting.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    #[serde(rename = "n")]
    pub replicas: ReplicaChoice,
    /// Replicas that must answer a read.
    pub r: Option<QuorumSize>,
    /// Replicas that must persist a write.
    pub w: Option<QuorumSize>,
    /// How many of `r` must be primaries.
    pub pr: Option<QuorumSize>,
    /// How many of `w` must be primaries.
    pub pw: Option<QuorumSize>,
    /// Whether fallbacks may replace primaries that are down.
    pub sloppy: Option<bool>,
    /// Not sloppy, with `pr = r` and `pw = w`. With `r + w > n`, a read then sees every acknowledged write.
    pub strict: bool,
    /// Whether a "not found" reply counts towards `r`.
    pub notfound_ok: Option<bool>,
    /// If `notfound_ok` is false: whether a majority of "not found" replies ends the read.
    pub basic_quorum: Option<bool>,
    /// Report an unknown outcome if a replica has a version that the write's context does not cover.
    pub alone: bool,
    /// `None` selects the node's `request_timeout_ms`.
    pub timeout_ms: Option<u32>,
}

impl Options {
    /// Overrides the bucket's `locality`, and replaces any number of primaries.
    pub fn set_locality(&mut self, locality: Locality) {
        self.replicas = ReplicaChoice::Within(locality);
    }

    #[inline]
    pub fn locality(&self) -> Option<Locality> {
        if let ReplicaChoice::Within(locality) = self.replicas { Some(locality) } else { None }
    }

    /// Removes the override of the bucket's `locality`.
    #[inline]
    pub fn take_locality(&mut self) -> Option<Locality> {
        let locality = self.locality()?;
        self.replicas = ReplicaChoice::Bucket;
        Some(locality)
    }
}

/// The replicas that a request uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Option<u8>", into = "Option<u8>")]
pub enum ReplicaChoice {
    /// The bucket decides.
    #[default]
    Bucket,
    /// Only the first primaries, at most the bucket's `n`.
    First(u8),
    Within(Locality),
}

impl ReplicaChoice {
    #[inline]
    pub fn limit(self) -> Option<u8> {
        if let ReplicaChoice::First(n) = self { Some(n) } else { None }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// Reads all live siblings and the causal context that covers them.
    Get { key: Key },
    Put {
        key: Key,
        #[serde(with = "crate::blob")]
        value: Bytes,
        /// Opaque bytes that an API stores with the value, such as HTTP headers.
        #[serde(with = "crate::blob::option")]
        metadata: Option<Bytes>,
        /// The causal context of an earlier read. The value replaces exactly the versions that it covers.
        #[serde(with = "crate::blob::option")]
        context: Option<Bytes>,
        ttl_ms: Option<u64>,
        /// What the write replaces if it has no context. `None` selects the bucket's `blind_write`.
        blind: Option<BlindWrite>,
    },
    /// Writes a tombstone.
    Delete {
        key: Key,
        /// The causal context of an earlier read. `None` deletes what the coordinating replica has.
        #[serde(with = "crate::blob::option")]
        context: Option<Bytes>,
    },
    /// Merges an object from a backup into the current one. Idempotent, and never replaces a newer version.
    Merge {
        key: Key,
        /// The whole object, encoded.
        #[serde(with = "crate::blob")]
        object: Bytes,
        /// When the backup was taken, in Unix milliseconds. The merge is refused if tombstones written since may have
        /// been reaped. `None` skips the check.
        held_ms: Option<u64>,
    },
    /// An atomic read-modify-write. It needs a majority of primaries regardless of the options.
    Edit { key: Key, edit: Edit },
}

impl Operation {
    pub fn key(&self) -> &Key {
        match self {
            Operation::Get { key }
            | Operation::Put { key, .. }
            | Operation::Delete { key, .. }
            | Operation::Merge { key, .. }
            | Operation::Edit { key, .. } => key,
        }
    }

    pub fn is_write(&self) -> bool {
        !matches!(self, Operation::Get { .. })
    }

    /// Whether this runs a program, which needs protocol version 2.
    pub fn is_program(&self) -> bool {
        matches!(self, Operation::Edit { edit: Edit { change: Change::Run { .. }, .. }, .. })
    }

    /// Whether the operation is idempotent, and so may be resent after an unknown outcome.
    pub fn is_repeatable(&self) -> bool {
        matches!(self, Operation::Get { .. } | Operation::Merge { .. })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    pub operation: Operation,
    #[serde(deserialize_with = "crate::msgpack::array_or_map")]
    pub options: Options,
}

impl Request {
    /// The size of the key and the value in bytes.
    pub fn weight(&self) -> usize {
        let value = match &self.operation {
            Operation::Put { value, metadata, .. } => value.len() + metadata.as_ref().map_or(0, Bytes::len),
            Operation::Merge { object, .. } => object.len(),
            Operation::Edit { edit, .. } => edit.weight(),
            Operation::Get { .. } | Operation::Delete { .. } => 0,
        };
        self.operation.key().name.len() + value
    }
}

/// One sibling, as a read returns it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Value {
    #[serde(with = "crate::blob")]
    pub bytes: Bytes,
    #[serde(with = "crate::blob::option")]
    pub metadata: Option<Bytes>,
    /// Unix milliseconds, by the hybrid clock of the write's coordinator.
    pub written_ms: u64,
    /// Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Value {
    /// `None` for a tombstone.
    pub fn of(sibling: &Sibling) -> Option<Value> {
        let Payload::Value(bytes) = &sibling.payload else { return None };
        let (written_ms, expires_ms) = (sibling.written_ms(), sibling.expires_ms);
        Some(Value { bytes: bytes.clone(), metadata: sibling.metadata.clone(), written_ms, expires_ms })
    }

    /// The live values of `object` at `now_ms`, newest first.
    pub fn all(object: &Object, now_ms: u64) -> Vec<Value> {
        let value = |sibling| {
            let value = Value { written_ms: object.written_ms(sibling), ..Value::of(sibling)? };
            Some(match merge::value_of(sibling).and_then(|_| Counter::of(object, now_ms)) {
                Some(counter) => Value { bytes: counter.value(), metadata: None, ..value },
                None => value,
            })
        };
        match &object.siblings[..] {
            [_] => Vec::from_iter(object.readable(now_ms).next().and_then(value)),
            _ => object.values(now_ms).into_iter().filter_map(value).collect(),
        }
    }

    /// The size of the value and its metadata in bytes.
    pub fn weight(&self) -> usize {
        self.bytes.len() + self.metadata.as_ref().map_or(0, Bytes::len)
    }
}

/// The result of a successful request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// An empty `values` means "not found". A deleted key still has a context.
    Read {
        /// Newest first.
        values: Vec<Value>,
        /// The causal context to pass to the next write. `None` if no replica knows the key.
        #[serde(with = "crate::blob::option")]
        context: Option<Bytes>,
        /// The nodes that answered.
        replicas: Vec<NodeId>,
    },
    /// A quorum has persisted the write.
    Written {
        /// Covers this write and all that it replaced. Pass it to the next write to replace this one.
        #[serde(with = "crate::blob")]
        context: Bytes,
        /// The number of live values: zero after a delete, more than one after concurrent writes.
        siblings: u32,
        /// The nodes that have persisted the write.
        replicas: Vec<NodeId>,
    },
    Edited(Edited),
}

/// Whether a request is a read or a write, for errors and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Kind {
    Read,
    Write,
}

impl Kind {
    /// `R` or `W`, as in the names of the options.
    pub fn letter(self) -> char {
        match self {
            Kind::Read => 'R',
            Kind::Write => 'W',
        }
    }
}
