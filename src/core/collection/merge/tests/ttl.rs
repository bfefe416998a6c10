//! Only the commands that set or clear a TTL decide it.

use std::collections::{BTreeMap, BTreeSet};

use proptest::test_runner::{TestError, TestRunner};

use super::Command::{Persist, SetExpiring};
use super::*;

const COUNT: Command = Increment(None, 1);

/// Each creates a key, or changes it without touching its TTL.
const WRITES: [Command; 7] = [
    COUNT,
    Add(Set, 1),
    Add(Hash, 1),
    Add(SortedSet, 1),
    Increment(Some((Hash, 1)), 1),
    Increment(Some((SortedSet, 1)), 1),
    Fill(Set),
];

#[test]
fn a_concurrent_write_leaves_the_ttl_in_place() {
    for (write, at) in WRITES.into_iter().flat_map(|write| [(write, 5), (write, 20)]) {
        for base in [&[][..], &[write], &[write, Expire(9000)], &[write, Expire(9000), Persist]] {
            let shown = after_partition(base, &[(9, write), (10, Expire(2000))], &[(at, write)]);
            assert!(shown.ends_with("until 2010"), "{base:?}, {write:?} at {at}: {shown}");
        }
    }
    let base = [Add(Set, 1), Add(Set, 2)];
    assert_eq!(after_partition(&base, &[(10, Expire(2000))], &[(20, Remove(2))]), "#1 until 2010");
}

#[test]
fn a_write_after_an_unknown_deadline_survives_alone() {
    let (base, expire) = ([Add(Set, 1)], [(10, Expire(5))]);
    assert_eq!(after_partition(&base, &expire, &[(14, Add(Set, 2))]), "");
    assert_eq!(after_partition(&base, &expire, &[(14, Add(Set, 2)), (15, Add(Set, 3))]), "#3");
    assert_eq!(after_partition(&[Add(Set, 1), Add(Set, 2)], &expire, &[(20, Remove(2))]), "");
    assert_eq!(after_partition(&[], &[(9, Add(Set, 1)), expire[0]], &[(20, Add(Set, 2))]), "#2");
    assert_eq!(after_partition(&[COUNT, COUNT], &expire, &[(20, COUNT)]), "1");
    assert_eq!(after_partition(&[COUNT, Expire(9000)], &expire, &[(20, COUNT)]), "1 until 9001");
}

#[test]
fn a_timestamp_after_a_known_deadline_does_not_extend_it() {
    let (mut one, mut other) = (Replica::new(1), Replica::new(2));
    one.run(1, COUNT);
    other.receive(&one);
    other.run(2, COUNT);
    one.run(2, Expire(10));
    one.record.object.context.time = from_wall_us(50_000);
    one.run(3, COUNT);
    assert_eq!(show(&merged(one.object(), other.object()), 4), "3 until 12");
}

#[test]
fn a_write_that_survives_a_delete_keeps_its_ttl_unless_the_key_was_created_again() {
    let (base, add) = ([Add(Set, 1), Expire(2000)], [(20, Add(Set, 2))]);
    assert_eq!(after_partition(&base, &[(10, Delete)], &add), "#2 until 2001");
    assert_eq!(after_partition(&base, &[(10, Delete), (11, Add(Set, 3))], &add), "#2 #3");
}

#[test]
fn a_string_sets_the_ttl_of_its_counter() {
    let (set, count) = (Command::Set(5), [(20, COUNT)]);
    assert_eq!(after_partition(&[set], &[(10, SetExpiring(2000))], &count), "1 until 2010");
    assert_eq!(after_partition(&[], &[(10, SetExpiring(2000)), (11, COUNT)], &count), "2 until 2010");
    assert_eq!(after_partition(&[set], &[(9, COUNT), (10, Expire(2000))], &count), "7 until 2010");
    assert_eq!(after_partition(&[COUNT, Expire(2000)], &[(10, set)], &count), "6");
    assert_eq!(after_partition(&[COUNT], &[(10, set), (11, COUNT)], &[(20, Expire(2000))]), "6");
}

#[test]
fn a_stripped_string_keeps_its_deadline() {
    for (at, expected) in [(14, ""), (15, "1")] {
        let (mut string, mut counter) = (Replica::new(1), Replica::new(2));
        string.run(10, SetExpiring(5));
        counter.run(at, COUNT);
        assert_eq!(show(&merged(string.object(), counter.object()), 20), expected);
        assert_eq!(string.record.object.strip(20), Some(15));
        assert_eq!(show(&merged(string.object(), counter.object()), 20), expected);
    }
}

/// The TTL commands that a replica knows of, by their times, and those among them that another had seen.
#[derive(Clone, Default)]
struct Model {
    known: BTreeMap<u64, Option<u64>>,
    replaced: BTreeSet<u64>,
}

impl Model {
    fn set(&mut self, now_ms: u64, expires_ms: Option<u64>) {
        self.replaced.extend(self.known.keys());
        self.known.insert(now_ms, expires_ms);
    }

    fn expires_ms(&self) -> Option<u64> {
        let current = self.known.iter().filter(|(time, _)| !self.replaced.contains(time));
        current.map(|(_, at)| *at).collect::<Option<Vec<_>>>()?.into_iter().max()
    }
}

/// Runs random histories of three replicas, in which no deadline passes.
fn compare_with_model() -> Result<(), TestError<Vec<Step>>> {
    let histories = prop::sample::select(&WRITES[..]).prop_flat_map(|write| {
        let command = prop_oneof![3 => Just(write), 3 => (100..900_u64).prop_map(Expire), 1 => Just(Persist)];
        let run = (0..3_usize, command).prop_map(|(at, command)| Step::Run(at, command));
        let send = (0..3_usize, 0..3_usize).prop_map(|(from, to)| Step::Send(from, to));
        proptest::collection::vec(prop_oneof![run, send], 1..40)
    });
    TestRunner::deterministic().run(&histories, |steps| {
        let (mut replicas, mut models) = ([1, 2, 3].map(Replica::new), <[Model; 3]>::default());
        for (now_ms, step) in (1..).zip(steps) {
            if let Step::Run(at, command) = step {
                match command {
                    Expire(ms) if find(replicas[at].object()).is_some() => models[at].set(now_ms, Some(now_ms + ms)),
                    Persist if models[at].expires_ms().is_some() => models[at].set(now_ms, None),
                    _ => {}
                }
                replicas[at].run(now_ms, command);
            } else if let Step::Send(from, to) = step {
                let (sender, model) = (replicas[from].clone(), models[from].clone());
                replicas[to].receive(&sender);
                models[to].known.extend(model.known);
                models[to].replaced.extend(model.replaced);
            }
            for (replica, model) in replicas.iter().zip(&models) {
                prop_assert_eq!(replica.object().expires_last_ms(), model.expires_ms());
            }
        }
        Ok(())
    })
}

#[test]
fn the_ttl_is_the_longest_that_no_command_has_replaced() {
    compare_with_model().unwrap();
}

#[test]
#[cfg(feature = "mutants")]
fn a_write_that_overrides_a_ttl_is_caught() {
    use crate::mutants::{Mutant, activate};

    activate(Some(Mutant::EveryWriteSetsTtl));
    let result = compare_with_model();
    activate(None);
    assert!(matches!(result, Err(TestError::Fail(..))));
}
