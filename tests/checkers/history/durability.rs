//! The events of the durability workload, and what the faults did to the copies of its writes.
//!
//! Each key gets one value. If that is acknowledged, one overwrite or delete may follow.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use kv_core::key::Key;

use super::WriteId;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    Put {
        key: Key,
        write: WriteId,
        is_acknowledged: bool,
        /// The positions of the keys in the same partition or shard.
        neighborhood: RangeInclusive<u32>,
    },
    Deleted {
        key: Key,
        /// The key's partition, or in a transactional bucket its hash slot.
        position: u32,
        /// The number of stores that an acknowledgement stands for.
        quorum: usize,
        is_acknowledged: bool,
    },
    /// A fault has destroyed data on this many stores.
    Destroyed {
        stores: usize,
        /// No disk has a readable copy of these any more.
        writes: BTreeSet<WriteId>,
        /// Those of `writes` whose partition or shard has lost all its stores.
        without_replicas: BTreeSet<WriteId>,
    },
    /// A store with `sync = "interval"` has lost the batches since its last fsync.
    PowerLost {
        /// The keys that those batches changed.
        keys: BTreeSet<Key>,
        /// The writes in them that no primary has any more.
        writes: BTreeSet<WriteId>,
    },
    /// A replica of a shard had these writes before its disk returned to a snapshot.
    RolledBack(BTreeSet<WriteId>),
    /// The partitions and shards of these destroyed writes have a replica again, so they need no accepted loss.
    ReplicasReturned(BTreeSet<WriteId>),
    /// Status has reported that a replica gave up its history.
    HistoryAbandoned,
    /// The operator has accepted the loss of the partitions and shards of these writes.
    LossAccepted(BTreeSet<WriteId>),
    /// A read of all replicas, after the recovery.
    Read { key: Key, values: Vec<WriteId> },
}
