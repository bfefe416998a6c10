//! Mergeable values equal what an operation-based model computes from the operations that they include.
//!
//! The model knows nothing of dots. Every write adds a marker and reads the markers of the others, which gives the
//! causal order. For every state that any client reads:
//!
//! - an element is present exactly if one of its adds was not observed by a remove or by another add, and it has the
//!   value of such an add;
//! - a counter includes each increment once;
//! - the state includes every operation that its operations had observed.
//!
//! The final reads include every acknowledged operation. An operation of unknown outcome may have observed anything
//! that has not observed it. In keys that are deleted, each element is added only once.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::key::Key;

use super::Finding;
use super::timeline::{Place, Timeline};
use crate::history::merging::{COUNTED, Change, Element, Event, HealthyZone, Id, Outcome, State};
use crate::history::{History, What};

pub struct Operation<'h> {
    pub id: Id,
    pub change: Change,
    must_succeed: bool,
    pub healthy_zone: Option<HealthyZone>,
    pub invoked: Place,
    pub completed: Place,
    /// `None` if the run ended first.
    outcome: Option<&'h Outcome>,
}

pub type Operations<'h> = BTreeMap<Id, Operation<'h>>;

impl Operation<'_> {
    pub fn state(&self) -> Option<&State> {
        if let Some(Outcome::Done(state)) = self.outcome { Some(state) } else { None }
    }

    fn is_refused(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Refused(_)))
    }

    fn surely_observed(&self, other: &Operation) -> bool {
        self.state().is_some_and(|state| state.contains_key(&Element::Marker(other.id)))
    }

    pub fn may_have_observed(&self, other: &Operation) -> bool {
        match (self.change, self.state()) {
            _ if self.is_refused() || self.id == other.id => false,
            (Change::Delete { reads: false }, Some(_)) => other.invoked < self.completed,
            (_, Some(_)) => self.surely_observed(other),
            (_, None) => !other.surely_observed(self),
        }
    }
}

/// At most one finding per key.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let settled = timeline.history.events().iter().position(|event| event.what == What::Settled);
    let findings = by_key(timeline.history).into_iter().filter_map(|(key, operations)| {
        operations.values().find_map(|operation| {
            let is_final = settled.is_some_and(|settled| settled < operation.invoked);
            let (what, cause) = check_operation(&operations, operation, is_final).err()?;
            let evidence = cause.and_then(|id| operations.get(&id)).into_iter().chain([operation]);
            let events = evidence.flat_map(|o| [o.invoked, o.completed]).filter(|place| *place != Place::MAX).collect();
            Some(Finding { about: key.to_string(), what, events })
        })
    });
    findings.collect()
}

pub fn by_key(history: &History) -> BTreeMap<&Key, Operations<'_>> {
    let (mut keys, mut all) = (BTreeMap::new(), BTreeMap::<_, Operations>::new());
    for (place, event) in history.events().iter().enumerate() {
        match &event.what {
            What::Merging(Event::Invoked { id, key, change, must_succeed, healthy_zone, .. }) => {
                let (id, change, must_succeed) = (*id, *change, *must_succeed);
                let operation = Operation {
                    id,
                    change,
                    must_succeed,
                    healthy_zone: *healthy_zone,
                    invoked: place,
                    completed: Place::MAX,
                    outcome: None,
                };
                keys.insert(id, key);
                all.entry(key).or_default().insert(id, operation);
            }
            What::Merging(Event::Completed { id, outcome }) => {
                let operation = all.get_mut(keys[id]).and_then(|all| all.get_mut(id)).expect("it was invoked");
                (operation.completed, operation.outcome) = (place, Some(outcome));
            }
            _ => {}
        }
    }
    all
}

/// The error is a description and the other operation involved.
type Verdict = Result<(), (String, Option<Id>)>;

fn require(holds: bool, cause: impl Into<Option<Id>>, what: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err((what(), cause.into())) }
}

