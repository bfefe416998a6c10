//! Requests to the leader, and their outcomes.
//!
//! The *origin* is the node of the client. It gives each connection a *slot*, which has one request at a time. The
//! replies to a slot's last write are part of the replicated state, so the origin can safely send a request again.

use bytes::{Buf, Bytes};
use kv_core::request::Failure;
use serde::{Deserialize, Serialize};

use super::entry::Entry;
use super::tracking::Tracker;

/// Increases within a slot. A leader ignores an attempt once it has seen a later one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Attempt {
    /// The start number of the origin's store.
    pub start: u64,
    /// Numbers the origin's requests within that start.
    pub sequence: u64,
    /// Zero when the request is first sent.
    pub retry: u32,
}

impl Attempt {
    /// Identifies the request.
    pub fn request(self) -> (u64, u64) {
        (self.start, self.sequence)
    }

    pub(super) fn entry_for_replies(self, key: &[u8], replies: &[u8]) -> Entry {
        let parts = [key, &self.start.to_be_bytes(), &self.sequence.to_be_bytes(), replies];
        Entry::from_bytes(kv_core::blob::concat(parts), key.len())
    }

    /// Returns the request and its replies.
    pub(super) fn decode_replies(mut recorded: Bytes) -> Option<((u64, u64), Bytes)> {
        Some(((recorded.try_get_u64().ok()?, recorded.try_get_u64().ok()?), recorded))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Language {
    /// Each step is a [`super::native::NativeStep`].
    Native,
    Redis,
    /// The request has no steps; see [`super::tracking::FeedPoll`].
    Poll,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WaitMode {
    Run,
    /// The only step may block until a key is ready.
    Wait,
    /// Executes nothing. Ends the wait of an earlier attempt, or returns its replies if it has taken effect.
    Cancel,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaderRequest {
    pub slot: u32,
    pub attempt: Attempt,
    pub mode: WaitMode,
    /// If not zero, the replies wait until this many replicas have applied the batch.
    pub replicas: u8,
    pub language: Language,
    pub tracker: Option<Tracker>,
    /// Passed to each step.
    #[serde(with = "kv_core::blob")]
    pub context: Bytes,
    /// As [`super::strings`]. Each step is a transaction of its own.
    #[serde(with = "kv_core::blob")]
    pub steps: Bytes,
    /// Whether LRU eviction ignores the request's reads. Sent only if it is set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_touch: bool,
}

impl LeaderRequest {
    pub fn new(language: Language, context: Bytes, steps: Bytes) -> LeaderRequest {
        LeaderRequest {
            slot: 0,
            attempt: Attempt::default(),
            mode: WaitMode::Run,
            replicas: 0,
            language,
            tracker: None,
            context,
            steps,
            no_touch: false,
        }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The replies to the first steps, as [`super::strings`]. The other steps did not run. Empty only after a
    /// cancellation.
    Replies(#[serde(with = "kv_core::blob")] Bytes),
    /// The first step failed.
    Failed(Box<Failure>),
    /// The first step had no effect, because it lacks an input that the origin has. The step's language describes that.
    Incomplete(#[serde(with = "kv_core::blob")] Bytes),
    /// The first step had no effect, because its first key is in this hash slot of another shard. Since version 7.
    OtherShard(u16),
}
