//! The requests and responses of the reap protocol.
//!
//! Every request carries the sender's ring epoch, and a store with a different ring rejects it. Only `Remove` changes
//! state, and it is idempotent.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::StoreId;
use crate::version::Clock;

/// A request about one partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReapQuestion {
    /// Asks for the store's state. The response is [`ReapAnswer::Looked`].
    Look,
    /// Asks a primary how long it has had these key versions. The response is [`ReapAnswer::Held`].
    Held(Vec<(Bytes, Clock)>),
    /// Asks a primary to drop each key whose version is unchanged. The response is [`ReapAnswer::Removed`], sent once
    /// the change is durable.
    Remove(Vec<Removal>),
}

/// A key to purge or prune, if all primaries agree.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Removal {
    /// The stored key.
    pub stored: Bytes,
    /// The version that all primaries must have.
    pub clock: Clock,
    /// Removes only idle context entries and the mark, keeping the siblings.
    pub prunes: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReapAnswer {
    Looked(Vouched),
    /// One entry per requested key, in order.
    Held(Vec<Standing>),
    /// For each requested key, in order, whether it is gone now.
    Removed(Vec<bool>),
}

/// A store's state with respect to a partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vouched {
    /// A random number that identifies this start of the store.
    pub life: u64,
    /// The store's running time since that start, excluding pauses.
    pub ran: Duration,
    /// The number of writes to this partition that it has accepted as a fallback since that start.
    pub taken: u64,
    /// How long a version that it has read can remain in flight.
    pub lasting: Duration,
    /// Its configured grace period.
    pub grace: Duration,
    /// Anything it has that could resurrect a deleted value.
    pub stray: Option<Stray>,
}

/// A store's state that blocks reaping in a partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Stray {
    /// It has a hint for this target.
    Hint(StoreId),
    /// It has unhinted data without being a primary: from a drain, a rolled-back transfer or an absence.
    Copy,
    /// The partition needs repair.
    NeedsSync,
}

/// A primary's state for one version of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// It has no record for the key.
    Nothing,
    /// It has that version, and this much of the grace period has passed by its clock.
    Held(Duration),
    /// It has a different version, or cannot tell.
    Other,
}