fn check_operation(all: &Operations, reader: &Operation, is_final: bool) -> Verdict {
    let state = match reader.outcome {
        Some(Outcome::Done(state)) => state,
        Some(Outcome::Invalid(reply)) => return Err((format!("invalid reply: {reply}"), None)),
        Some(Outcome::Refused(error)) => return require(!reader.must_succeed, None, || format!("refused: {error}")),
        Some(Outcome::Unknown(_)) | None => return Ok(()),
    };
    let has = |wanted: fn(Change) -> bool| all.values().any(|operation| wanted(operation.change));
    if has(|change| matches!(change, Change::Count(_))) {
        return check_counter(all, reader, state.get(&COUNTED).copied().unwrap_or(0), is_final);
    }
    let markers = state.keys().filter_map(|element| if let Element::Marker(id) = element { Some(*id) } else { None });
    let included: BTreeSet<Id> = markers.collect();
    for id in &included {
        let is_possible =
            all.get(id).is_some_and(|o| !o.is_refused() && o.invoked < reader.completed && *id != reader.id);
        require(is_possible, *id, || format!("operation {id} cannot have taken effect"))?;
    }
    if has(|change| change == Change::MarkAndExpire) {
        return require(!is_final || state.is_empty(), None, || "the key outlives all its TTLs".into());
    }
    let is_deleted = has(|change| matches!(change, Change::Delete { .. }));
    let deletes = || all.values().filter(|operation| matches!(operation.change, Change::Delete { .. }));
    for write in all.values().filter(|o| is_final && !matches!(o.change, Change::Read | Change::Delete { .. })) {
        if included.contains(&write.id) {
            let delete = deletes().find(|delete| delete.surely_observed(write)).map(|delete| delete.id);
            require(delete.is_none(), delete, || format!("the deleted marker {} is back", write.id))?;
        } else if write.state().is_some() {
            let is_excused = deletes().any(|delete| delete.may_have_observed(write));
            require(is_excused, write.id, || format!("the acknowledged operation {} is lost", write.id))?;
        }
    }
    if is_deleted { Ok(()) } else { check_state(&included.iter().map(|id| &all[id]).collect::<Vec<_>>(), state) }
}

fn check_state(included: &[&Operation], state: &State) -> Verdict {
    for operation in included {
        let observed = operation.state().into_iter().flat_map(State::keys);
        let missing = observed.filter(|e| matches!(e, Element::Marker(_))).find(|marker| !state.contains_key(marker));
        require(missing.is_none(), operation.id, || format!("{missing:?} is missing, but not its successor"))?;
    }
    let increments = included.iter().filter(|operation| operation.change == Change::Increment);
    let (sum, counted) =
        (increments.map(|increment| i64::from(increment.id)).reduce(|a, b| a + b), state.get(&COUNTED));
    require(sum == counted.copied(), None, || format!("the increments add up to {sum:?}, not {counted:?}"))?;

    let added = included.iter().filter_map(|o| if let Change::Add(name) = o.change { Some(name) } else { None });
    let present = state.keys().filter_map(|e| if let Element::Named(name) = e { Some(*name) } else { None });
    for name in added.chain(present).filter(|name| Element::Named(*name) != COUNTED).collect::<BTreeSet<_>>() {
        let writes = || included.iter().filter(move |o| [Change::Add(name), Change::Remove(name)].contains(&o.change));
        let mut adds = writes().filter(|operation| operation.change == Change::Add(name));
        match state.get(&Element::Named(name)) {
            None => {
                let survivor = adds.find(|add| !writes().any(|write| write.may_have_observed(add))).map(|add| add.id);
                require(survivor.is_none(), survivor, || {
                    format!("element {name} is gone, but nothing observed its add")
                })?;
            }
            Some(&value) => {
                let is_live = |add: &&&Operation| !writes().any(|write| write.surely_observed(add));
                let is_explained = adds.filter(is_live).any(|add| value == 0 || value == i64::from(add.id));
                require(is_explained, None, || format!("element {name} has the removed or replaced value {value}"))?;
            }
        }
    }
    Ok(())
}

