//! Per-key ordering. Each key has a FIFO queue and at most one batch in flight; different keys are independent.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use kv_core::hash::HashMap;

/// A shard, or the hash of a key. A collision only makes two keys wait for each other.
pub type QueueId = u64;

pub struct KeyQueues<T> {
    /// A queue exists while it has waiting items or a batch in flight.
    waiting: HashMap<QueueId, VecDeque<T>>,
    /// The queues without a batch in flight.
    ready: VecDeque<QueueId>,
}

impl<T> Default for KeyQueues<T> {
    fn default() -> Self {
        KeyQueues { waiting: HashMap::default(), ready: VecDeque::new() }
    }
}

impl<T> KeyQueues<T> {
    pub fn push(&mut self, id: QueueId, item: T) {
        match self.waiting.entry(id) {
            Entry::Occupied(queue) => queue.into_mut().push_back(item),
            Entry::Vacant(vacant) => {
                vacant.insert(VecDeque::from([item]));
                self.ready.push_back(id);
            }
        }
    }

    /// Takes the first items of a ready queue. `length` says how many, at least one.
    pub fn start_batch(&mut self, length: impl FnOnce(&VecDeque<T>) -> usize) -> Option<(QueueId, Vec<T>)> {
        let id = self.ready.pop_front()?;
        let queue = self.waiting.get_mut(&id)?;
        let length = length(queue);
        Some((id, if length == queue.len() { std::mem::take(queue).into() } else { queue.drain(..length).collect() }))
    }

    /// `unfinished` is the tail of the batch that did not run. It returns to the front of the queue.
    pub fn finish_batch(&mut self, id: QueueId, unfinished: impl DoubleEndedIterator<Item = T>) {
        let Entry::Occupied(mut queue) = self.waiting.entry(id) else { return };
        unfinished.rev().for_each(|item| queue.get_mut().push_front(item));
        if queue.get().is_empty() {
            queue.remove();
        } else {
            self.ready.push_back(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The model is one list per key. Batches have any length, finish in any order and run any prefix.
        #[test]
        fn each_key_runs_its_items_once_and_in_order(
            events in prop::collection::vec((0..3, 0..4_u64, 0..5_usize), 0..200),
        ) {
            let (mut queues, mut in_flight) = (KeyQueues::default(), BTreeMap::<QueueId, Vec<usize>>::new());
            let mut model = BTreeMap::<QueueId, VecDeque<usize>>::new();
            for (item, (event, key, count)) in events.into_iter().enumerate() {
                if event == 0 {
                    queues.push(key, item);
                    model.entry(key).or_default().push_back(item);
                } else if event == 1 {
                    while let Some((key, batch)) = queues.start_batch(|queue| count.clamp(1, queue.len())) {
                        prop_assert!(in_flight.insert(key, batch).is_none(), "two batches of one key");
                    }
                    prop_assert!(model.keys().eq(in_flight.keys()), "a key with work is idle");
                } else if let Some(batch) = in_flight.remove(&key) {
                    let mut batch = batch.into_iter();
                    for item in batch.by_ref().take(count) {
                        prop_assert_eq!(model.entry(key).or_default().pop_front(), Some(item));
                    }
                    queues.finish_batch(key, batch);
                    model.retain(|_, items| !items.is_empty());
                }
                prop_assert!(model.keys().eq(BTreeSet::from_iter(queues.waiting.keys())), "a queue leaked or was lost");
            }
        }
    }
}
