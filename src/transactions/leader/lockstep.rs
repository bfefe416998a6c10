//! Keeps the busy shards of an event loop in step.
//!
//! A shard whose batch has committed sends its replies at once, but proposes again only when the other shards' batches
//! have committed too. Their next entries then leave together, and so share one frame, one fsync and one frame of
//! acknowledgements at each peer. An idle shard proposes at once.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::sync::lock;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A batch that takes longer than this after the first of its round no longer delays the other shards.
const WAIT_MAX: Duration = Duration::from_millis(4);

#[derive(Default)]
pub struct Lockstep(Mutex<Arc<ProposalRound>>);

#[derive(Default)]
struct ProposalRound {
    uncommitted: AtomicUsize,
    ended: Notify,
}

/// One batch's part in a round. If it is dropped, the round ends by its timeout.
pub(super) struct Participant<'a> {
    lockstep: &'a Lockstep,
    round: Arc<ProposalRound>,
}

impl Lockstep {
    pub(super) fn join(&self) -> Participant<'_> {
        let round = lock(&self.0).clone();
        round.uncommitted.fetch_add(1, Ordering::Relaxed);
        Participant { lockstep: self, round }
    }
}

impl Participant<'_> {
    /// Call it once the batch has committed.
    pub async fn wait_for_others(self) {
        let is_current = || Arc::ptr_eq(&lock(&self.lockstep.0), &self.round);
        if self.round.uncommitted.fetch_sub(1, Ordering::Relaxed) > 1 && is_current() {
            _ = timeout(WAIT_MAX, self.round.ended.notified()).await;
        }
        if is_current() {
            *lock(&self.lockstep.0) = Arc::default();
            self.round.ended.notify_waiters();
        }
    }
}
