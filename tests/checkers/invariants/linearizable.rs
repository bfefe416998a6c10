//! The Redis operations on each key have a serial order that explains their replies and respects both real time and
//! the order within each connection. A refused operation has no effect. One that is answered `UNKNOWN` takes effect at
//! most once, and not after a later answered operation of its connection.
//!
//! A search that gives up is reported too, because that history has not been shown to be linearizable.

use std::collections::{BTreeMap, VecDeque};

use kv_core::key::Key;

use super::Finding;
use super::timeline::Timeline;
use crate::history::{ClientId, History, What};
use crate::linearizability::{self, Outcome, Record};

/// At most one finding per key.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let check_key = |(key, records): (&Key, Vec<Record>)| {
        let error = linearizability::check(&records).err()?;
        Some(Finding { about: key.to_string(), what: error.to_string(), events: vec![] })
    };
    records(timeline.history).into_iter().filter_map(check_key).collect()
}

/// The Redis operations by key. Their times are indexes into the history's events.
pub fn records(history: &History) -> BTreeMap<&Key, Vec<Record>> {
    let mut by_key: BTreeMap<&Key, Vec<Record>> = BTreeMap::new();
    let mut pending: BTreeMap<(ClientId, &Key), VecDeque<usize>> = BTreeMap::new();
    // A connection is identified by the index of its first event. A client reconnects after a missing reply.
    let mut connections: BTreeMap<ClientId, usize> = BTreeMap::new();
    for (place, event) in history.events().iter().enumerate() {
        match &event.what {
            What::RedisInvoked { client, key, operation, .. } => {
                let records = by_key.entry(key).or_default();
                pending.entry((*client, key)).or_default().push_back(records.len());
                records.push(Record {
                    client: *connections.entry(*client).or_insert(place),
                    operation: operation.clone(),
                    invoked: place,
                    completed: history.events().len(),
                    outcome: Outcome::of(None),
                });
            }
            What::RedisCompleted { client, key, outcome } => {
                let index = pending.get_mut(&(*client, key)).and_then(VecDeque::pop_front);
                let record = &mut by_key.entry(key).or_default()[index.expect("the operation was invoked")];
                (record.completed, record.outcome) = (place, outcome.clone());
                if outcome.is_missing() {
                    connections.remove(client);
                }
            }
            _ => {}
        }
    }
    by_key
}

#[cfg(test)]
mod tests {
    use kv_core::key::Key;

    use super::super::sketch::Sketch;
    use crate::reply::Reply::{self, Error, Integer};

    const NAME: &str = "linearizable";

    /// Whether consecutive increments, each by another client, may get these replies.
    fn allows(replies: &[Reply]) -> bool {
        let mut sketch = Sketch::new();
        for reply in replies {
            sketch.client += 1;
            sketch.redis("INCR", reply.clone());
        }
        sketch.findings(NAME).is_empty()
    }

    #[test]
    fn an_answered_write_takes_effect_once_and_before_its_reply() {
        assert!(allows(&[Integer(1), Integer(2)]));
        assert!(!allows(&[Integer(1), Integer(1)]));
        assert!(!allows(&[Integer(1), Integer(3)]));
        assert!(!allows(&[Integer(2), Integer(1)]));
    }

    #[test]
    fn a_refused_write_has_no_effect() {
        assert!(allows(&[Error("TRYAGAIN busy".into()), Integer(1)]));
        assert!(!allows(&[Error("TRYAGAIN busy".into()), Integer(2)]));
    }

    #[test]
    fn a_write_of_unknown_outcome_takes_effect_at_most_once() {
        let allows = |first, second| allows(&[Error("UNKNOWN timeout".into()), Integer(first), Integer(second)]);
        assert!(allows(1, 2) && allows(2, 3) && allows(1, 3));
        assert!(!allows(2, 4));
    }

    #[test]
    fn a_write_of_unknown_outcome_does_not_follow_the_next_command_of_its_connection() {
        let findings = |next_client| {
            let mut sketch = Sketch::new();
            sketch.client = 1;
            sketch.redis("INCR", Error("UNKNOWN timeout".into()));
            sketch.client = next_client;
            sketch.redis("INCR", Integer(1));
            sketch.redis("INCR", Integer(3));
            sketch.findings(NAME).len()
        };
        assert_eq!([1, 2].map(findings), [1, 0]);
    }

    #[test]
    fn a_write_without_a_reply_may_take_effect() {
        let mut sketch = Sketch::new();
        sketch.begin_redis("INCR");
        sketch.client = 2;
        sketch.redis("INCR", Integer(2));
        assert!(sketch.findings(NAME).is_empty());
    }

    #[test]
    fn overlapping_operations_may_swap_unless_they_share_a_connection() {
        let findings = |clients: [u32; 2]| {
            let mut sketch = Sketch::new();
            for client in clients {
                sketch.client = client;
                sketch.begin_redis("INCR");
            }
            for (client, sum) in clients.into_iter().zip([2, 1]) {
                sketch.client = client;
                sketch.end_redis(Integer(sum));
            }
            sketch.findings(NAME).len()
        };
        assert_eq!(findings([1, 2]), 0);
        assert_eq!(findings([1, 1]), 1);
    }

    #[test]
    fn keys_are_independent() {
        let mut sketch = Sketch::new();
        sketch.redis("INCR", Integer(1));
        sketch.key = Key::bare("other");
        sketch.redis("INCR", Integer(1));
        assert!(sketch.findings(NAME).is_empty());
    }
}
