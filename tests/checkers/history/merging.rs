//! The operations of Redis clients in a bucket with `collections = merge`.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_core::key::Key;

/// Operations are numbered in invocation order, from 1.
pub type Id = u32;

/// The element of a hash or sorted set that increments change. Nothing assigns or removes it.
pub const COUNTED: Element = Element::Named(u32::MAX);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Element {
    /// One of a few names, for which clients compete.
    Named(u32),
    /// Added by this operation and by no other.
    Marker(Id),
}

/// A collection: each element with its value or score, or with 0 in a set.
pub type State = BTreeMap<Element, i64>;

/// Each variant but `Read`, `Delete` and `Count` is a transaction that reads the whole key, makes its change, and adds
/// its marker. In a key that is never deleted, the markers that it reads are therefore exactly the operations that it
/// has observed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// Assigns the operation's ID.
    Add(u32),
    Remove(u32),
    /// Adds the operation's ID to [`COUNTED`].
    Increment,
    Mark,
    /// Also sets a short TTL.
    MarkAndExpire,
    Read,
    /// Reads and deletes the key in a transaction, or only deletes it.
    Delete {
        reads: bool,
    },
    /// Adds 4 to this power to a counter, so that the sum shows how often each increment was counted.
    Count(u32),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// With what the operation read. A counter is the value of [`COUNTED`].
    Done(State),
    Refused(String),
    Unknown(String),
    /// A reply that no correct server gives.
    Invalid(String),
}

/// The zone of an operation's node, if no fault affects it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HealthyZone {
    pub number: u32,
    pub time_limit: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// `must_succeed` says that the operation may fail only with an unknown outcome.
    Invoked {
        id: Id,
        node: u32,
        key: Key,
        change: Change,
        must_succeed: bool,
        healthy_zone: Option<HealthyZone>,
    },
    Completed {
        id: Id,
        outcome: Outcome,
    },
}
