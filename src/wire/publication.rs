//! Pub/sub messages between nodes.

use bytes::Bytes;
use kv_core::id::StoreId;
use serde::{Deserialize, Serialize};

use crate::peer::TopicKind;

/// A published message.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Publication {
    pub kind: TopicKind,
    pub channel: Bytes,
    pub payload: Bytes,
}

impl Publication {
    /// Its memory, including the bookkeeping of its two allocations.
    pub fn weight(&self) -> usize {
        const OVERHEAD_BYTES: usize = 128;
        OVERHEAD_BYTES + self.channel.len() + self.payload.len()
    }
}

/// Each source numbers its messages consecutively.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Source {
    /// The clients of one event loop. The numbers begin at zero with each start of the store.
    Node { store: StoreId, arbiter: u16 },
    /// A transactional bucket. A new leader continues after the last committed message.
    Group { id: u64, generation: u32 },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Position {
    /// The start number of the store, or the Raft term of the leader.
    pub term: u64,
    pub number: u64,
}

/// Of the messages from `first` to before `end`, those that the receiver may have subscribers for. The sender no longer
/// has earlier ones.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MessageBatch {
    pub source: Source,
    pub first: Position,
    pub end: u64,
    /// The receiver has acknowledged those earlier messages that were published after this time, in milliseconds since
    /// 1970. One that has started since then has missed none.
    pub complete_since_ms: u64,
    pub messages: Vec<Publication>,
    /// One for each message, ascending.
    pub numbers: Vec<u64>,
}
