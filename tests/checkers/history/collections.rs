//! The events of Redis clients that use collections and channels.

use std::fmt;

use kv_core::id::StoreId;
use kv_core::key::Key;

use super::ClientId;

/// An element or a message. One command introduces it, and no other command of the run adds or publishes it again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element(pub u32);

/// A Redis command, reduced to what it does to elements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    Add(Vec<Element>),
    Remove(Element),
    /// Removes up to this many elements of the server's choice.
    Pop(usize),
    BlockingPop,
    /// Without an element, the server chooses one.
    Move {
        to: Key,
        element: Option<Element>,
    },
    Delete,
    /// The key may disappear at any later time.
    Expire,
    /// Reads all elements. Only a strict read must be current.
    Read {
        is_strict: bool,
    },
    /// The key is a channel.
    Publish(Element),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The elements that the command added, removed, moved, read or published.
    Done(Vec<Element>),
    /// The server promised that the command had no effect.
    Refused(String),
    /// The command takes effect at most once, at any time after it was invoked.
    Unknown(String),
    /// A reply that no correct server gives.
    Invalid(String),
}

/// A client is one connection. After reconnecting it has a new ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Invoked {
        client: ClientId,
        node: u32,
        key: Key,
        command: Command,
    },
    /// The client's oldest pending command ends.
    Completed {
        client: ClientId,
        outcome: Outcome,
    },
    /// The node has confirmed a subscription to the workload's only channel.
    Subscribed {
        client: ClientId,
        node: u32,
    },
    Received {
        client: ClientId,
        message: Element,
    },
    /// Whether all nodes run and no fault is in progress. Recorded when that changes.
    Healthy(bool),
    /// A store's pages do not match its roots.
    BadPages {
        store: StoreId,
        problem: String,
    },
}

impl fmt::Debug for Element {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Event::Invoked { client, node, key, command } => {
                write!(f, "client {} sends to node {node} for {key}: {command:?}", client.0)
            }
            Event::Completed { client, outcome } => write!(f, "client {} completes: {outcome:?}", client.0),
            Event::Subscribed { client, node } => write!(f, "client {} subscribes at node {node}", client.0),
            Event::Received { client, message } => write!(f, "client {} receives {message:?}", client.0),
            Event::Healthy(true) => f.write_str("no fault is in progress"),
            Event::Healthy(false) => f.write_str("a fault is in progress"),
            Event::BadPages { store, problem } => write!(f, "{store:?}: {problem}"),
        }
    }
}
