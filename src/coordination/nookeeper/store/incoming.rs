//! Orders the log purge after the installation of a snapshot from the leader.
//!
//! openraft hands a received snapshot to the state machine task and purges the log without waiting for that task. A
//! power failure in between would leave neither the log nor the snapshot, and the replica could not restart. The log
//! store therefore skips that purge, and the state machine performs it in the transaction that stores the snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A shared flag: whether the leader has sent a snapshot since the replica started.
#[derive(Clone, Default)]
pub struct Incoming(Arc<AtomicBool>);

impl Incoming {
    pub fn begin(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether a purge beyond the stored snapshot may belong to an incoming one. Otherwise openraft never purges that
    /// far.
    pub fn is_possible(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
