//! A strict read of a collection returns every element whose addition was acknowledged before it, unless a command may
//! have removed that element. An acknowledged move counts as an addition to its destination.
//!
//! A pop of unknown outcome excuses as many missing elements as it asked for. A move that did not succeed excuses none:
//! it may hide its element for a while, but in the final reads the element is in the source or the destination. The
//! workload does not pop from the keys of moves, so this check is exact.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::key::Key;

use super::Finding;
use super::calls::{Call, calls};
use super::timeline::{Place, Timeline};
use crate::history::What;
use crate::history::collections::{Command, Element};

/// At most one finding per key.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let calls = calls(timeline.history);
    let settled = timeline.history.events().iter().position(|event| event.what == What::Settled);
    let mut findings = BTreeMap::new();
    for read in calls.iter().filter(|call| call.is_done() && *call.command == Command::Read { is_strict: true }) {
        let is_final = settled.is_some_and(|settled| settled < read.invoked);
        if let Some(finding) = check_read(&calls, read, is_final) {
            findings.entry(read.key).or_insert(finding);
        }
    }
    findings.into_values().collect()
}

fn check_read(calls: &[Call], read: &Call, is_final: bool) -> Option<Finding> {
    let key = read.key;
    let earlier = || calls.iter().filter(|call| call.key == key && call.invoked < read.completed);
    let destination =
        earlier().find_map(|call| if let Command::Move { to, .. } = call.command { Some(to) } else { None });
    let mut excused = removable(calls, key, read.completed);
    excused.extend(read.elements());
    if let Some(destination) = destination {
        if !is_final {
            return None;
        }
        excused.extend(removable(calls, destination, Place::MAX));
        let mut reads = calls.iter().filter(|call| call.key == destination && call.is_done());
        excused
            .extend(reads.rfind(|call| matches!(call.command, Command::Read { .. })).map_or(&[][..], Call::elements));
    }
    // An addition that began after this place cannot have been deleted.
    let deleted_until = earlier().filter_map(|call| match call.command {
        Command::Delete if call.is_done() => Some(call.completed),
        Command::Delete | Command::Expire if call.is_done() || call.is_unknown() => Some(Place::MAX),
        _ => None,
    });
    let deleted_until = deleted_until.max().unwrap_or(0);
    let additions = calls.iter().filter(|call| call.completed < read.invoked && call.invoked > deleted_until);
    let added = additions.flat_map(|call| call.added_to(key).iter().map(move |element| (*element, call)));
    let missing: BTreeMap<Element, &Call> = added.filter(|(element, _)| !excused.contains(element)).collect();
    let unknown_pops = earlier().filter(|call| call.is_unknown()).map(|call| match call.command {
        Command::Pop(count) => *count,
        Command::BlockingPop => 1,
        _ => 0,
    });
    let popped_max: usize = unknown_pops.sum();
    (missing.len() > popped_max).then(|| Finding {
        about: key.to_string(),
        what: format!("{:?} are missing, and pops of unknown outcome explain {popped_max}", missing.keys()),
        events: missing.into_values().chain([read]).flat_map(Call::places).collect(),
    })
}

/// The elements that commands invoked before `end` took out of `key`, or named and may have taken.
fn removable(calls: &[Call], key: &Key, end: Place) -> BTreeSet<Element> {
    let earlier = calls.iter().filter(|call| call.key == key && call.invoked < end);
    let elements = earlier.flat_map(|call| match call.command {
        Command::Remove(element) if call.is_unknown() => std::slice::from_ref(element),
        _ => call.removed_from(key),
    });
    elements.copied().collect()
}

#[cfg(test)]
mod tests {
    use kv_core::key::Key;

    use super::super::sketch::Sketch;
    use crate::history::collections::{Command, Element};

    /// Whether the final read of a key with the elements 1 and 2 may return `left` after `steps`.
    fn allows(left: &[u32], steps: impl FnOnce(&mut Sketch)) -> bool {
        let mut sketch = Sketch::new();
        sketch.added("a", &[1, 2]);
        steps(&mut sketch);
        sketch.settle();
        sketch.listed("a", left);
        sketch.findings("lost elements").is_empty()
    }

    fn movement() -> Command {
        Command::Move { to: Key::bare("b"), element: None }
    }

    #[test]
    fn only_a_possible_removal_excuses_an_element() {
        assert!(allows(&[1, 2], |_| {}));
        assert!(!allows(&[1], |_| {}));
        assert!(allows(&[1], |sketch| sketch.timed_out("a", Command::Remove(Element(2)))));
        assert!(!allows(&[1], |sketch| sketch.timed_out("a", Command::Remove(Element(1)))));
        assert!(!allows(&[1], |sketch| sketch.refused("a", Command::Remove(Element(2)))));
    }

    #[test]
    fn a_pop_excuses_what_it_returned_or_may_have_taken() {
        assert!(allows(&[2], |sketch| sketch.done("a", Command::Pop(2), &[1])));
        assert!(!allows(&[2], |sketch| sketch.done("a", Command::BlockingPop, &[])));
        assert!(allows(&[], |sketch| sketch.timed_out("a", Command::Pop(2))));
        assert!(!allows(&[], |sketch| sketch.timed_out("a", Command::BlockingPop)));
    }

    #[test]
    fn an_acknowledged_delete_does_not_excuse_later_additions() {
        let add_after = |command| {
            |sketch: &mut Sketch| {
                sketch.done("a", command, &[]);
                sketch.added("a", &[3]);
            }
        };
        assert!(allows(&[3], add_after(Command::Delete)));
        assert!(!allows(&[], add_after(Command::Delete)));
        assert!(allows(&[], add_after(Command::Expire)));
    }

    #[test]
    fn a_moved_element_is_in_one_of_the_keys() {
        let interrupted = |arrived: &'static [u32]| {
            move |sketch: &mut Sketch| {
                sketch.timed_out("a", movement());
                sketch.listed("a", &[2]);
                sketch.listed("b", arrived);
            }
        };
        assert!(allows(&[2], interrupted(&[1])));
        assert!(allows(&[1, 2], interrupted(&[])));
        assert!(!allows(&[2], interrupted(&[])));
        assert!(!allows(&[2], |sketch| {
            sketch.done("a", movement(), &[1]);
            sketch.listed("b", &[]);
        }));
    }
}
