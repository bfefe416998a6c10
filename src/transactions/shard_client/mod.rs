//! The client's side of a shard: sends this node's requests to the leader, and again until one leader has answered.
//!
//! Each connection submits its requests through a request [`slot`]. The [`delivery`] of one request follows the leader
//! that the [`tracker`] knows. Some reads need no leader's queue ([`local_reads`]).
//!
//! # Why a write runs once, although it may be sent many times
//!
//! 1. A slot has one request at a time. `RequestSlot::begin` gives it a sequence number, which its retries keep.
//! 2. `Executor::execute` records that number and the replies in the same Raft entry as the write's changes. So either
//!    both are committed, or neither.
//! 3. An entry has no effect unless it was computed in its own term, on the committed state (`Layers::is_next`). What a
//!    deposed leader has only executed therefore never takes effect later.
//! 4. A new leader serves only once it has applied all entries of earlier terms (`RaftReplica::leading_term`). For a
//!    retry of a write that took effect, `Executor::recorded_replies` then finds the record, and nothing runs.
//! 5. A delayed copy of a request is harmless. It names its leader's term, and `Group::execute` refuses another one.
//!    Within the term, `Executor::start` ignores an attempt once it has seen a later one of that slot. That knowledge
//!    is in memory, so a leader that restarts must win a new term (`Log::with_vote`).
//! 6. The record outlives the retries, because `Group::confirm_replies` spares the slots that are still pending.
//!
//! If no leader answers in time, the client gets an unknown outcome. The write has then run at most once, and cannot
//! take effect after the slot's next request. A client that sends it again makes a new request.
//!
//! All this assumes that committed entries survive. The recovery of a shard that has lost a majority of its replicas
//! (`lifecycle/recovery.rs`) can lose a write together with its record.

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
