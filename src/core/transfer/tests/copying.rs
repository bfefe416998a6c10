//! Tests of a transfer while both stores take writes and may crash.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::world::{PARTITIONS, Rules, Store, key, stored};
use crate::id::{Epoch, Partition, StoreId};
use crate::key::Key;
use crate::merkle::{Leaves, leaf_count};
use crate::transfer::{Ask, Checkpoint, Phase, Transfer, TransferId, Whom, Work, WorkAnswer, WorkStep};
use crate::version::Object;

const SOURCE: StoreId = StoreId(1);
const OTHER: StoreId = StoreId(2);
const OWN: StoreId = StoreId(9);

struct World {
    source: Store,
    target: Store,
    other: Store,
    transfer: Transfer,
    /// The source's contents when its leaves were fetched.
    frozen: BTreeMap<Bytes, Object>,
    checkpoint: Checkpoint,
    /// A checkpoint that is not durable yet.
    unkept: Option<Checkpoint>,
    /// Bytes that the source sent.
    sent: usize,
    rules: Rules,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Step,
    SourceIsAway,
    TargetCrashes { stored: usize },
    SourceIsWritten(u16, bool),
    TargetIsWritten(u16, bool),
    BothAreWritten(u16, bool),
}

fn transfer(checkpoint: Checkpoint) -> Transfer {
    let since = Epoch { generation: 0, counter: 7 };
    let id = TransferId { partition: Partition(3), since, source: SOURCE };
    Transfer::new(id, 0, OWN, &[SOURCE, OTHER], checkpoint)
}

impl World {
    fn new(page: usize) -> World {
        World {
            source: Store::new(page),
            target: Store::new(page + 1),
            other: Store::new(page),
            transfer: transfer(Checkpoint::default()),
            frozen: BTreeMap::new(),
            checkpoint: Checkpoint::default(),
            unkept: None,
            sent: 0,
            rules: Rules { all_have: Some(3), ..Rules::default() },
        }
    }

    fn happens(&mut self, what: Event) {
        match what {
            Event::Step => self.step(),
            Event::SourceIsAway => match self.transfer.next() {
                WorkStep::Ask(Whom::Peer(SOURCE), _) => self.transfer.failed(),
                _ => self.step(),
            },
            Event::TargetCrashes { stored } => {
                if let WorkStep::Store(_, objects) = self.transfer.next() {
                    self.target.store(&objects[..stored.min(objects.len())]);
                }
                self.unkept = None;
                self.transfer = transfer(self.checkpoint.clone());
            }
            Event::SourceIsWritten(number, covers) => self.source.write(number, 1, covers, 10),
            Event::TargetIsWritten(number, covers) => self.target.write(number, 9, covers, 10),
            Event::BothAreWritten(number, covers) => {
                self.source.write(number, 1, covers, 10);
                let object = self.source.held[&stored(number)].clone();
                self.target.merge(&stored(number), &object);
            }
        }
    }

    fn step(&mut self) {
        if let Some(kept) = self.unkept.take() {
            self.checkpoint = kept;
        }
        let answer = match self.transfer.next() {
            WorkStep::Ask(Whom::Own, ask) => self.target.answer(&ask),
            WorkStep::Ask(Whom::Peer(store), ask) => {
                let asked = if store == SOURCE { &self.source } else { &self.other };
                if store == SOURCE && ask == Ask::Leaves {
                    self.frozen = self.source.held.clone();
                }
                let answer = asked.answer(&ask);
                if let WorkAnswer::Objects(page) = &answer {
                    self.sent += page.objects.iter().map(|(_, object)| object.len()).sum::<usize>();
                }
                answer
            }
            WorkStep::Store(whom, objects) => {
                assert_eq!(whom, Whom::Own);
                self.target.store(&objects);
                WorkAnswer::Stored
            }
            WorkStep::Drop(_) => panic!("a transfer drops nothing"),
            WorkStep::Done => return,
        };
        self.unkept = self.transfer.answered(answer, &self.rules).or(self.unkept.take());
    }

    fn finish(&mut self) {
        for _ in 0..10_000 {
            if self.transfer.next() == WorkStep::Done {
                assert_eq!(self.transfer.phase(), Phase::Done);
                return;
            }
            self.step();
        }
        panic!("it comes to no end: {:?}", self.transfer.phase());
    }

    /// Whether the target has everything that was frozen, except records that no store could read.
    fn is_proven(&self) -> bool {
        self.frozen.iter().all(|(stored, object)| {
            if self.source.unreadable.contains(stored) {
                let elsewhere = self.other.held.get(stored);
                elsewhere.is_none_or(|object| self.target.covers(stored, object))
            } else {
                self.target.covers(stored, object)
            }
        })
    }
}