fn check_counter(all: &Operations, reader: &Operation, mut sum: i64, is_final: bool) -> Verdict {
    for increment in all.values() {
        let Change::Count(power) = increment.change else { continue };
        let times = sum >> (2 * power) & 3;
        let most = i64::from(!increment.is_refused() && increment.invoked < reader.completed);
        let least = i64::from(increment.state().is_some() && (is_final || increment.id == reader.id));
        require((least..=most).contains(&times), increment.id, || format!("an increment counts {times} times"))?;
        sum -= times << (2 * power);
    }
    require(sum == 0, None, || format!("no increment explains {sum}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::sketch::Sketch;
    use Element::{Marker, Named};

    /// The findings for sequential operations, numbered from 1. The last one is a final read of `last`.
    fn findings(writes: &[(Change, Outcome)], last: &[(Element, i64)]) -> Vec<String> {
        let mut sketch = Sketch::new();
        for (id, (change, outcome)) in (1..).zip(writes.iter().cloned().chain([(Change::Read, read(last))])) {
            if change == Change::Read {
                sketch.settle();
            }
            sketch.record(What::Merging(Event::Invoked {
                healthy_zone: None,
                id,
                node: 0,
                key: Key::bare("k"),
                change,
                must_succeed: false,
            }));
            sketch.record(What::Merging(Event::Completed { id, outcome }));
        }
        sketch.findings("merged values")
    }

    fn read(elements: &[(Element, i64)]) -> Outcome {
        Outcome::Done(elements.iter().copied().collect())
    }

    #[test]
    fn a_remove_covers_exactly_the_adds_that_it_observed() {
        let (without, with) = ([(Marker(1), 0), (Marker(2), 0)], [(Marker(1), 0), (Marker(2), 0), (Named(7), 1)]);
        let concurrent = [(Change::Add(7), read(&[])), (Change::Remove(7), read(&[]))];
        assert_eq!(findings(&concurrent, &with), [""; 0]);
        assert_eq!(findings(&concurrent, &without), ["element 7 is gone, but nothing observed its add"]);
        let ordered = [(Change::Add(7), read(&[])), (Change::Remove(7), read(&[(Marker(1), 0), (Named(7), 1)]))];
        assert_eq!(findings(&ordered, &without), [""; 0]);
        assert_eq!(findings(&ordered, &with), ["element 7 has the removed or replaced value 1"]);
    }

    #[test]
    fn an_increment_counts_once_unless_its_outcome_is_unknown_or_it_was_refused() {
        let count = |outcome, sum| findings(&[(Change::Count(0), outcome)], &[(COUNTED, sum)]).len();
        assert_eq!([0, 1, 2].map(|sum| count(read(&[(COUNTED, 1)]), sum)), [1, 0, 1]);
        assert_eq!([0, 1, 2].map(|sum| count(Outcome::Unknown("timeout".into()), sum)), [0, 0, 1]);
        assert_eq!([0, 1, 2].map(|sum| count(Outcome::Refused("no quorum".into()), sum)), [0, 1, 1]);
        assert_eq!(count(Outcome::Invalid("nil".into()), 0), 1);
    }

    #[test]
    fn only_a_delete_or_a_ttl_excuses_a_missing_write() {
        let mark = (Change::Mark, read(&[]));
        assert_eq!(findings(std::slice::from_ref(&mark), &[]), ["the acknowledged operation 1 is lost"]);
        assert_eq!(findings(&[mark, (Change::Delete { reads: false }, read(&[]))], &[]), [""; 0]);
        assert_eq!(
            findings(&[(Change::MarkAndExpire, read(&[]))], &[(Marker(1), 0)]),
            ["the key outlives all its TTLs"]
        );
        let twice = [(Marker(1), 0), (COUNTED, 2)];
        assert_eq!(
            findings(&[(Change::Increment, read(&[]))], &twice),
            ["the increments add up to Some(1), not Some(2)"]
        );
    }
}
