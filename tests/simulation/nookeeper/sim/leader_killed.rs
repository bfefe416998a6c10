//! Kills the leader repeatedly during a stream of versioned writes. No acknowledged write may be lost or applied twice,
//! and revisions must only increase.
//!
//! `KV_LEADER_KILLS` sets the number of kills. The test prints the time from a kill to the next acknowledged write.

use std::time::Duration;

use kv_checkers::nookeeper::history::Micros;
use kv_checkers::nookeeper::invariants;
use kv_test_support::lock::lock;
use kv_test_support::numbers::number;

use super::run::{network, recorder, run_until};
use super::world::{Shape, World};
use crate::alone::alone;
use crate::nookeeper::workload::Habits;

/// The default number of kills.
const FEW: u64 = 3;
/// How long a leader runs undisturbed before it is killed.
const LEADS: Duration = Duration::from_secs(2);
/// The timeout for electing the next leader.
const PATIENCE: Duration = Duration::from_secs(20);

#[test]
fn acknowledged_writes_survive_the_leaders() {
    let kills = number("KV_LEADER_KILLS").unwrap_or(FEW);
    let _alone = alone();
    let mut sim = network(kills);
    let recorder = recorder();
    let habits = Habits {
        until: Micros::MAX,
        pause_max: Duration::from_millis(40),
        patience: Duration::from_secs(3),
        session: Duration::from_secs(5),
    };
    let shape = Shape { seed: kills, voters: 3, learners: 0, snapshot_every: 500, habits };
    let world = World::start(&mut sim, shape, recorder.clone());
    let mut without: Vec<Micros> = vec![];
    for kill in 0..kills {
        let leader = lead(&mut sim, &world).unwrap_or_else(|| panic!("nobody leads after {kill} kills"));
        let now = sim.elapsed().as_micros() as Micros;
        world.kill(&mut sim, leader);
        // Wait for a successor, because a leader that restarts immediately keeps its leadership.
        lead(&mut sim, &world);
        world.restart(&mut sim, leader);
        without.extend(recorder.next_write(now).map(|written| written - now));
    }
    let history = recorder.history();
    assert_eq!(*lock(&world.oracle.trouble), Vec::<String>::new());
    drop(sim);
    let violations = invariants::check(&history);
    assert!(violations.is_empty(), "{}", violations[0]);
    assert_eq!(without.len() as u64, kills, "a write after each kill");
    without.sort_unstable();
    let millis = |micros: &Micros| micros / 1000;
    println!(
        "{kills} kills, {} operations; without a leader: median {} ms, longest {} ms",
        history.operations().len(),
        millis(&without[without.len() / 2]),
        millis(without.last().expect("kills")),
    );
}

/// Waits for a leader and lets it run for `LEADS`.
fn lead(sim: &mut turmoil::Sim, world: &World) -> Option<usize> {
    run_until(sim, world, sim.elapsed() + PATIENCE, |world| world.leader().is_some());
    run_until(sim, world, sim.elapsed() + LEADS, |_| false);
    world.leader()
}
