//! The ordered record of a simulation's events.
//!
//! Clients record requests and responses. Stores record, through a trace hook, the dots that they mint and make
//! durable. The nemesis records its faults, and the final events give each primary's contents. Everything runs on one
//! thread, so the recorded order is the real order. Virtual time is included for readability.
//!
//! A history contains only observations. In particular, a client records which response its context came from, not what
//! the context covers. `invariants::causality` derives that.

pub mod collections;
pub mod durability;
pub mod merging;
mod print;
pub mod transactions;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::id::{NodeId, StoreId};
use kv_core::key::Key;
use kv_core::ring::Ring;
use xxhash_rust::xxh3::xxh3_64;

use crate::{linearizability, redis_model};

/// Virtual microseconds since the simulation began.
pub type Micros = u64;

/// A client: one session, one operation at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientId(pub u32);

/// Operations are numbered in invocation order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OperationId(pub usize);

/// Identifies a put or delete, uniquely within a history. A put's value is derived from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WriteId(pub u64);

impl WriteId {
    /// Stands for a value that no write can have produced.
    pub const GARBAGE: WriteId = WriteId(u64::MAX);

    /// The value to put: the ID and its hash, so that corruption cannot turn one write's value into another's.
    pub fn to_value(self) -> Bytes {
        let number = self.0.to_be_bytes();
        [number, xxh3_64(&number).to_be_bytes()].concat().into()
    }

    /// The value, repeated up to the default of `limits.value_bytes_max`.
    pub fn to_large_value(self) -> Bytes {
        self.to_value().repeat(1 << 16).into()
    }

    /// The write that produced this value, or [`WriteId::GARBAGE`] if none did.
    pub fn of_value(value: &[u8]) -> WriteId {
        let number = value.first_chunk().map(|number| WriteId(u64::from_be_bytes(*number)));
        number.filter(|write| write.to_value() == value || write.to_large_value() == value).unwrap_or(WriteId::GARBAGE)
    }
}

/// The quorums of an operation, as numbers. `n` is the bucket's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quorums {
    pub n: u8,
    pub r: u8,
    pub w: u8,
    pub pr: u8,
    pub pw: u8,
    pub sloppy: bool,
    /// Whether the request, or else its bucket, asks for a local quorum.
    pub local: bool,
}

impl Quorums {
    /// Whether a read with these quorums must reach at least one of `holders` primaries.
    pub fn meets(self, holders: u8) -> bool {
        u16::from(self.pr) + u16::from(holders) > u16::from(self.n)
    }
}

/// A client's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    Get,
    Put {
        write: WriteId,
        covering: Covering,
    },
    Delete {
        write: WriteId,
        covering: Covering,
    },
    /// Increments a counter. It has no write ID, because only the sums are checked.
    Count,
    /// Acquires the key as a lock, if it is free.
    Lock,
    Unlock,
}

impl Call {
    pub fn write(&self) -> Option<WriteId> {
        match self {
            Call::Get | Call::Count | Call::Lock | Call::Unlock => None,
            Call::Put { write, .. } | Call::Delete { write, .. } => Some(*write),
        }
    }

    pub fn covering(&self) -> Option<Covering> {
        match self {
            Call::Get | Call::Count | Call::Lock | Call::Unlock => None,
            Call::Put { covering, .. } | Call::Delete { covering, .. } => Some(*covering),
        }
    }
}

/// What a write was requested to supersede.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Covering {
    /// The write carried the context from this operation's response. The operation is a read or an earlier write.
    Answer(OperationId),
    /// No context; covers whatever the coordinating replica stores (`blind_write = "supersede"`, and every delete
    /// without a context).
    WhatIsHeld,
    /// No context, and it covers nothing (`blind_write = "sibling"`).
    Nothing,
}

/// The response that a client received. An operation without one counts as [`Outcome::Unknown`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// A read's siblings, in response order.
    Read(Vec<WriteId>),
    /// W replicas have persisted the write.
    Written,
    /// The counter's value after the increment.
    Sum(i64),
    /// Definitely not applied.
    Failed(String),
    /// May have been applied, or may be applied later.
    Unknown(String),
}

/// What the nemesis did to a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The process is killed.
    Crash,
    /// The process is killed and unsynced data is lost.
    PowerLoss,
    /// A write or sync failed.
    DiskFailure,
    /// The disk is erased.
    Wipe,
    /// The disk reverts to an earlier state.
    Rollback,
    /// The machine is permanently lost.
    Gone,
    /// A block of a table becomes unreadable.
    BadBlock,
    /// The journal loses fsynced batches.
    JournalCut,
}

