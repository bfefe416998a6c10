//! Mutation tests for the checker of the replicated service: each mutant must violate an invariant on some seed.
//!
//! `KV_SIM_SEED` tries only that seed, and `KV_SIM_TRACE=1` prints the histories.

use std::time::Duration;

use kv_core::mutants::{Mutant, activate};
use kv_test_support::numbers::number;

use super::nemesis::Kind;
use super::run::{Plan, run};

/// Seeds that a search tries.
const SEARCH: u64 = 100;

/// A plan that gives the mutant something to do: the rest is up to the seed.
fn plan(mutant: Mutant, seed: u64) -> Plan {
    let mut plan = Plan::of(seed);
    match mutant {
        // One follower misses what the leader and the other follower acknowledge. That one loses its disk, and while the leader
        // is cut off the two followers, none of whom knows of it, would be a majority.
        Mutant::WipedVoterVotesAgain => {
            plan.shape.voters = 3;
            plan.shape.learners = 0;
            plan.temper.faults = vec![Kind::WipeApart];
            plan.temper.wipe = false;
            plan.temper.fault_max = Duration::from_secs(5);
        }
        // The same, but the follower that forgets finds an old copy of its disk, from before its last start.
        Mutant::RolledBackVoterTakesPart => {
            plan = self::plan(Mutant::WipedVoterVotesAgain, seed);
            plan.temper.faults = vec![Kind::Copy, Kind::RollBackApart];
        }
        // Replicas that are behind the leader, and whose clients read after `sync`.
        Mutant::LearnerReadAsCurrent => {
            plan.shape.learners = 2;
            plan.temper.faults = vec![Kind::Split, Kind::Hold, Kind::Deaf];
        }
        _ => {}
    }
    plan
}

/// Asserts that a mutant is caught on a seed that passes without it.
///
/// The `recorded` seeds have exposed it before. The search tries them first, so an outdated seed costs only time.
fn assert_caught(mutant: Mutant, recorded: &[u64]) {
    let given = number("KV_SIM_SEED").map(|seed| vec![seed]);
    let seeds = given.unwrap_or_else(|| recorded.iter().copied().chain(0..SEARCH).collect());
    for seed in &seeds {
        activate(Some(mutant));
        let report = run(plan(mutant, *seed));
        activate(None);
        if std::env::var_os("KV_SIM_TRACE").is_some() {
            println!("{}", report.history);
        }
        // A mutant counts as caught by an invariant, not by a replica that fails or panics.
        if !report.violations.is_empty() {
            let unmutated = run(plan(mutant, *seed));
            assert!(unmutated.passes(), "seed {seed} fails without {mutant:?}: {}", unmutated.failure());
            return println!("{mutant:?} on seed {seed}: {}", report.violations[0].invariant);
        }
    }
    panic!("no seed exposes {mutant:?}");
}

#[test]
#[ignore = "slow: `make sim`"]
fn session_expiry_by_local_clock_is_caught() {
    assert_caught(Mutant::SessionExpiryByLocalClock, &[0]);
}

#[test]
fn learner_read_as_current_is_caught() {
    assert_caught(Mutant::LearnerReadAsCurrent, &[0]);
}

#[test]
#[ignore = "slow: `make sim`"]
fn wiped_voter_votes_again_is_caught() {
    assert_caught(Mutant::WipedVoterVotesAgain, &[0]);
}

#[test]
#[ignore = "slow: `make sim`"]
fn rolled_back_voter_takes_part_is_caught() {
    assert_caught(Mutant::RolledBackVoterTakesPart, &[5, 4]);
}
