//! Tests of a drain while the primaries take writes and sometimes fail to respond.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;

use super::world::{PARTITION, PARTITIONS, Rules, Store, key, stored};
use crate::id::StoreId;
use crate::key::Key;
use crate::ring::{Motion, Slice};
use crate::transfer::{Drain, KeyLookup, Whom, Work, WorkAnswer, WorkStep};
use crate::version::Clock;

const OWNERS: [u128; 3] = [1, 2, 3];
const ARRIVING: [u128; 3] = [1, 4, 3];

struct World {
    own: Store,
    /// Store IDs start at 1.
    owners: Vec<Store>,
    slice: Slice,
    lost: BTreeSet<StoreId>,
    drain: Drain,
    rules: Rules,
    /// Whether a version was dropped that a primary lacks.
    is_lost: bool,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Step,
    Fails,
    OwnerIsWritten(usize, u16, bool),
    /// A write that the draining store accepts as a fallback.
    IsWrittenHere(u16, bool),
}

fn slice(in_motion: bool) -> Slice {
    let stores = |of: [u128; 3]| of.into_iter().map(StoreId).collect::<Vec<_>>();
    let motion = in_motion.then(|| Motion::Pending(stores(ARRIVING)));
    Slice { motion, ..Slice::at_rest(stores(OWNERS)) }
}

impl World {
    fn new(page: usize, in_motion: bool) -> World {
        let slice = slice(in_motion);
        World {
            own: Store::new(page),
            owners: vec![Store::new(page + 2); 4],
            drain: Drain::new(PARTITION, &slice, &BTreeSet::new(), PARTITIONS),
            slice,
            lost: BTreeSet::new(),
            rules: Rules::default(),
            is_lost: false,
        }
    }

    /// Marks these primaries as lost.
    fn without(mut self, lost: impl IntoIterator<Item = u128>) -> World {
        self.lost = lost.into_iter().map(StoreId).collect();
        self.drain = Drain::new(PARTITION, &self.slice, &self.lost, PARTITIONS);
        self
    }

    fn owner(&mut self, store: StoreId) -> &mut Store {
        assert!(!self.lost.contains(&store), "nobody answers for what is lost");
        &mut self.owners[store.0 as usize - 1]
    }

    fn happens(&mut self, what: Event) {
        match what {
            Event::Step => self.step(),
            Event::Fails => match self.drain.next() {
                WorkStep::Ask(Whom::Peer(_), _) | WorkStep::Drop(_) => self.drain.failed(),
                WorkStep::Store(..) => {
                    self.drain.failed();
                    assert!(!matches!(self.drain.next(), WorkStep::Store(..)), "what was read long ago is sent again");
                }
                _ => self.step(),
            },
            Event::OwnerIsWritten(owner, number, covers) => {
                self.owners[owner].write(number, owner as u64 + 1, covers, 10);
            }
            Event::IsWrittenHere(number, covers) => {
                self.own.write(number, 9, covers, 10);
                self.rules.hinted.insert(stored(number));
            }
        }
    }

    fn step(&mut self) {
        let answer = match self.drain.next() {
            WorkStep::Ask(Whom::Own, ask) => self.own.answer(&ask),
            WorkStep::Ask(Whom::Peer(store), ask) => self.owner(store).answer(&ask),
            WorkStep::Store(Whom::Peer(store), objects) => {
                self.owner(store).store(&objects);
                WorkAnswer::Stored
            }
            WorkStep::Store(Whom::Own, _) => panic!("a drain stores nothing here"),
            WorkStep::Drop(drops) => {
                let kept = drops.iter().filter(|(key, clock)| !self.drop_one(key, *clock)).count() as u64;
                WorkAnswer::Dropped { kept }
            }
            WorkStep::Done => return,
        };
        assert_eq!(self.drain.answered(answer, &self.rules), None);
    }

