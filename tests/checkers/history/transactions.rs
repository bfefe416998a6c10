//! The events of clients of a transactional bucket.
//!
//! The bucket holds append-only lists and a few queues. Elements move between the queues, so the history treats all
//! queues as one set.

use kv_core::id::StoreId;

use super::{ClientId, Micros};

/// The most that a node's monotonic clock runs fast or slow, as a share of the true time.
pub const CLOCK_DRIFT_MAX: f64 = 0.04;

/// In a bucket with several shards, each hash tag has lists and queues of its own.
pub type Tag = Option<char>;

pub type ListId = u32;
/// Each element is appended or enqueued by exactly one operation.
pub type Element = u32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Append(ListId, Element),
    Read(ListId),
    Enqueue(Element),
    Dequeue,
    /// Moves elements from one queue to another.
    Move,
    ReadQueues,
}

/// The result of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// The length of a list after an append.
    Length(usize),
    Elements(Vec<Element>),
    Ignored,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Has one value for each operation.
    Committed(Vec<Value>),
    Refused(String),
    Unknown(String),
    /// A reply that the request must never get.
    Invalid(String),
}

/// How a client sends a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    Command,
    Multi,
    Script,
    /// The first operation reads a watched list, and the others follow in a `MULTI`.
    Watch,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Invoked {
        client: ClientId,
        node: u32,
        may_be_stale: bool,
        tag: Tag,
        form: Form,
        operations: Vec<Operation>,
    },
    /// The client's oldest pending transaction ends.
    Completed {
        client: ClientId,
        outcome: Outcome,
    },
    /// Long after the last write, a read with `R 1` still differs from the leader's result.
    Diverged {
        node: u32,
        operation: Operation,
        replica: Value,
        leader: Value,
    },
    /// With no writes in progress, one way to get all keys has not returned exactly those that were read.
    Mislisted {
        by: &'static str,
        listed: Vec<String>,
        existing: Vec<String>,
    },
    /// On a new connection.
    Subscribed {
        client: ClientId,
        node: u32,
    },
    Received {
        client: ClientId,
        number: u64,
    },
    /// The leader's read lease has changed. `duration` is what is left of it, by the leader's clock.
    Leased {
        group: u64,
        term: u64,
        followers: Vec<StoreId>,
        duration: Micros,
    },
    Voted {
        group: u64,
        store: StoreId,
        term: u64,
    },
    /// A node is the first to report the leader of a new term.
    Elected {
        leader: u32,
        term: u64,
    },
}
