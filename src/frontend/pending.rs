//! Limits the connections that are still in their handshake.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// One more handshake than this evicts the oldest.
pub const HANDSHAKES_MAX: usize = 1024;

#[derive(Default)]
pub struct PendingHandshakes(Mutex<State>);

#[derive(Default)]
struct State {
    last_id: u64,
    /// Dropping a sender evicts its handshake.
    open: BTreeMap<u64, oneshot::Sender<()>>,
}

impl PendingHandshakes {
    /// Registers a handshake. Returns its id and a receiver that resolves if it is evicted.
    pub fn enter(&self) -> (u64, oneshot::Receiver<()>) {
        let (sender, evicted) = oneshot::channel();
        let State { last_id, open } = &mut *self.lock();
        *last_id += 1;
        open.insert(*last_id, sender);
        if open.len() > HANDSHAKES_MAX {
            open.pop_first();
        }
        (*last_id, evicted)
    }

    pub fn leave(&self, id: u64) {
        self.lock().open.remove(&id);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn only_unfinished_handshakes_evict_a_slow_one() {
        let pending = PendingHandshakes::default();
        let (_, mut slow) = pending.enter();
        (0..2 * HANDSHAKES_MAX).for_each(|_| pending.leave(pending.enter().0));
        (1..HANDSHAKES_MAX).for_each(|_| drop(pending.enter()));
        assert_eq!(slow.try_recv(), Err(TryRecvError::Empty));
        pending.enter();
        assert_eq!(slow.try_recv(), Err(TryRecvError::Closed));
    }
}
