//! The contents of a log entry.

use bytes::Bytes;
use kv_core::id::Epoch;
use kv_core::version::Timestamp;
use serde::{Deserialize, Serialize};

use super::events::EventFilter;
use super::record::StoredRecord;
use super::strings;

const DETACHED_BYTES_MAX: usize = 32 << 10;

/// The part of the state that is not in the map.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Header {
    pub batch: BatchId,
    /// The size of all batches so far.
    pub log_bytes: u64,
    /// The leader's clock. It never decreases.
    pub time_ms: u64,
    /// The latest version of any record.
    pub version: Timestamp,
    /// The number of keys that have ever been created.
    pub creations: u64,
    pub namespace: u64,
    pub totals: Totals,
    /// The number of entries in the expiry index.
    pub deadlines: u64,
    /// No key or field expires earlier.
    pub next_expiry_ms: u64,
    /// The trees whose pages have yet to be deleted.
    pub discarded_trees: u64,
    pub events: EventFilter,
    /// The latest attempt to make the bucket ordinary, or to give it other shards.
    pub closing: Epoch,
    pub is_closed: bool,
    /// The number of keys that have ever been evicted.
    #[serde(default)]
    pub evicted: u64,
    /// The number of messages that have ever been published. Set after execution.
    #[serde(default)]
    pub published: u64,
    /// The number of steps that have ever used several hash slots. Zero while a member runs release 0.1.7, which cannot
    /// decode it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cross_slot: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BatchId {
    /// The Raft term in which the batch was executed.
    pub term: u64,
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    pub keys: u64,
    pub expiring: u64,
    pub bytes: u64,
    /// The XOR of all checksums of records and index entries. A replica compares its disk with this.
    pub digest: u64,
    #[serde(default, skip_serializing_if = "IndexState::is_unused")]
    pub indexes: IndexState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IndexState {
    /// The hash of the catalog, or zero if there is none.
    pub catalog: u64,
    pub tasks: u64,
    /// The part of [`Totals::digest`] that index entries have contributed since all nodes run release 0.1.7.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub digest: u64,
}

impl Totals {
    /// Adds a record if `sign` is 1, and removes it if that is -1.
    #[inline]
    pub(super) fn count(&mut self, name: &[u8], record: &StoredRecord, sign: i64) {
        self.keys = self.keys.saturating_add_signed(sign);
        self.expiring = self.expiring.saturating_add_signed(sign * i64::from(record.expires_ms.is_some()));
        self.bytes = self.bytes.saturating_add_signed(sign * (name.len() + record.bytes()) as i64);
        self.digest ^= record.checksum;
    }
}

impl IndexState {
    pub fn is_unused(&self) -> bool {
        self.catalog == 0
    }
}

impl Header {
    /// When the leader next has work that no request asks for.
    pub fn cleanup_due_ms(&self) -> Option<u64> {
        // A closed shard and its children must keep the same records.
        if self.is_closed {
            return None;
        }
        if self.discarded_trees > 0 { Some(0) } else { (self.deadlines > 0).then_some(self.next_expiry_ms) }
    }
}

/// The effects of some requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Batch {
    /// The predecessor that the batch was executed on.
    pub base: BatchId,
    pub header: Header,
    /// Keys and values in turn, as [`strings`]. An empty value removes its key.
    #[serde(with = "kv_core::blob")]
    pub changes: Bytes,
    /// The hashes of the names that the batch creates, for `WATCH`.
    pub created: Vec<u64>,
    /// Further keys, each with a delta in place of its value.
    #[serde(default, with = "kv_core::blob", skip_serializing_if = "Bytes::is_empty")]
    pub deltas: Bytes,
}

impl Batch {
    /// What an entry occupies in the log besides its changes.
    pub const OVERHEAD_BYTES: usize = 160;

    /// A small batch that was decoded from a link's buffer would keep all other messages in that buffer in memory.
    pub fn detach(&mut self) {
        if self.bytes() < DETACHED_BYTES_MAX {
            self.changes = Bytes::copy_from_slice(&self.changes);
            self.deltas = Bytes::copy_from_slice(&self.deltas);
        }
    }

    /// Whether the batch was executed on the state after `previous`, and in `term`, which is that of its entry.
    /// Otherwise it has no effect.
    pub fn follows(&self, previous: BatchId, term: u64) -> bool {
        self.base == previous && self.header.batch.term == term
    }

    /// The size of the changes and deltas.
    pub fn bytes(&self) -> usize {
        self.changes.len() + self.deltas.len()
    }

    pub fn changes(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        strings::pairs(&self.changes)
    }
}
