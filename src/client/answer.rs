//! Results of reads and writes.

use bytes::Bytes;
use kv_core::id::NodeId;
use kv_core::request::{Answer, Edited, Value};

use super::{ClientError, Context};

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read {
    /// All siblings, newest first. Empty if the key was not found; more than one if concurrent writes are unresolved.
    pub values: Vec<Value>,
    /// Pass this to the next write to replace all of `values`. `None` if no replica that answered knows the key.
    pub context: Option<Context>,
    /// The nodes that answered.
    pub replicas: Vec<NodeId>,
}

impl Read {
    /// The newest value, or `None` if the key was not found. Ignores other siblings: see [`Read::is_conflict`].
    pub fn value(&self) -> Option<&Bytes> {
        self.values.first().map(|value| &value.bytes)
    }

    /// All values, newest first.
    pub fn siblings(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.values.iter().map(|value| &value.bytes)
    }

    /// Whether the key has siblings. To resolve them, merge the values and write the result with [`Read::context`].
    pub fn is_conflict(&self) -> bool {
        self.values.len() > 1
    }
}

/// The result of a write that reached its quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// Covers this write and everything that it replaced. Pass it to the next write of the key to replace this one.
    pub context: Context,
    /// The key's number of values after the write. More than one means that a concurrent write was kept as a sibling.
    pub siblings: u32,
    /// The nodes that acknowledged the write.
    pub replicas: Vec<NodeId>,
}

pub(crate) trait FromAnswer: Sized {
    fn from_answer(answer: Answer, address: &str) -> Result<Self, ClientError>;
}

impl FromAnswer for Read {
    fn from_answer(answer: Answer, address: &str) -> Result<Read, ClientError> {
        match answer {
            Answer::Read { values, context, replicas } => {
                Ok(Read { values, context: context.map(Context::from_bytes), replicas })
            }
            _ => Err(mismatch(address, "a read")),
        }
    }
}

impl FromAnswer for Written {
    fn from_answer(answer: Answer, address: &str) -> Result<Written, ClientError> {
        match answer {
            Answer::Written { context, siblings, replicas } => {
                Ok(Written { context: Context::from_bytes(context), siblings, replicas })
            }
            _ => Err(mismatch(address, "a write")),
        }
    }
}

impl FromAnswer for Edited {
    fn from_answer(answer: Answer, address: &str) -> Result<Edited, ClientError> {
        match answer {
            Answer::Edited(edited) => Ok(edited),
            _ => Err(mismatch(address, "an atomic update")),
        }
    }
}

fn mismatch(address: &str, what: &str) -> ClientError {
    ClientError::Protocol { address: address.into(), reason: format!("unexpected response to {what}") }
}
