//! Gives the background tasks of indexes their share of a leader's time.

use super::{Executor, Requester, is_spent};

const PAUSE_MS: u64 = 100;

impl<R: Requester> Executor<R> {
    #[inline]
    pub fn has_index_tasks(&self) -> bool {
        self.transaction.header.totals.indexes.tasks > 0
    }

    pub fn pause_index_tasks(&mut self, now_ms: u64) {
        self.transaction.cleanup.index_tasks_due_ms = now_ms + PAUSE_MS;
    }

    pub(super) fn run_index_tasks(&mut self) {
        let now_ms = self.transaction.input.now_ms;
        let turn_end = self.transaction.turn_end().max(self.cleanup_until);
        let due_ms = &mut self.transaction.cleanup.index_tasks_due_ms;
        // The clock may have gone back.
        *due_ms = (now_ms + PAUSE_MS).min(*due_ms);
        while self.has_index_tasks()
            && self.transaction.cleanup.index_tasks_due_ms <= now_ms
            && self.transaction.layers.lock().open_bytes() < self.cleanup_bytes_max()
            && !self.transaction.is_past(turn_end)
        {
            let after = self.transaction.cleanup.index_task.clone();
            let must_pause = match self.transact(|transaction, _| transaction.run_index_task(&after)) {
                Ok((next, has_effect)) => {
                    self.transaction.cleanup.index_task = next;
                    self.transaction.input.is_disk_full && !has_effect
                }
                Err(_) if is_spent() => return,
                Err(_) => true,
            };
            if must_pause {
                self.pause_index_tasks(now_ms);
            }
        }
    }
}
