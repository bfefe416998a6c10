//! Edits: atomic read-modify-write operations on one key, such as increments, appends and conditional writes.
//!
//! These types travel between nodes. A [`KeyState`] applies them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Failure, KeyState};
use crate::bucket::OnSiblings;
use crate::limits::Limits;

/// A conditional change of one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Edit {
    pub condition: Condition,
    pub change: Change,
    /// Whether to return the previous value.
    pub fetch: bool,
    /// Applies only if the edit depends on the current value.
    pub on_siblings: OnSiblings,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    Always,
    Absent,
    Present,
    /// The key has not been written since an earlier read (compare-and-set).
    Unchanged {
        /// The context of that read; `None` if no replica knew the key.
        #[serde(with = "crate::blob::option")]
        since: Option<Bytes>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Replaces the value.
    Put {
        #[serde(with = "crate::blob")]
        value: Bytes,
        /// As in [`Operation::Put`](super::Operation::Put). A change in place keeps the value's metadata.
        #[serde(with = "crate::blob::option")]
        metadata: Option<Bytes>,
        lifetime: Lifetime,
    },
    Delete,
    /// Appends to the value. A missing value counts as empty.
    Append {
        #[serde(with = "crate::blob")]
        bytes: Bytes,
    },
    /// Adds to the value, which must be a decimal integer. A missing value counts as 0.
    Add {
        number: i64,
    },
    /// Changes only the TTL.
    Expire {
        lifetime: Lifetime,
    },
    /// Runs a program that can read and change the value. Needs protocol version 2.
    Run {
        /// Input for the executing node's [`Interpret`].
        #[serde(with = "crate::blob")]
        program: Bytes,
    },
}

/// Runs a program against a key's state and returns its reply. If it fails, its changes are discarded.
pub type Interpret = fn(&Bytes, &mut KeyState, &Setting) -> Result<Bytes, Failure>;

/// The environment of a program.
#[derive(Clone, Copy, Debug)]
pub struct Setting<'a> {
    pub limits: &'a Limits,
    /// Unix milliseconds.
    pub now_ms: u64,
    pub on_siblings: OnSiblings,
}

/// The TTL of a changed value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Lifetime {
    /// Keep the current expiry time.
    Same,
    Unlimited,
    /// Milliseconds from now.
    Ms(u64),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Edited {
    /// False if the condition did not hold or there was nothing to change.
    pub done: bool,
    /// The previous value if [`Edit::fetch`] was set, or the reply of a program.
    #[serde(with = "crate::blob::option")]
    pub before: Option<Bytes>,
    /// The sum after an `Add`; the length of the value after any other change.
    pub number: i64,
    /// The causal context of the write. `None` if nothing changed, or if later edits share the write: the context would
    /// cover changes that the caller has not seen.
    #[serde(with = "crate::blob::option")]
    pub context: Option<Bytes>,
}

impl Edit {
    /// The size of the payload in bytes.
    pub fn weight(&self) -> usize {
        match &self.change {
            Change::Put { value, metadata, .. } => value.len() + metadata.as_ref().map_or(0, Bytes::len),
            Change::Append { bytes } | Change::Run { program: bytes } => bytes.len(),
            Change::Delete | Change::Add { .. } | Change::Expire { .. } => 0,
        }
    }

    /// Whether the edit depends on the value, and not only on its presence.
    pub(super) fn needs_value(&self) -> bool {
        let is_blind = matches!(&self.change, Change::Put { lifetime, .. } if *lifetime != Lifetime::Same)
            || self.change == Change::Delete;
        self.fetch || !is_blind
    }
}