    /// Drops this version unless the key has a hint, as a replica does.
    fn drop_one(&mut self, key: &Key, clock: Clock) -> bool {
        let stored = key.stored(PARTITION);
        let Some(object) = self.own.held.get(&stored).cloned() else { return true };
        if object.clock() != clock || self.rules.is_hinted(&stored) {
            return false;
        }
        let needed = self.needed(key);
        self.is_lost |= needed.is_empty();
        self.is_lost |= needed.into_iter().any(|owner| !self.owner(owner).covers(&stored, &object));
        self.own.held.remove(&stored);
        true
    }

    /// The key's surviving primaries.
    fn needed(&self, key: &Key) -> Vec<StoreId> {
        let n = self.rules.replicas(key);
        let places = self.slice.owners.iter().take(n).chain(self.slice.others().iter().take(n));
        places.filter(|owner| !self.lost.contains(owner)).copied().collect()
    }

    fn is_orphaned(&self, stored: &Bytes) -> bool {
        Key::from_stored(stored).is_some_and(|(_, key)| self.needed(&key).is_empty())
    }

    fn finish(&mut self) {
        for _ in 0..10_000 {
            if self.drain.next() == WorkStep::Done {
                return;
            }
            self.step();
        }
        panic!("it comes to no end");
    }

    fn drain_again(&mut self) {
        self.drain = Drain::new(PARTITION, &self.slice, &self.lost, PARTITIONS);
        self.finish();
    }
}