fn happens() -> impl Strategy<Value = Event> {
    let number = || 0..60u16;
    prop_oneof![
        12 => Just(Event::Step),
        2 => Just(Event::SourceIsAway),
        1 => (0..5usize).prop_map(|stored| Event::TargetCrashes { stored }),
        2 => (number(), any::<bool>()).prop_map(|(number, covers)| Event::SourceIsWritten(number, covers)),
        2 => (number(), any::<bool>()).prop_map(|(number, covers)| Event::TargetIsWritten(number, covers)),
        2 => (number(), any::<bool>()).prop_map(|(number, covers)| Event::BothAreWritten(number, covers)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn all_frozen_data_arrives(
        page in 1..9usize,
        at_first in proptest::collection::vec((0..60u16, any::<bool>()), 0..80),
        elsewhere in proptest::collection::vec(0..60u16, 0..10),
        unreadable in proptest::collection::btree_set(0..60u16, 0..4),
        events in proptest::collection::vec(happens(), 0..150),
    ) {
        let mut world = World::new(page);
        at_first.into_iter().for_each(|(number, covers)| world.source.write(number, 1, covers, 10));
        elsewhere.into_iter().for_each(|number| world.other.write(number, 2, false, 10));
        world.source.unreadable = unreadable.into_iter().map(stored).collect();
        for event in events {
            world.happens(event);
            if world.transfer.next() == WorkStep::Done {
                break;
            }
        }
        world.finish();
        prop_assert!(world.is_proven());
    }
}

/// A source with `keys` keys of 1,000 bytes.
fn filled(keys: u16, page: usize) -> World {
    let mut world = World::new(page);
    (0..keys).for_each(|number| world.source.write(number, 1, true, 1000));
    world
}

#[test]
fn a_transfer_resumes_from_its_checkpoint() {
    let mut world = filled(2000, 50);
    while world.checkpoint.keys < 1000 {
        world.step();
    }
    let before = world.sent;
    assert!(before > 1_000_000);
    world.happens(Event::TargetCrashes { stored: 0 });
    assert_eq!(world.transfer.progress().keys, world.checkpoint.keys);
    world.finish();
    let after = world.sent - before;
    assert!(after < 1_100_000, "{after} bytes were sent again, of {before} before and 2,000,000 in all");
    assert!(world.is_proven());
    assert_eq!(world.transfer.progress().keys_expected, 2000);
}

#[test]
fn a_crash_during_the_proof_copies_nothing_again() {
    let mut world = filled(500, 50);
    while world.transfer.phase() != Phase::Done {
        world.step();
    }
    let before = world.sent;
    world.happens(Event::TargetCrashes { stored: 0 });
    world.source.write(7, 1, true, 1000);
    world.finish();
    assert!(world.sent - before < 3000 && world.is_proven());
}

#[test]
fn equal_leaves_are_proof_enough() {
    let mut world = filled(500, 50);
    world.target.held = world.source.held.clone();
    world.finish();
    assert_eq!((world.sent, world.transfer.progress().keys), (0, 0));
}

#[test]
fn keys_of_buckets_with_a_smaller_n_are_not_copied() {
    let mut world = filled(100, 50);
    world.rules.all_have = None;
    world.transfer = Transfer::new(world.transfer.id(), 2, OWN, &[SOURCE], Checkpoint::default());
    world.finish();
    let belonging = (0..100).filter(|number| key(*number).name.last().is_some_and(|digit| digit % 3 == 2));
    assert_eq!(world.target.held.len(), belonging.count());
}

#[test]
fn unreadable_records_are_counted_and_skipped() {
    let mut world = filled(100, 50);
    world.source.unreadable = [stored(3), stored(4)].into();
    world.other.held.insert(stored(4), world.source.held[&stored(4)].clone());
    world.finish();
    assert!(world.is_proven());
    assert_eq!((world.target.held.len(), world.transfer.progress().unreadable), (99, 1));
}

#[test]
fn a_failed_page_is_retried() {
    let mut world = filled(100, 50);
    world.step();
    world.step();
    let asked = world.transfer.next();
    assert_eq!(asked, WorkStep::Ask(Whom::Peer(SOURCE), Ask::Pull { after: None }));
    for _ in 0..5 {
        world.transfer.failed();
        assert_eq!(world.transfer.next(), asked);
    }
}

#[test]
fn the_leaves_of_this_world_are_few() {
    assert_eq!(Leaves::new(leaf_count(PARTITIONS)).count(), 64);
    let (_, key): (_, Key) = Key::from_stored(&stored(1)).expect("a stored key");
    assert_eq!(key, super::world::key(1));
}

#[cfg(feature = "mutants")]
#[test]
fn without_the_comparison_writes_are_missing() {
    use crate::mutants::{Mutant, activate};
    let mut world = filled(2000, 50);
    while world.checkpoint.keys < 1000 {
        world.step();
    }
    // The cursor has passed this key. After a restart freezes it, only the comparison can find it.
    world.source.write(0, 1, true, 1000);
    world.happens(Event::TargetCrashes { stored: 0 });
    activate(Some(Mutant::ReportArrivedEarly));
    world.finish();
    activate(None);
    assert!(!world.is_proven());
}
