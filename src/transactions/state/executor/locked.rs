//! The requests that wait for a [locked](crate::state::locks) key.

use super::{Executor, LeaderJob, Requester, is_spent};
use crate::state::waiters::Ticket;

impl<R: Requester> Executor<R> {
    pub(super) fn lock_out(&mut self, ticket: Ticket, job: LeaderJob<R>) {
        debug_assert!(self.waiters.get(ticket).is_none(), "a request that waits in two places would run twice");
        self.locked_out.insert(ticket, job);
    }

    /// Reads the locks at the start of a term, and then regularly for as long as there are any.
    pub(super) fn review_locks(&mut self) {
        if !self.transaction.layers.lock().speculation.locks.is_review_due(self.transaction.input.now_ms) {
            return;
        }
        let locks = match self.transact(|transaction, _| Ok(transaction.layers.lock().locks()?)) {
            Ok((locks, _)) => locks,
            Err(_) if is_spent() => return,
            // The damage is reported, and must not stop the requests for all keys. Without its lock, a source is
            // deleted only if it is unchanged.
            Err(_) => vec![],
        };
        self.overdue_locks = self.transaction.index_locks(locks);
        // They may have to be refused by now, or their clients may be gone.
        self.locked_out.retain(|_, job| !job.requester.is_closed());
        self.requeue_locked_out();
    }

    /// Call it after each request, so that the next transfer of a key cannot overtake those who have waited.
    #[inline]
    pub(super) fn resume_after_unlock(&mut self) {
        if self.locked_out.is_empty() {
            return;
        }
        let has_released = std::mem::take(&mut self.transaction.layers.lock().speculation.locks.has_released);
        if has_released {
            self.requeue_locked_out();
        }
    }

    fn requeue_locked_out(&mut self) {
        // A flush that must still wait says so again, before the requests that came after it.
        self.transaction.layers.lock().speculation.locks.is_flush_waiting = false;
        while let Some((_, job)) = self.locked_out.pop_last() {
            self.queue.push_front(job);
        }
    }
}
