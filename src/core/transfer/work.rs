//! The interface between the transfer, drain and anti-entropy state machines and their executor.
//!
//! Keys are given in their [stored form](crate::key::Key::stored), which is also the scan order of a partition.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::checkpoint::Checkpoint;
use super::log_search::LogSearch;
use crate::id::StoreId;
use crate::key::Key;
use crate::merkle::{Leaves, Sums};
use crate::version::Clock;

/// Keys per request.
pub(crate) const KEYS_MAX: usize = 512;

/// As many leading keys as fit in one request.
pub(crate) fn page_of(keys: &[Bytes]) -> Vec<Bytes> {
    keys[..keys.len().min(KEYS_MAX)].to_vec()
}

/// The keys still to fetch after one request: those that did not fit in the response, then those not yet requested.
pub(crate) fn left_of(keys: &[Bytes], left_over: Vec<Bytes>) -> Vec<Bytes> {
    let unasked = &keys[keys.len().min(KEYS_MAX)..];
    left_over.into_iter().chain(unasked.iter().cloned()).collect()
}

/// The store that a step addresses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Whom {
    Own,
    Peer(StoreId),
}

/// A read request about a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ask {
    /// All Merkle leaves. The result is [`WorkAnswer::Holding`].
    Leaves,
    /// The sums of some Merkle tree nodes. The result is [`WorkAnswer::Sums`].
    Sums {
        /// The level, counted from the root.
        depth: u32,
        /// Node indexes within that level.
        nodes: Vec<u32>,
    },
    /// A page of the key versions in some leaves. The result is [`WorkAnswer::Versions`].
    Clocks {
        /// In ascending order.
        leaves: Vec<u32>,
        after: Option<Bytes>,
    },
    /// A page of whole objects in key order. The result is [`WorkAnswer::Objects`].
    Pull { after: Option<Bytes> },
    /// The whole objects of these stored keys. The result is [`WorkAnswer::Objects`].
    Objects { keys: Vec<Bytes> },
}

/// A state machine's next step. It stays the same until the result is supplied, and is safe to repeat.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WorkStep {
    Ask(Whom, Ask),
    /// Merge and persist these objects. The result is [`WorkAnswer::Stored`] once all are durable.
    Store(Whom, Vec<(Key, Bytes)>),
    /// Drop these local versions, except keys that have changed or have a hint. The result is [`WorkAnswer::Dropped`].
    Drop(Vec<(Key, Clock)>),
    Done,
}

/// A point-in-time summary of a store's durable data in a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holding {
    pub leaves: Leaves,
    pub keys: u64,
    /// Bytes of keys and records.
    pub bytes: u64,
}

/// A page of durable key versions, in key order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Versions {
    /// Each stored key with its version, or `None` if its record is unreadable.
    pub clocks: Vec<(Bytes, Option<Clock>)>,
    /// The cursor for the next page, or `None` at the end. An empty page can have one.
    pub next: Option<Bytes>,
}

/// A page of objects, in key order for [`Ask::Pull`] and otherwise in request order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Objects {
    /// The encoded objects. Keys that do not exist are omitted.
    pub objects: Vec<(Key, Bytes)>,
    /// The stored keys of unreadable records.
    pub unreadable: Vec<Bytes>,
    /// Requested keys that did not fit in the page.
    pub left_over: Vec<Bytes>,
    /// The cursor for the next [`Ask::Pull`]. `None` at the end and for [`Ask::Objects`]. An empty page can have one.
    pub next: Option<Bytes>,
}

impl Objects {
    /// The size of the keys and objects in bytes.
    pub fn weight(&self) -> usize {
        let object = |(key, object): &(Key, Bytes)| key.bucket.len() + key.name.len() + object.len();
        let named = self.unreadable.iter().chain(&self.left_over);
        self.objects.iter().map(object).sum::<usize>() + named.map(Bytes::len).sum::<usize>()
    }
}

/// The result of a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WorkAnswer {
    Holding(Holding),
    Sums(Sums),
    Versions(Versions),
    Objects(Objects),
    Stored,
    Dropped {
        /// The number of keys that were not dropped.
        kept: u64,
    },
}

/// The facts about a key that a state machine needs from its executor.
pub trait KeyLookup {
    /// The N of the key's bucket. The first N primaries of the partition store the key.
    fn replicas(&self, key: &Key) -> usize;

    /// Whether this store has a hint for the key. A hinted key stays until it is delivered.
    fn is_hinted(&self, stored: &Bytes) -> bool;
}

/// A state machine that an executor runs one step at a time.
pub trait Work {
    fn next(&self) -> WorkStep;

    /// Supplies the step's result. A returned checkpoint covers only durable data and may be saved asynchronously.
    fn answered(&mut self, answer: WorkAnswer, lookup: &dyn KeyLookup) -> Option<Checkpoint>;

    /// Reports that the step failed. [`Work::next`] then returns the step to try after a delay, usually the same one.
    /// Objects bound for a peer are read again, because a version must not be sent long after it was read
    /// ([`crate::reap`]). Incoming transfer data need not be, because a partition is not reaped while it moves.
    fn failed(&mut self);

    /// The search that can answer the [`Ask::Clocks`] steps without a scan. An executor runs all of it or none.
    fn log_search(&mut self) -> Option<&mut LogSearch> {
        None
    }
}
