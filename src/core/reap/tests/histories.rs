//! Property tests of reaping over random histories of writes, deletes, delayed messages, fallbacks, restarts and
//! removals.

use proptest::prelude::*;

use super::world::{AGE_MS, GRACE_MS, OWNERS, STORES, World};

#[derive(Clone, Debug)]
pub enum Event {
    Write { at: usize, context: Option<usize>, payload: Option<u64> },
    Read(usize),
    Post { from: usize, to: usize },
    Arrive(usize),
    HandOff(usize),
    Exchange,
    Heal,
    Off(usize),
    Start(usize),
    LeaveOrReturn(usize),
    Pass(u64),
    Reap { at: usize, picks: Vec<usize> },
    ReapToTheEnd { at: usize, is_calm: bool },
    RemoveLate(usize),
}

pub fn history() -> impl Strategy<Value = Vec<Event>> {
    let store = || 0..STORES;
    let stand_in = || OWNERS..STORES;
    // Zero means no TTL.
    let payload = prop_oneof![3 => Just(Some(0)), 1 => (1..2 * GRACE_MS).prop_map(Some), 4 => Just(None)];
    let write = (store(), any::<Option<usize>>(), payload).prop_map(|(at, context, payload)| Event::Write {
        at,
        context,
        payload,
    });
    let reap =
        (0..OWNERS, proptest::collection::vec(0..STORES, 1..16)).prop_map(|(at, picks)| Event::Reap { at, picks });
    let happens = prop_oneof![
        6 => write,
        2 => store().prop_map(Event::Read),
        4 => (store(), store()).prop_map(|(from, to)| Event::Post { from, to }),
        4 => any::<usize>().prop_map(Event::Arrive),
        3 => stand_in().prop_map(Event::HandOff),
        3 => Just(Event::Exchange),
        2 => Just(Event::Heal),
        1 => store().prop_map(Event::Off),
        2 => store().prop_map(Event::Start),
        1 => stand_in().prop_map(Event::LeaveOrReturn),
        3 => (1..AGE_MS).prop_map(Event::Pass),
        3 => Just(Event::Pass(GRACE_MS + AGE_MS)),
        8 => reap,
        8 => (0..OWNERS, any::<bool>()).prop_map(|(at, is_calm)| Event::ReapToTheEnd { at, is_calm }),
        2 => any::<usize>().prop_map(Event::RemoveLate),
    ];
    proptest::collection::vec(happens, 0..80)
}

pub fn run(history: &[Event]) -> World {
    let mut world = World::new();
    for happens in history {
        match happens.clone() {
            Event::Write { at, context, payload } => world.write(at, context, payload),
            Event::Read(at) => world.read(at),
            Event::Post { from, to } => drop(world.post(from, to)),
            Event::Arrive(message) => world.arrive(message),
            Event::HandOff(from) => world.hand_off(from),
            Event::Exchange => world.exchange(),
            Event::Heal => world.heal(),
            Event::Off(store) => world.turn_off(store),
            Event::Start(store) => world.start(store),
            Event::LeaveOrReturn(store) => world.leave_or_return(store),
            Event::Pass(ms) => world.pass(ms),
            Event::Reap { at, picks } => picks.into_iter().for_each(|pick| {
                world.reap(at, pick);
                world.pass(AGE_MS / 10);
            }),
            Event::ReapToTheEnd { at, is_calm } => {
                if is_calm {
                    world.deliver();
                    world.exchange();
                    world.pass(GRACE_MS + AGE_MS);
                }
                // The first call may only finish a round that started earlier.
                let _ = (world.reap_to_the_end(at), world.reap_to_the_end(at));
            }
            Event::RemoveLate(which) => world.remove_late(which),
        }
        world.check();
    }
    world
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(600) })]

    #[test]
    fn reaping_is_unobservable(history in history()) {
        run(&history);
    }

    #[test]
    fn in_the_end_everything_is_reaped(history in history()) {
        assert_everything_is_reaped(run(&history));
    }
}

fn assert_everything_is_reaped(mut world: World) {
    world.heal();
    // A round that started earlier may prune only some primaries, which agree again after anti-entropy.
    for at in 0..OWNERS {
        let _ = world.reap_to_the_end(at);
    }
    world.heal();
    // The last value may still have to expire before its grace period starts.
    world.pass(4 * GRACE_MS);
    for at in 0..OWNERS {
        assert_eq!(world.reap_to_the_end(at), Ok(()));
    }
    world.check();
    for record in (0..OWNERS).filter_map(|at| world.holds(at)) {
        assert!(!record.object.fades() && record.object.idle_entries() == 0, "{record:?} is left");
    }
}

#[test]
fn a_prune_that_anti_entropy_undoes_halfway_is_repeated() {
    assert_everything_is_reaped(run(&[
        Event::Read(0),
        Event::Write { at: 2, context: None, payload: None },
        Event::Write { at: 0, context: None, payload: Some(0) },
        Event::Write { at: 0, context: Some(0), payload: Some(451) },
        Event::ReapToTheEnd { at: 0, is_calm: true },
        Event::Reap { at: 0, picks: vec![0; 24] },
    ]));
}

/// A deterministic sequence of histories.
pub fn histories(count: usize) -> impl Iterator<Item = Vec<Event>> {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    (0..count).map(move |_| history().new_tree(&mut runner).expect("a history").current())
}

#[test]
fn histories_reap_and_prune() {
    let (mut reaped, mut pruned) = (0, 0);
    for history in histories(300) {
        let world = run(&history);
        (reaped, pruned) = (reaped + world.reaped, pruned + world.pruned);
    }
    assert!(reaped > 100 && pruned > 100, "{reaped} reaped, {pruned} pruned: these histories prove nothing");
}

/// The model detects each reaping mutant.
#[cfg(feature = "mutants")]
#[test]
fn each_rule_is_needed() {
    use crate::mutants::{Mutant, activate};
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let fails = |mutant, history: &dyn Fn()| {
        activate(Some(mutant));
        let fails = std::panic::catch_unwind(std::panic::AssertUnwindSafe(history)).is_err();
        activate(None);
        fails
    };
    // Random search is unlikely to hit the short window that exposes this one.
    let is_noticed = |mutant| match mutant {
        Mutant::ReapBeforeGrace => fails(mutant, &super::bugs::reap_at_once),
        _ => histories(3000).any(|history| fails(mutant, &|| drop(run(&history)))),
    };
    let mutants = [Mutant::ReapWithoutAskingAll, Mutant::ReapUnconditionally, Mutant::ReapBeforeGrace];
    let missed: Vec<Mutant> = mutants.into_iter().filter(|mutant| !is_noticed(*mutant)).collect();
    std::panic::set_hook(hook);
    assert!(missed.is_empty(), "{missed:?} were not noticed");
}
