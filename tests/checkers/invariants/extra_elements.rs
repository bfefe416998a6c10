//! A collection returns no element more often than it may have been added.
//!
//! The copies of an element that a read returns, plus those that commands had removed before it, cannot exceed the
//! possible additions. That rules out phantoms, removed elements that return, and deliveries to two consumers. A move
//! of unknown outcome counts as a possible addition of any one element of its source.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::key::Key;

use super::Finding;
use super::calls::{Call, calls};
use super::timeline::{Place, Timeline};
use crate::history::collections::{Command, Element, Outcome};

/// Reports invalid replies, and at most one other finding per key.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let calls = calls(timeline.history);
    let invalid = calls.iter().filter(|call| matches!(call.outcome, Outcome::Invalid(_)));
    let finding = |call: &Call| Finding {
        about: call.key.to_string(),
        what: "no correct server gives this reply".into(),
        events: call.places().into(),
    };
    let keys: BTreeSet<&Key> = calls.iter().map(|call| call.key).collect();
    invalid.map(finding).chain(keys.into_iter().filter_map(|key| check_key(&calls, key))).collect()
}

fn check_key(calls: &[Call], key: &Key) -> Option<Finding> {
    let mut reads = calls.iter().filter(|call| call.key == key && matches!(call.command, Command::Read { .. }));
    let in_reads = reads.find_map(|read| {
        let current_as_of = if *read.command == (Command::Read { is_strict: true }) { read.invoked } else { 0 };
        let mut finding = surplus(calls, key, read.elements(), current_as_of, read.completed)?;
        finding.events.extend(read.places());
        Some(finding)
    });
    in_reads.or_else(|| surplus(calls, key, &[], Place::MAX, Place::MAX))
}

/// Compares `present` and the removals completed before `start` with the additions invoked before `end`.
fn surplus(calls: &[Call], key: &Key, present: &[Element], start: Place, end: Place) -> Option<Finding> {
    let earlier = || calls.iter().filter(|call| call.invoked < end);
    let deletes = calls.iter().filter(|call| call.key == key && *call.command == Command::Delete && call.is_done());
    let deleted_until = deletes.filter(|call| call.completed < start).map(|call| call.invoked).max().unwrap_or(0);
    let mut balance = BTreeMap::<Element, isize>::new();
    let mut count =
        |elements: &[Element], change| elements.iter().for_each(|e| *balance.entry(*e).or_default() += change);
    count(present, 1);
    for call in earlier() {
        match call.command {
            Command::Add(elements) if call.key == key && call.is_unknown() => count(elements, -1),
            _ => count(call.added_to(key), -1),
        }
        if call.completed < start {
            count(call.removed_from(key), 1);
        }
    }
    let deleted = earlier().filter(|call| call.completed < deleted_until).flat_map(|call| call.added_to(key));
    deleted.filter(|element| present.contains(element)).for_each(|element| count(&[*element], 1));
    balance.retain(|_, extra| *extra > 0);

    let unknown_moves: Vec<&Key> =
        earlier().filter(|call| call.moves_to(key) && call.is_unknown()).map(|call| call.key).collect();
    let may_be_moved = |element: &Element| {
        let mut sources = earlier().filter(|call| unknown_moves.contains(&call.key));
        sources.any(|call| matches!(call.command, Command::Add(added) if added.contains(element)))
    };
    if balance.values().sum::<isize>() <= unknown_moves.len() as isize && balance.keys().all(may_be_moved) {
        return None;
    }
    let is_involved =
        |call: &&Call| [call.added_to(key), call.removed_from(key)].concat().iter().any(|e| balance.contains_key(e));
    Some(Finding {
        about: key.to_string(),
        what: format!(
            "{:?} are returned too often, and moves of unknown outcome explain {}",
            balance.keys(),
            unknown_moves.len()
        ),
        events: earlier().filter(is_involved).flat_map(Call::places).collect(),
    })
}

#[cfg(test)]
mod tests {
    use kv_core::key::Key;

    use super::super::sketch::Sketch;
    use crate::history::collections::{Command, Element, Outcome};

    /// Whether `steps` may follow the addition of the elements 1 and 2 to the key `a`.
    fn allows(steps: impl FnOnce(&mut Sketch)) -> bool {
        let mut sketch = Sketch::new();
        sketch.added("a", &[1, 2]);
        steps(&mut sketch);
        sketch.findings("extra elements").is_empty()
    }

    #[test]
    fn an_element_needs_a_possible_addition() {
        assert!(allows(|sketch| sketch.listed("a", &[1, 2])));
        assert!(!allows(|sketch| sketch.listed("a", &[1, 1])));
        assert!(!allows(|sketch| sketch.listed("b", &[1])));
        let allows_after = |add: fn(&mut Sketch, &'static str, Command)| {
            allows(|sketch| {
                add(sketch, "a", Command::Add(vec![Element(3)]));
                sketch.listed("a", &[3]);
            })
        };
        assert!(allows_after(Sketch::timed_out));
        assert!(!allows_after(Sketch::refused));
    }

    #[test]
    fn a_removed_element_appears_only_in_a_read_that_may_be_stale() {
        for (command, removed) in [(Command::Pop(1), &[1][..]), (Command::Delete, &[])] {
            for is_strict in [true, false] {
                let is_allowed = allows(|sketch| {
                    sketch.done("a", command.clone(), removed);
                    sketch.done("a", Command::Read { is_strict }, &[1]);
                });
                assert_eq!(is_allowed, !is_strict, "{command:?}");
            }
        }
    }

    #[test]
    fn two_consumers_never_get_the_same_element() {
        let allows_pops =
            |popped: [u32; 2]| allows(|sketch| popped.iter().for_each(|e| sketch.done("a", Command::Pop(1), &[*e])));
        assert!(allows_pops([1, 2]));
        assert!(!allows_pops([1, 1]));
    }

    #[test]
    fn a_move_of_unknown_outcome_explains_one_element_of_its_source() {
        let allows_arrival = |arrived: &[u32]| {
            allows(|sketch| {
                sketch.timed_out("a", Command::Move { to: Key::bare("b"), element: None });
                sketch.listed("a", &[1, 2]);
                sketch.listed("b", arrived);
            })
        };
        assert!(allows_arrival(&[2]));
        assert!(!allows_arrival(&[1, 2]));
        assert!(!allows_arrival(&[3]));
    }

    #[test]
    fn an_invalid_reply_is_reported() {
        assert!(!allows(|sketch| {
            sketch.invoke("a", Command::Pop(1));
            sketch.complete(Outcome::Invalid("-WRONGTYPE".into()));
        }));
    }
}
