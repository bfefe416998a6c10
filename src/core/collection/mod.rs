//! Hashes, sets, sorted sets, lists and streams, stored so that the cost of a change does not grow with the collection.
//!
//! A collection is the value of one sibling, so it is versioned, merged, repaired and reaped like a string. Its
//! elements are in a counted B+tree (`tree`). The tree's root is part of the value; all other *pages* are separate
//! storage records, which the parent names by a slot number and a hash. A small collection has only its root.
//!
//! A value may carry *attached* pages after its root:
//!
//! | attached | used for |
//! |---|---|
//! | none | the stored record, quorum reads and claims |
//! | the pages that a write changed | replicating that write |
//! | the pages that a replica has fetched (`diff`) | hints, anti-entropy, transfers, and replicas that missed a write |
//! | all pages | the same for small collections, and backups |
//!
//! One rule keeps this safe: **a replica stores a root only together with every page that it refers to** ([`patch`]).
//! Attachments therefore need no merge rules, and the quorum protocols treat a root like any other value.
//!
//! Only Redis commands write *atomic* collections, and a merge keeps only the newest command, so an object has at most
//! one. It may also have one [mergeable](merge) value, but only one of the two has pages.

mod any_contents;
mod blob;
mod contents;
pub mod diff;
mod field_expiry;
mod garbage;
pub mod merge;
mod page;
mod paged;
pub mod patch;
mod resident;
mod root;
pub mod stream;
#[cfg(test)]
mod tests;
mod tree;
mod typed;

use std::fmt;
use std::sync::Arc;

pub use any_contents::{AnyContents, ConsumerContents, GroupContents, StreamContents};
pub use blob::BLOB_BYTES_MAX;
use bytes::Bytes;
pub use contents::{Contents, ContentsKind};
pub use garbage::garbage_due_ms;
pub use paged::PagedCollection;
pub use root::{Collection, Reservation, is_reduction};
use serde::{Deserialize, Serialize};
pub use typed::{End, Member, ORDERED_LEN_MAX, ScoredMember, member_hash};

use super::id::NodeId;
use super::key::Key;
use super::request::Failure;
use super::version::{Object, Payload, Sibling};

/// What the page format allows, whatever the settings.
pub const BYTES_MAX: u64 = 1 << 38;

/// The metadata of every collection. Clients cannot write it.
pub const MARKER: &[u8] = b"\xff\x00kv/collection";

/// Redis's error for a command on a key of another type. It also starts the errors of the other APIs.
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Kind {
    Hash = 1,
    Set = 2,
    SortedSet = 3,
    List = 4,
    Stream = 5,
    Json = 7,
    Bloom = 8,
}

impl Kind {
    const ALL: [Kind; 7] = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream, Kind::Json, Kind::Bloom];

    /// Whether the value is a sequence of bytes instead of elements. These types need protocol version 8.
    pub fn is_blob(self) -> bool {
        self > Kind::Stream
    }

    /// The reply of `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Hash => "hash",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::List => "list",
            Kind::Stream => "stream",
            Kind::Json => "ReJSON-RL",
            Kind::Bloom => "MBbloom--",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PageError {
    /// The store has another version of the collection, or none.
    #[error("the replica lacks this version of the collection")]
    Missing,
    #[error("the collection is corrupt")]
    Corrupt,
    #[error("the collection cannot be read: {0}")]
    Unreadable(String),
    #[error("the collection cannot be read: one request may read a quarter of limits.message_bytes_max of it")]
    ReadLimit,
    /// A [`TimeLimit`](crate::allowance::TimeLimit) has stopped the work.
    #[error(
        "the command was stopped at its time limit (four times timing.request_timeout_ms); nothing was written. Split \
         it into commands with fewer keys or elements"
    )]
    TimeLimit,
}

pub type PageResult<T> = Result<T, PageError>;

/// The pages of a store's collections.
pub trait PageSource: Send + Sync {
    /// The current content of a slot, which may belong to any version of the collection.
    fn page(&self, key: &Key, slot: u64) -> PageResult<Option<Bytes>>;

    /// Checks that a reader may list this many elements. A short one takes far more memory in a list than in a page.
    fn check_listed(&self, _count: usize) -> PageResult<()> {
        Ok(())
    }
}

/// What commands need from their node in order to work with collections.
#[derive(Clone)]
pub struct Environment {
    pub node: NodeId,
    pub pages: Arc<dyn PageSource>,
    /// The size limit that lets a whole collection, with both trees of a sorted set, fit in one message.
    /// `usize::MAX` if no limit applies, not even `object_bytes_max`.
    pub bytes_max: usize,
    /// For commands that choose random elements.
    pub seed: u64,
    /// Set if the key is mergeable or may become so, and the commands may write.
    pub writer: Option<merge::Writer>,
}

impl Environment {
    pub fn failure(&self, error: PageError) -> Failure {
        error.failure(self.node)
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Environment").field("node", &self.node).finish_non_exhaustive()
    }
}

/// Whether a value with this metadata is a collection.
pub fn is_marker(metadata: Option<&Bytes>) -> bool {
    metadata.is_some_and(|metadata| metadata == MARKER)
}

/// Refuses a client's write that would pass for a collection.
pub fn check_metadata(metadata: Option<&Bytes>) -> Result<(), Failure> {
    if is_marker(metadata) {
        Err(Failure::Invalid("this metadata is reserved for Redis collections".into()))
    } else {
        Ok(())
    }
}

/// The error for a string operation on the collection `value`.
pub fn wrong_type(value: &[u8]) -> Failure {
    let kind = kind_of(value).map_or("collection", Kind::name);
    Failure::WrongType(format!("it is a Redis {kind}; use Redis commands, or delete or overwrite the key"))
}

/// `None` for a counter or an invalid value.
pub fn kind_of(value: &[u8]) -> Option<Kind> {
    if merge::is_mergeable(value) { merge::kind_of(value) } else { root::kind_of(value) }
}

/// A sibling's value, if it is a collection.
pub fn value_of(sibling: &Sibling) -> Option<&Bytes> {
    match &sibling.payload {
        Payload::Value(value) if is_marker(sibling.metadata.as_ref()) => Some(value),
        _ => None,
    }
}

/// An object's collection, if it has pages besides its root.
pub fn paged_value(object: &Object) -> Option<&Bytes> {
    object.siblings.iter().filter_map(value_of).find(|value| root::is_paged(value))
}

/// Replaces the value of an object's paged collection with another encoding of the same version.
pub fn replace_value(object: &mut Object, value: Bytes) {
    let is_paged = |sibling: &&mut Sibling| value_of(sibling).is_some_and(|value| root::is_paged(value));
    if let Some(sibling) = object.siblings.iter_mut().find(is_paged) {
        sibling.payload = Payload::Value(value);
    }
}
