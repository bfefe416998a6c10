//! Reads the history of a shard: a physical snapshot, and then the batches that were applied after it.
//!
//! The pages are opaque to a client. An archive stores them, and a [`Position`], as they are.

use bytes::Bytes;
use kv_core::id::ClusterId;
use kv_core::shard::SlotRange;
use serde::{Deserialize, Serialize};

/// The reason of a [`HistoryResponse::Gap`] if the position's time is ahead of the node's clock.
pub const CLOCK_SET_BACK: &str = "the cluster's clock was set back";
/// The znode with the last [`OrdinaryFlush`], as JSON.
pub const ORDINARY_FLUSH: &str = "/kv/ordinary-flush";

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HistoryRequest {
    /// A new cluster at the same address can have the same group IDs.
    pub cluster: ClusterId,
    pub command: HistoryCommand,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum HistoryCommand {
    /// Makes the node keep this much of each bucket's log for a day. Answered by `Kept`.
    KeepLog { bytes: u64 },
    /// Reads a snapshot from [`TakeShard`](crate::client::BackupCommand::TakeShard). Answered by `Base`.
    ReadBase { snapshot: u64, cursor: BaseCursor },
    /// Answered by `Batches` or `Gap`.
    ReadBatches { bucket: Bytes, slots: SlotRange, after: Position },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum HistoryResponse {
    /// With the node's clock.
    Kept {
        now_ms: u64,
    },
    Base(BasePage),
    Batches(BatchPage),
    /// This replica will never have the batch that follows the position.
    Gap(String),
    /// Another node or a later attempt may succeed.
    Refused(String),
    OtherCluster,
}

/// A point in a shard's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Position {
    /// Zero before the first batch of a group whose ID the reader does not know yet.
    pub group: u64,
    pub generation: u32,
    /// Where to look for the next batch in the Raft log.
    pub next_index: u64,
    /// The term and the number of the last batch.
    pub term: u64,
    pub batch: u64,
    /// The size of all batches so far, and the digest of the state. They tell two histories with equal terms apart.
    pub log_bytes: u64,
    pub digest: u64,
    /// The number of flushes so far.
    pub namespace: u64,
    pub keys: u64,
    /// Every later batch gets at least this time, whatever its leader's clock said. So the state at any earlier time
    /// is final.
    pub next_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BaseCursor {
    pub after: Bytes,
    /// Of the entries so far.
    pub digest: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BasePage {
    #[serde(with = "kv_core::blob")]
    pub entries: Bytes,
    /// `None` once all entries have been read, and match the shard's digest.
    pub next: Option<BaseCursor>,
    /// Of the snapshot.
    pub position: Position,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BatchPage {
    /// Empty if there is no new batch.
    #[serde(with = "kv_core::blob")]
    pub batches: Bytes,
    pub flushes: Vec<Flush>,
    pub end: Position,
    pub has_more: bool,
    /// Whether a leader has confirmed that `end` follows every write that was acknowledged before the request.
    pub is_confirmed: bool,
}

/// A `FLUSHDB` or `FLUSHALL` in one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Flush {
    pub batch: u64,
    pub time_ms: u64,
    /// The one that it has discarded.
    pub namespace: u64,
    pub had_keys: bool,
}

/// A `FLUSHDB` or `FLUSHALL` that has several parts. The batch of each part records it. Since version 10.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FlushCommand {
    pub id: u64,
    /// Its transactional buckets, and the ordinary ones in which it has found keys.
    pub buckets: Vec<String>,
}

/// A flush that has found keys in an ordinary bucket, which has no log to record that.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OrdinaryFlush {
    pub command: FlushCommand,
    pub time_ms: u64,
}

impl HistoryResponse {
    pub fn weight(&self) -> usize {
        match self {
            HistoryResponse::Base(page) => page.entries.len(),
            HistoryResponse::Batches(page) => page.batches.len() + size_of_val(&page.flushes[..]),
            _ => 0,
        }
    }
}