fn happens() -> impl Strategy<Value = Event> {
    let number = || 0..60u16;
    prop_oneof![
        12 => Just(Event::Step),
        2 => Just(Event::Fails),
        2 => (0..4usize, number(), any::<bool>()).prop_map(|(o, number, covers)| Event::OwnerIsWritten(o, number, covers)),
        1 => (number(), any::<bool>()).prop_map(|(number, covers)| Event::IsWrittenHere(number, covers)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn a_drain_loses_nothing_and_leaves_nothing(
        page in 1..9usize,
        in_motion: bool,
        held in proptest::collection::vec((0..60u16, any::<bool>(), 0..6usize), 0..80),
        unreadable in proptest::collection::btree_set(0..60u16, 0..3),
        lost in proptest::collection::btree_set(1..5u128, 0..3),
        events in proptest::collection::vec(happens(), 0..150),
    ) {
        let mut world = World::new(page, in_motion).without(lost);
        for (number, covers, known_to) in held {
            world.own.write(number, 9, covers, 10);
            let object = world.own.held[&stored(number)].clone();
            world.owners.iter_mut().take(known_to).for_each(|owner| owner.merge(&stored(number), &object));
        }
        world.own.unreadable = unreadable.into_iter().map(stored).filter(|key| world.own.held.contains_key(key)).collect();
        events.into_iter().for_each(|event| world.happens(event));
        world.finish();
        world.drain_again();
        prop_assert!(!world.is_lost);
        prop_assert!(world.drain.drained().changed == 0);
        let waits = |stored: &Bytes| world.rules.is_hinted(stored) || world.is_orphaned(stored);
        prop_assert!(world.own.held.keys().all(|stored| world.own.unreadable.contains(stored) || waits(stored)));
        let is_left = world.own.held.keys().any(|stored| waits(stored) && !world.own.unreadable.contains(stored));
        prop_assert_eq!(world.drain.drained().is_empty(), !is_left);
        let primaries = || world.slice.named().filter(|store| !world.lost.contains(store));
        let is_only_here =
            |key: &&Bytes| primaries().all(|store| !world.owners[store.0 as usize - 1].held.contains_key(*key));
        prop_assert_eq!(world.drain.unreplicated(), world.own.unreadable.iter().filter(is_only_here).count() as u64);
    }
}

#[test]
fn matching_keys_are_not_sent() {
    let mut world = World::new(50, false);
    (0..100).for_each(|number| world.own.write(number, 9, true, 10));
    world.owners.iter_mut().for_each(|owner| owner.held = world.own.held.clone());
    world.owners[1].write(5, 2, true, 10);
    world.finish();
    let drained = world.drain.drained();
    assert_eq!((drained.keys, drained.dropped, drained.is_empty()), (100, 100, true));
    assert!(drained.sent <= 1 && !world.is_lost, "{drained:?}");
}

#[test]
fn an_owner_beyond_the_buckets_n_gets_nothing() {
    let mut world = World::new(50, false);
    (0..100).for_each(|number| world.own.write(number, 9, true, 10));
    world.rules.all_have = Some(1);
    world.finish();
    assert_eq!(world.owners.iter().map(|owner| owner.held.len()).collect::<Vec<_>>(), [100, 0, 0, 0]);
    assert!(world.own.held.is_empty());
    assert_eq!(world.rules.replicas(&key(1)), 1);
}

#[test]
fn an_owner_that_is_lost_is_not_waited_for() {
    let mut world = World::new(50, false).without([2]);
    world.rules.all_have = Some(3);
    (0..100).for_each(|number| world.own.write(number, 9, true, 10));
    world.finish();
    assert!(world.own.held.is_empty() && !world.is_lost && world.drain.drained().is_empty());
    assert_eq!(world.owners.iter().map(|owner| owner.held.len()).collect::<Vec<_>>(), [100, 0, 100, 0]);
}

#[test]
fn an_unresponsive_primary_does_not_delay_the_others() {
    let mut world = World::new(50, false);
    world.rules.all_have = Some(3);
    (0..12).for_each(|number| world.own.write(number, 9, true, 10));
    let is_down = |step: &WorkStep| {
        matches!(step, WorkStep::Ask(Whom::Peer(StoreId(1)), _) | WorkStep::Store(Whom::Peer(StoreId(1)), _))
    };
    for _ in 0..100 {
        if is_down(&world.drain.next()) { world.drain.failed() } else { world.step() }
    }
    assert!(is_down(&world.drain.next()), "it alone is waited for");
    assert_eq!(world.owners.iter().map(|owner| owner.held.len()).collect::<Vec<_>>(), [0, 12, 12, 0]);
    assert_eq!(world.own.held.len(), 12);
    world.finish();
    assert!(world.own.held.is_empty() && !world.is_lost);
}

#[test]
fn keys_whose_primaries_are_all_lost_are_kept() {
    let mut world = World::new(50, false).without([1]);
    world.rules.all_have = Some(1);
    world.own.write(1, 9, true, 10);
    world.finish();
    let drained = world.drain.drained();
    assert_eq!((world.own.held.len(), drained.orphaned, drained.is_empty()), (1, 1, false));
    let heir = Slice::at_rest([4, 2, 3].map(StoreId).to_vec());
    assert!(world.drain.goes_to(&world.slice, &world.lost) && !world.drain.goes_to(&heir, &world.lost));
    world.slice = heir;
    world.drain_again();
    assert!(world.own.held.is_empty() && !world.is_lost);
}

#[test]
fn without_owners_nothing_is_dropped() {
    let mut world = World::new(50, false);
    world.slice = Slice::at_rest(vec![]);
    world.own.write(1, 9, true, 10);
    world.drain_again();
    assert_eq!(world.own.held.len(), 1);
}

#[cfg(feature = "mutants")]
#[test]
fn without_the_owners_acknowledgement_writes_are_lost() {
    use crate::mutants::{Mutant, activate};
    let mut world = World::new(50, false);
    world.own.write(1, 9, true, 10);
    activate(Some(Mutant::DropBeforeDrained));
    world.finish();
    activate(None);
    assert!(world.is_lost);
}

#[test]
fn the_steps_grow_in_proportion_to_the_keys() {
    let steps = |keys: u16| {
        let mut world = World::new(4, false);
        for store in world.owners.iter_mut().chain([&mut world.own]) {
            (0..keys).for_each(|number| store.write(number, 7, true, 1));
        }
        let steps = std::iter::from_fn(|| (world.drain.next() != WorkStep::Done).then(|| world.step())).count();
        assert!(world.own.held.is_empty() && !world.is_lost);
        steps
    };
    assert!(steps(640) <= 11 * steps(64));
}