impl Fault {
    /// Whether the store may have lost durable data.
    pub fn loses_durable(self) -> bool {
        matches!(self, Fault::Wipe | Fault::Rollback | Fault::Gone | Fault::BadBlock | Fault::JournalCut)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum What {
    Invoked {
        operation: OperationId,
        client: ClientId,
        key: Key,
        quorums: Quorums,
        call: Call,
    },
    Answered {
        operation: OperationId,
        outcome: Outcome,
    },
    /// A client sends a Redis operation to a node, possibly as part of a pipeline.
    RedisInvoked {
        client: ClientId,
        node: u32,
        key: Key,
        operation: redis_model::Operation,
    },
    /// The client's oldest pending Redis operation on this key ends.
    RedisCompleted {
        client: ClientId,
        key: Key,
        outcome: linearizability::Outcome,
    },
    Collections(collections::Event),
    /// An operation in a bucket with `collections = merge`.
    Merging(merging::Event),
    Transactions(transactions::Event),
    Durability(durability::Event),
    /// A store minted a dot for a write. `dot` may use any format that preserves equality.
    Minted {
        store: StoreId,
        key: Key,
        dot: String,
        write: WriteId,
    },
    /// The store's durable state covers this dot from this point: it has the value, or has superseded it.
    Durable {
        store: StoreId,
        key: Key,
        dot: String,
    },
    /// A process starts on this store.
    Started {
        store: StoreId,
    },
    /// A store's node starts to use this ring.
    Published {
        store: StoreId,
        ring: Arc<Ring>,
    },
    /// A write with a TTL was acknowledged. It began at `asked` and superseded the key's only other write.
    ExpiringWritten {
        key: Key,
        write: WriteId,
        asked: Micros,
        ttl: Micros,
    },
    /// A strict read that began at `asked`, after that acknowledgement, returned these values.
    ExpiringRead {
        key: Key,
        asked: Micros,
        values: Vec<WriteId>,
    },
    /// A store drops the bytes of a value whose expiry is `expires` by a correct clock.
    Stripped {
        store: StoreId,
        key: Key,
        expires: Micros,
    },
    /// A store reaps a deleted key.
    Reaped {
        store: StoreId,
        key: Key,
    },
    /// An action of the nemesis.
    Struck(String),
    /// The operator changed the ring, or tried to.
    Operated(String),
    Faulted {
        store: StoreId,
        fault: Fault,
    },
    /// The coordination service has this session, which owns the store's liveness entry.
    SessionBegan {
        store: StoreId,
        session: u64,
    },
    /// At least one replica of the coordination service has applied the end of this session.
    SessionEnded {
        store: StoreId,
        session: u64,
    },
    /// A store relied on its lease, in a reply as a replica or in answering a strict request as a coordinator.
    StrictCounted {
        store: StoreId,
    },
    /// A store learned that it was rolled back, and its data was quarantined.
    SetAside {
        store: StoreId,
    },
    /// The store's node exited after leaving the cluster. `holds` lists what remains on its disk.
    Left {
        store: StoreId,
        holds: Vec<String>,
    },
    /// An audit of a store's engine has failed.
    Inconsistent {
        store: StoreId,
        problem: String,
    },
    /// The replacement, if any, that the coordination service records for a rolled-back store at the end.
    Replaced {
        store: StoreId,
        by: Option<StoreId>,
    },
    /// A user's removal was acknowledged with these nodes reported as missing, or its certificate expired.
    ShutOut {
        user: String,
        missing: Vec<NodeId>,
    },
    /// A node served a request that the user started at `asked`.
    Served {
        user: String,
        node: NodeId,
        asked: Micros,
    },
    /// Faults leave the coordination service without a majority.
    MajorityLost,
    /// The coordination service can form a majority again.
    MajorityBack,
    /// This node, or else one link, is impaired for at least this long. There is no other fault.
    Impaired {
        node: Option<u32>,
        duration: Micros,
    },
    /// Faults and workload have ended, and anti-entropy and handoff have had time to run. Later reads are *final*.
    Settled,
    /// A node's final count of deleted or expired keys, and its reason. Recorded only with a short grace period.
    Deleted {
        node: NodeId,
        keys: u64,
        why: String,
    },
    /// A store's final state for a key. Recorded for every primary, even an empty one, and for every other store that
    /// has a copy. `object` may use any format that preserves equality, including that of contexts.
    Holds {
        store: StoreId,
        key: Key,
        owner: bool,
        object: Option<String>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub at: Micros,
    pub what: What,
}

/// From `at` on, the wall clock of `node` is this far ahead of the true time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockOffset {
    pub at: Micros,
    pub node: u32,
    pub offset_us: i64,
}

#[derive(Clone, Default, Debug)]
pub struct History {
    events: Vec<Event>,
    operations: usize,
    /// Buckets that resolve conflicts by last-write-wins.
    lww_buckets: BTreeSet<Bytes>,
    /// The maximum difference between two nodes' clocks.
    pub clock_skew_max: Micros,
    /// Each node's wall clock at the start and after each step, in order of time. Empty if all clocks are right.
    pub clock_offsets: Vec<ClockOffset>,
    /// The minimum time for which tombstones are kept.
    pub grace: Micros,
    /// Whether the history has only client events and no store traces, as with real processes.
    pub is_untraced: bool,
    /// The share of Redis operations that must succeed.
    pub redis_success_percent_min: usize,
}

impl History {
    /// Declares a bucket to be `conflict = "lww"`.
    pub fn declare_lww(&mut self, bucket: impl Into<Bytes>) {
        self.lww_buckets.insert(bucket.into());
    }

    pub fn is_lww(&self, key: &Key) -> bool {
        self.lww_buckets.contains(&key.bucket)
    }

    pub fn invoke(&mut self, at: Micros, client: ClientId, key: &Key, quorums: Quorums, call: Call) -> OperationId {
        let operation = OperationId(self.operations);
        self.operations += 1;
        self.record(at, What::Invoked { operation, client, key: key.clone(), quorums, call });
        operation
    }

    pub fn answer(&mut self, at: Micros, operation: OperationId, outcome: Outcome) {
        self.record(at, What::Answered { operation, outcome });
    }

    pub fn record(&mut self, at: Micros, what: What) {
        self.events.push(Event { at, what });
    }

    pub fn events(&self) -> &[Event] {
        &self.events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_name_their_write() {
        let value = WriteId(7).to_value();
        assert_eq!(WriteId::of_value(&value), WriteId(7));
        let mut damaged = value.to_vec();
        damaged[7] ^= 1;
        for garbage in [&damaged[..], &value[..15], &value[..7], b""] {
            assert_eq!(WriteId::of_value(garbage), WriteId::GARBAGE);
        }
    }
}
