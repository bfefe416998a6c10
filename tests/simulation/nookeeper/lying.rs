//! The checks are checked: a service that keeps its promises passes, one that breaks a promise now and then does not.
//!
//! `every_lie_is_found` searches anew; what it prints belongs into [`RECORDED`].

use std::sync::Arc;
use std::time::Duration;

use kv_checkers::nookeeper::history::History;
use kv_checkers::nookeeper::invariants::{self, Violation};
use kv_test_support::nookeeper_recorder::Recorder;
use kv_test_support::numbers::number;
use tokio::runtime::{Builder, RngSeed};
use tokio::time::{Instant, sleep};

use crate::alone::alone;
use crate::nookeeper::distant::{Distant, Lie};
use crate::nookeeper::workload::{Client, Habits, Role};

/// What the clients are.
const ROLES: [Role; 7] =
    [Role::Writing, Role::Writing, Role::Writing, Role::Electing, Role::Electing, Role::Watching, Role::Watching];
const HABITS: Habits = Habits {
    until: 20_000_000,
    pause_max: Duration::from_millis(100),
    patience: Duration::from_millis(500),
    session: Duration::from_secs(3),
};
/// After the last call: everybody has been told of everything, and who is left alone has ended.
const PEACE: Duration = Duration::from_secs(10);

/// Seeds for the honest service, unless `KV_SIM_SEEDS` is set.
const HONEST: u64 = 3;
/// Seeds that a search tries.
const SEARCH: u64 = 50;

/// Each lie, and a seed that shows it.
const RECORDED: [(Lie, u64); 8] = [
    (Lie::LoseWrite, 0),
    (Lie::ApplyTwice, 0),
    (Lie::ApplyLate, 0),
    (Lie::IgnoreVersion, 3),
    (Lie::ReadOldAfterSync, 0),
    (Lie::ReadBack, 0),
    (Lie::ExpireEarly, 0),
    (Lie::SkipWatch, 12),
];

/// One run in one thread, its time its own.
fn run(lie: Option<Lie>, seed: u64) -> History {
    let _alone = alone();
    let rng_seed = RngSeed::from_bytes(&seed.to_be_bytes());
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).rng_seed(rng_seed).build();
    runtime.expect("a runtime").block_on(async {
        let start = Instant::now();
        let recorder = Recorder::new(Box::new(move || start.elapsed().as_micros() as u64));
        let service = Distant::new(seed, lie);
        tokio::spawn(service.clone().run());
        let client = || Client::new(Arc::new(service.clone()), recorder.clone(), HABITS, seed);
        let clients = ROLES.map(|role| (role, tokio::spawn(client().run(role))));
        for (_, client) in clients.into_iter().filter(|(role, _)| *role != Role::Watching) {
            client.await.expect("it ends");
        }
        client().look_at_all().await;
        sleep(PEACE).await;
        recorder.history()
    })
}

fn caught(lie: Lie, seed: u64) -> Vec<Violation> {
    invariants::check(&run(Some(lie), seed))
}

#[test]
fn an_honest_service_passes() {
    for seed in 0..number("KV_SIM_SEEDS").unwrap_or(HONEST) {
        let history = run(None, seed);
        if let Some(violation) = invariants::check(&history).first() {
            println!("{history}");
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn every_lie_is_caught_on_its_seed() {
    for (lie, seed) in RECORDED {
        let violations = caught(lie, seed);
        let first = violations.first().unwrap_or_else(|| panic!("{lie:?} was not noticed on seed {seed}"));
        println!("{lie:?} on seed {seed}: {first}");
    }
}

#[test]
fn a_seed_fixes_everything() {
    let trace = |seed| run(None, seed).to_string();
    assert_eq!(trace(1), trace(1));
    assert_ne!(trace(1), trace(2));
}

#[test]
#[ignore = "searches for new seeds: `make sim`"]
fn every_lie_is_found() {
    for (lie, _) in RECORDED {
        let seeds = (0..SEARCH).map(|seed| (seed, caught(lie, seed))).filter(|(_, violations)| !violations.is_empty());
        let seeds: Vec<_> = seeds.map(|(seed, violations)| (seed, violations[0].invariant)).collect();
        println!("{lie:?}: {} of {SEARCH}, {:?}", seeds.len(), &seeds[..seeds.len().min(5)]);
        assert!(!seeds.is_empty());
    }
}
