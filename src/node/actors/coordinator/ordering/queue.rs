//! Per-key queues of request IDs.
//!
//! A queued request is an entry in the operation table and holds an admission permit, which bounds the queues in bytes.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use kv_core::hash::HashMap;
use kv_core::key::Key;
use kv_core::path::Requirements;
use kv_core::version::Timestamp;

use super::round::Round;
use crate::actors::coordinator::table::Table;

/// Requests per round.
pub(super) const BATCH_MAX: usize = 128;

/// A key has a queue exactly as long as a round is running, scheduled or paused for it.
#[derive(Default)]
pub struct Queues {
    by_key: HashMap<Key, Queue>,
    /// Keys whose next round starts at the end of this turn.
    ready: VecDeque<Key>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<u64>,
    /// The round that is waiting for replicas.
    round: Option<Box<Round>>,
    /// Whether the next round waits for [`Queues::wake`].
    is_paused: bool,
    /// Consecutive rounds that had to be retried.
    retries: u32,
    /// The ballot that the next claim must exceed.
    rival: Timestamp,
}

pub(super) struct NextBatch {
    pub batch: Vec<u64>,
    pub needs: Requirements,
    /// Whether the key's previous round had to be retried.
    pub is_retry: bool,
}

impl Queues {
    /// Appends a request, and schedules a round if the key has none.
    pub fn push(&mut self, key: Key, id: u64) {
        let entry = self.by_key.entry(key);
        if let Entry::Vacant(vacant) = &entry {
            self.ready.push_back(vacant.key().clone());
        }
        entry.or_default().waiting.push_back(id);
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    pub(super) fn schedule(&mut self, key: Key) {
        self.ready.push_back(key);
    }

    pub(super) fn pause(&mut self, key: &Key) {
        if let Some(queue) = self.by_key.get_mut(key) {
            queue.is_paused = true;
        }
    }

    /// Schedules a round if the key's queue is paused.
    pub fn wake(&mut self, key: &Key) {
        if self.by_key.get_mut(key).is_some_and(|queue| std::mem::take(&mut queue.is_paused)) {
            self.ready.push_back(key.clone());
        }
    }

    /// Moves the first request with this hold token to the front. Returns whether there is one.
    pub(super) fn promote(&mut self, key: &Key, token: u64, table: &Table) -> bool {
        let Some(Queue { waiting, .. }) = self.by_key.get_mut(key) else { return false };
        let hold = |id: &u64| table.queued(*id)?.job.constraints.hold;
        let position = waiting.iter().position(|id| hold(id).is_some_and(|hold| hold.token == token));
        position.and_then(|position| waiting.remove(position)).map(|id| waiting.push_front(id)).is_some()
    }

    pub(super) fn next_ready(&mut self) -> Option<Key> {
        self.ready.pop_front()
    }

    /// Takes the first requests of a queue that have equal requirements. Removes the queue if it has none left. A
    /// request with a hold runs alone.
    pub(super) fn next_batch(&mut self, key: &Key, table: &Table, mut length_max: usize) -> Option<NextBatch> {
        let Queue { waiting, retries, .. } = self.by_key.get_mut(key)?;
        let is_retry = *retries > 0;
        let (mut batch, mut shared) = (vec![], None);
        while let Some(&id) = waiting.front().filter(|_| batch.len() < length_max) {
            // A request that has timed out is no longer in the table.
            if let Some(queued) = table.queued(id) {
                if queued.job.constraints.hold.is_some() {
                    length_max = 1;
                }
                if batch.len() >= length_max || *shared.get_or_insert(queued.needs) != queued.needs {
                    break;
                }
                batch.push(id);
            }
            waiting.pop_front();
        }
        if shared.is_none() {
            self.by_key.remove(key);
        }
        Some(NextBatch { batch, needs: shared?, is_retry })
    }

    /// Puts requests back at the front of their queue.
    pub(super) fn put_back(&mut self, key: &Key, ids: &[u64]) {
        if let Some(queue) = self.by_key.get_mut(key) {
            ids.iter().rev().for_each(|id| queue.waiting.push_front(*id));
        }
    }

    /// Moves the requests with local quorums to the front. A connection has only one request in a queue.
    pub(super) fn prefer_zonal(&mut self, key: &Key, table: &Table) {
        if let Some(queue) = self.by_key.get_mut(key) {
            queue
                .waiting
                .make_contiguous()
                .sort_by_key(|id| table.queued(*id).is_some_and(|queued| !queued.needs.is_zonal));
        }
    }

    /// Keeps a round while it waits for replicas.
    pub(super) fn suspend(&mut self, round: Box<Round>) {
        if let Some(queue) = self.by_key.get_mut(round.key()) {
            queue.round = Some(round);
        }
    }

    pub(super) fn resume(&mut self, key: &Key) -> Option<Box<Round>> {
        self.by_key.get_mut(key)?.round.take()
    }

    pub(super) fn rounds(&self) -> impl Iterator<Item = &Round> {
        self.by_key.values().filter_map(|queue| queue.round.as_deref())
    }

    pub(super) fn rival(&self, key: &Key) -> Timestamp {
        self.by_key.get(key).map_or(0, |queue| queue.rival)
    }

    pub(super) fn retries(&self, key: &Key) -> u32 {
        self.by_key.get(key).map_or(0, |queue| queue.retries)
    }

    /// Records that a round lost to ballot `rival`. Returns the number of consecutive retries before this one.
    pub(super) fn on_retry(&mut self, key: &Key, rival: Timestamp) -> Option<u32> {
        let queue = self.by_key.get_mut(key)?;
        (queue.retries, queue.rival) = (queue.retries + 1, queue.rival.max(rival));
        Some(queue.retries - 1)
    }

    /// Schedules the key's next round, or removes its queue if that is empty.
    pub(super) fn on_round_ended(&mut self, key: Key) {
        let Entry::Occupied(mut queue) = self.by_key.entry(key) else { return };
        if queue.get().waiting.is_empty() {
            queue.remove();
        } else {
            queue.get_mut().retries = 0;
            self.ready.push_back(queue.key().clone());
        }
    }
}
