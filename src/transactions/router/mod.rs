//! The client's side of a shard: sends this node's requests to the leader, and again until one leader has answered.
//!
//! Each connection submits its requests through a request [`slot`]. The [`delivery`] of one request follows the leader
//! that the [`tracker`] knows. Some reads need no leader's queue ([`local_reads`]).
//!
//! # Why a write runs once, although it may be sent many times
//!
//! 1. A slot has one request at a time, with a sequence number that its retries keep
//!    ([`Attempt`](crate::state::Attempt)).
//! 2. The leader records that number and the replies in the same Raft entry as the write's changes
//!    (`state/executor.rs`). So either both are committed, or neither.
//! 3. A new leader serves only once it has applied all entries of earlier terms (`leadership.rs`). It then finds the
//!    record of a write that took effect, and returns the recorded replies instead of running the retry.
//! 4. A request names the leader's term, so a delayed copy cannot run under a later leader.
//!
//! If no leader answers in time, the client gets an unknown outcome. Even then the write cannot take effect after the
//! slot's next request, because a leader ignores an attempt once it has seen a later one of that slot.

mod delivery;
mod local_reads;
mod slot;
mod tracker;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Semaphore;

pub use self::delivery::Interrupt;
pub(crate) use self::delivery::WAIT_MAX;
use self::slot::SlotTable;
pub use self::slot::{LeaderReplies, RequestSlot, Resend, Submission};
use self::tracker::LeaderTracker;
use crate::message::Executed;

pub(crate) struct ShardClient {
    pub tracker: LeaderTracker,
    /// The bytes of the requests in flight. Each shard has its own, so that one without a leader delays no other.
    window: Semaphore,
    window_bytes: usize,
    slots: Mutex<SlotTable>,
    seen_index: AtomicU64,
}

impl ShardClient {
    pub fn new(window_bytes: usize) -> ShardClient {
        ShardClient {
            tracker: LeaderTracker::default(),
            window: Semaphore::new(window_bytes),
            window_bytes,
            slots: Mutex::default(),
            seen_index: AtomicU64::new(0),
        }
    }

    /// The highest log index that a response to this node has named. A replica that is behind it must not serve this
    /// node's reads, which would miss the node's own writes.
    pub fn seen_index(&self) -> u64 {
        self.seen_index.load(Ordering::Relaxed)
    }

    fn note_index(&self, executed: &Executed) {
        self.seen_index.fetch_max(executed.index, Ordering::Relaxed);
    }
}
