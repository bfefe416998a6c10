//! Runs the targets of `make fuzz` for about a second, so that they keep working.

mod catalog;
mod memory;
mod target;

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use self::catalog::TARGETS;

/// A valid input with some bytes changed, followed by the tail of another one.
fn nearly_good(seeds: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let changes = proptest::collection::vec((any::<Index>(), any::<u8>()), 0..4);
    let seed = || proptest::sample::select(seeds.clone());
    (seed(), changes, seed(), any::<Index>()).prop_map(|(mut input, changes, other, from)| {
        changes.into_iter().for_each(|(at, byte)| *at.get_mut(&mut input) = byte);
        input.extend(&other[from.index(other.len())..]);
        input
    })
}

#[test]
fn whatever_comes_no_promise_is_broken() {
    for target in &TARGETS {
        let seeds = (target.seeds)();
        seeds.iter().for_each(|seed| target::check(target.name, seed));
        let noise = proptest::collection::vec(any::<u8>(), 0..200);
        let inputs = prop_oneof![1 => noise.boxed(), 9 => nearly_good(seeds).boxed()];
        let config = Config { failure_persistence: None, rng_seed: RngSeed::Fixed(0), ..Config::with_cases(4000) };
        let run = TestRunner::new(config).run(&inputs, |input| {
            target::check(target.name, &input);
            Ok(())
        });
        run.unwrap_or_else(|broken| panic!("{}: {broken}", target.name));
    }
}
