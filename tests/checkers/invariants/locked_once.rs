//! Mutual exclusion: two clients never hold a lock at once. A lock is a key that is written only if it has no value,
//! and deleted by the client that wrote it.
//!
//! A client definitely holds the lock from the acknowledgement until it invokes the unlock.

use super::Finding;
use super::timeline::{Place, Timeline};
use crate::history::Call;

/// Checks that the intervals in which clients held each lock do not overlap.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let mut findings = vec![];
    for key in timeline.sibling_keys() {
        let mut turns: Vec<(Place, Place, usize)> = vec![];
        let operations: Vec<_> = timeline.of(key).collect();
        for (i, lock) in operations.iter().enumerate().filter(|(_, operation)| *operation.call == Call::Lock) {
            let Some(since) = lock.acknowledged() else { continue };
            let ends =
                |other: &&&super::timeline::Operation| *other.call == Call::Unlock && other.client == lock.client;
            let until = operations[i..].iter().find(ends).map_or(Place::MAX, |unlock| unlock.invoked);
            turns.push((since, until, i));
        }
        turns.sort_unstable();
        for pair in turns.windows(2) {
            let ((_, until, first), (since, _, second)) = (pair[0], pair[1]);
            if since < until {
                let what = format!("{} was given while {} had it", operations[second].id, operations[first].id);
                let events = operations[first].places().chain(operations[second].places()).collect();
                findings.push(Finding { about: key.to_string(), what, events });
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::sketch::Sketch;

    #[test]
    fn whoever_is_told_so_has_it_until_it_is_given_back() {
        let mut sketch = Sketch::new();
        let first = sketch.begin_lock();
        sketch.written(first);
        sketch.client = 2;
        let refused = sketch.begin_lock();
        sketch.failed(refused);
        sketch.client = 1;
        let unlock = sketch.begin_unlock();
        sketch.client = 2;
        let second = sketch.begin_lock();
        sketch.written(second);
        sketch.written(unlock);
        assert!(sketch.findings("locked once").is_empty());
        sketch.client = 1;
        let third = sketch.begin_lock();
        sketch.written(third);
        assert_eq!(sketch.findings("locked once"), [format!("{third} was given while {second} had it")]);
    }
}
