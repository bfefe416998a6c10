//! Gives cleanup, eviction and the tasks of indexes their share of a leader's time and of its batches.

use kv_core::bucket::EvictionOrder;
use kv_core::shard::Quota;

use super::{Executor, Requester, is_spent};
use crate::state::Transaction;

/// The steps of eviction in each run, besides those that make room for its requests.
const EVICTION_STEPS: usize = 64;
const INDEX_PAUSE_MS: u64 = 100;

impl<R: Requester> Executor<R> {
    pub fn set_limit(&mut self, quota: Option<Quota>, order: impl Into<EvictionOrder>, is_stale: bool) {
        self.transaction.evictor.set_limit(quota, order.into(), is_stale);
    }

    /// Call it after [`Executor::set_limit`].
    pub fn set_overdraft(&mut self, overdraft: Option<u64>) {
        self.transaction.evictor.set_overdraft(overdraft, &self.transaction.header.totals);
    }

    /// The size that the quota applies to, including uncommitted changes.
    pub fn bytes(&self) -> u64 {
        self.transaction.layers.lock().speculation.header.totals.bytes
    }

    /// Whether requests wait for a quota that is not stale.
    pub fn needs_quota(&self) -> bool {
        self.transaction.evictor.needs_quota(&self.transaction.header.totals)
    }

    pub fn next_rank_ms(&self) -> Option<u64> {
        self.transaction.evictor.next_rank_ms(&self.transaction.header.totals)
    }

    pub fn cleanup_due_ms(&self) -> Option<u64> {
        let layers = self.transaction.layers.lock();
        let header = &layers.speculation.header;
        let cleanup = &self.transaction.cleanup;
        let of_keys =
            header.cleanup_due_ms().filter(|_| !cleanup.has_failed && !self.transaction.settings.replay.is_on());
        let of_indexes = (header.totals.indexes.tasks > 0).then_some(cleanup.index_tasks_due_ms);
        let due_ms = of_keys.into_iter().chain(of_indexes).chain(layers.speculation.locks.review_due_ms).min();
        drop(layers);
        due_ms.filter(|_| self.open_bytes() + self.reply_bytes < self.cleanup_bytes_max())
    }

    /// Cleanup leaves the rest of a batch to requests.
    fn cleanup_bytes_max(&self) -> usize {
        self.transaction.settings.batch_bytes_max() / 4
    }

    pub(super) fn clean_up(&mut self) {
        let turn_end = self.transaction.turn_end().max(self.cleanup_until);
        while self.transaction.header.cleanup_due_ms().is_some_and(|due_ms| due_ms <= self.transaction.now_ms())
            && self.open_bytes() < self.cleanup_bytes_max()
            && !self.transaction.cleanup.has_failed
            && !self.transaction.settings.replay.is_on()
            && !self.transaction.is_past(turn_end)
        {
            match self.transact(|transaction, _| transaction.clean_up()) {
                Ok((positions, _)) => self.transaction.cleanup = positions,
                Err(_) if is_spent() => return,
                Err(_) => self.transaction.cleanup.has_failed = true,
            }
        }
    }

    pub(super) fn may_evict(&self) -> bool {
        let Transaction { evictor, header, .. } = &self.transaction;
        evictor.is_due(&header.totals) && self.open_bytes() < self.cleanup_bytes_max()
    }

    pub(super) fn evict(&mut self) {
        match self.transact(|transaction, _| transaction.evict()) {
            Ok((candidate, _)) => candidate.iter().for_each(|candidate| self.transaction.evictor.forget(candidate)),
            Err(_) => self.transaction.evictor.has_failed |= !is_spent(),
        }
    }

    pub(super) fn evict_some(&mut self) {
        for _ in 0..EVICTION_STEPS {
            if !self.may_evict() || is_spent() {
                break;
            }
            self.evict();
        }
    }

    #[inline]
    pub fn has_index_tasks(&self) -> bool {
        self.transaction.header.totals.indexes.tasks > 0
    }

    pub fn pause_index_tasks(&mut self, now_ms: u64) {
        self.transaction.cleanup.index_tasks_due_ms = now_ms + INDEX_PAUSE_MS;
    }

    pub(super) fn run_index_tasks(&mut self) {
        let now_ms = self.transaction.input.now_ms;
        let turn_end = self.transaction.turn_end().max(self.cleanup_until);
        let due_ms = &mut self.transaction.cleanup.index_tasks_due_ms;
        // The clock may have gone back.
        *due_ms = (now_ms + INDEX_PAUSE_MS).min(*due_ms);
        let mut is_stalled = None;
        while self.has_index_tasks()
            && self.transaction.cleanup.index_tasks_due_ms <= now_ms
            && self.open_bytes() < self.cleanup_bytes_max()
            && !self.transaction.is_past(turn_end)
        {
            let after = self.transaction.cleanup.index_task.clone();
            let must_pause = match self.transact(|transaction, _| transaction.run_index_task(&after)) {
                Ok((next, has_effect)) => {
                    *is_stalled.get_or_insert(true) &= !has_effect;
                    let cleanup = &mut self.transaction.cleanup;
                    cleanup.has_index_progress |= has_effect;
                    let is_idle = next.is_empty() && !cleanup.has_index_progress;
                    if next.is_empty() {
                        cleanup.has_index_progress = false;
                    }
                    cleanup.index_task = next;
                    // Eviction makes room sooner than a pause ends.
                    if is_idle && self.transaction.lacks_room() && self.transaction.index_pause().is_none() {
                        break;
                    }
                    is_idle
                }
                Err(_) if is_spent() => break,
                Err(_) => true,
            };
            if must_pause {
                self.pause_index_tasks(now_ms);
            }
        }
        // Very many updates may be waiting for room, so that one round takes many turns.
        if is_stalled == Some(true) && self.transaction.index_pause().is_some() {
            self.pause_index_tasks(now_ms);
        }
        if let Some(monitor) = &self.transaction.settings.task_monitor {
            monitor.end_tasks();
        }
    }
}
